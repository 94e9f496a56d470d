//! Runs the load against real processes, with a thread for each client.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use kvd::env::Random;
use kvd::resp::Reply;

use super::Network;
use crate::patience::Patience;
use crate::{Client, PATIENCE, pause};

/// A client gives up on a reply after this long.
const REPLY_TIME: Duration = Duration::from_secs(12);

/// Blocking sockets, so its futures are always ready.
pub struct Sockets(Random);

impl Sockets {
    /// The seed is for the client's choices.
    pub fn new(seed: u64) -> Self {
        Sockets(Random::from_seed(seed))
    }
}

impl Network for Sockets {
    type Connection = Client;

    async fn connect(&self, addr: &str) -> Option<Client> {
        let mut client = Client::connect(addr).ok()?;
        client.set_patience(REPLY_TIME);
        Some(client)
    }

    async fn call(&self, client: &mut Client, args: &[&str]) -> Option<Reply> {
        client.try_call(args).ok()
    }

    async fn sleep(&self, time: Duration) {
        pause("limits the rate of calls", time);
    }

    fn random(&self) -> u64 {
        self.0.next()
    }
}

/// Runs a future that waits only for [`Sockets`].
///
/// # Panics
///
/// It waits for anything else.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => panic!("blocking sockets are never pending"),
    }
}

/// Like [`until`](crate::until), but shows the last error.
///
/// # Panics
///
/// On timeout.
pub fn eventually<T>(attempt: impl AsyncFn() -> Result<T, String>) -> T {
    let mut patience = Patience::new(PATIENCE);
    loop {
        match block_on(attempt()) {
            Ok(value) => return value,
            Err(error) => assert!(!patience.is_over(), "{error}"),
        }
        pause("polling", Duration::from_millis(100));
    }
}
