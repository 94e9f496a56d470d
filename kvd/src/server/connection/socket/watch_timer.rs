//! The timer after which a waiting connection watches its socket.
//!
//! Nearly every wait ends first. Setting and cancelling a timer for each would take the runtime's lock
//! twice, so the timer is left running, and is set again only when it has fired.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, ready};

use tokio::time::{Instant, Sleep, sleep_until};

use crate::admission::limits::WATCH_AFTER;

#[derive(Default)]
pub(super) struct WatchTimer(Option<Pin<Box<Sleep>>>);

impl WatchTimer {
    /// Waits for [`WATCH_AFTER`].
    pub(super) async fn wait(&mut self) {
        let end = Instant::now() + WATCH_AFTER;
        let timer = self.0.get_or_insert_with(|| Box::pin(sleep_until(end)));
        poll_fn(|cx| {
            loop {
                ready!(timer.as_mut().poll(cx));
                if timer.deadline() >= end {
                    return Poll::Ready(());
                }
                timer.as_mut().reset(end);
            }
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_wait_has_its_whole_time() {
        let mut timer = WatchTimer::default();
        for _ in 0..5 {
            assert!(timeout(WATCH_AFTER * 3 / 4, timer.wait()).await.is_err());
        }
        for _ in 0..2 {
            let began = Instant::now();
            timer.wait().await;
            assert_eq!(began.elapsed(), WATCH_AFTER);
        }
    }
}
