//! Keeps other commands from moving slots, by a lease on each shard's leader.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use kvd::env::Random;
use kvd::exit;

use super::link::Link;
use super::shards::Shards;
use crate::client::retry::retry;
use crate::client::shards::Shard;
use crate::{Failed, Result};

/// How long a killed command keeps the next one waiting.
const LEASE: Duration = Duration::from_secs(3);

const RENEWAL: Duration = Duration::from_millis(500);

/// Releases the shards when it is dropped.
pub(crate) struct Reservation {
    /// RESERVE, with which other commands fail, or PAUSE, with which they wait.
    verb: &'static str,
    pub(super) token: String,
    /// By shard. A thread renews the lease until the sender is dropped, and then drops its own.
    renewers: BTreeMap<String, (Sender<()>, Receiver<()>)>,
}

impl Reservation {
    pub(super) fn new() -> Self {
        Reservation {
            verb: "RESERVE",
            token: format!("{:016x}", Random::from_os().next()),
            renewers: BTreeMap::new(),
        }
    }

    /// Reserves every shard that is up. All commands do so in one order, so one of two wins.
    pub(super) fn extend(&mut self, shards: &Shards) -> Result {
        for shard in shards.status.shards.iter().filter(|shard| shard.is_up()) {
            if self.renewers.contains_key(&shard.name) {
                continue;
            }
            self.add(shards.link(shard))?;
        }
        Ok(())
    }

    /// For a command that checks the slots itself, and so goes on if its user may not reserve.
    pub(crate) fn if_permitted(shards: &[Shard]) -> Result<Self, Failed> {
        let mut reservation = Reservation::new();
        for shard in shards {
            match reservation.add(Link::new(shard.name(), shard.members.clone())) {
                Err(error) if error.code == exit::LOCKED => return Err(error),
                _ => {}
            }
        }
        Ok(reservation)
    }

    /// Lets the running moves end, and holds up later ones. Also returns why a shard was not paused.
    pub(crate) fn pause(shards: &[Shard]) -> (Self, Option<Failed>) {
        let (mut pause, mut refusal) = (Reservation::new(), None);
        pause.verb = "PAUSE";
        for shard in shards {
            let paused = pause.add(Link::new(shard.name(), shard.members.clone()));
            refusal = refusal.or(paused.err());
        }
        (pause, refusal)
    }

    fn add(&mut self, mut link: Link) -> Result {
        let (name, verb, token) = (link.name().to_owned(), self.verb, self.token.clone());
        let mut lease = move |time: Duration| {
            let time_ms = time.as_millis().to_string();
            link.call(&["SHARD", verb, &token, &time_ms]).map(drop)
        };
        let reserved = retry(LEASE + RENEWAL, || lease(LEASE));
        reserved.map_err(|error| match error.code {
            exit::LOCKED => error.or_hint(
                "wait until it ends; `kvd shard list` shows its moves. \
                     A running export also blocks moves",
            ),
            _ => error,
        })?;
        let ((stop, stopped), (end, ended)) = (mpsc::channel(), mpsc::channel());
        let renew = move || {
            let _end: Sender<()> = end;
            // A new leader has no lease, and gets it with the next renewal.
            while stopped.recv_timeout(RENEWAL) == Err(RecvTimeoutError::Timeout) {
                drop(lease(LEASE));
            }
            drop(lease(Duration::ZERO));
        };
        #[expect(clippy::disallowed_methods, reason = "there is no node")]
        let spawned = std::thread::Builder::new().spawn(renew);
        spawned.map_err(Failed::no_thread)?;
        self.renewers.insert(name, (stop, ended));
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let renewers = std::mem::take(&mut self.renewers).into_values();
        for ended in Vec::from_iter(renewers.map(|(_stop, ended)| ended)) {
            // The lease of a shard that hangs runs out by itself.
            let _ = ended.recv_timeout(LEASE);
        }
    }
}
