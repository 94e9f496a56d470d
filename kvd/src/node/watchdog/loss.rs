//! Finds the round trips that have waited for a retransmission.
//!
//! A late answer alone proves nothing, because either member may be busy. But a busy member delays all
//! its connections, and a lost packet only one. A request therefore counts as lost if it is *overtaken*:
//! later requests on another connection, which the same threads serve, are answered while it waits.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

/// The other connection is tried for a request that has waited this long.
const LATE_AFTER: Duration = Duration::from_millis(50);

/// One round trip could overtake by chance, when a paused member finds both requests.
const OVERTAKING_ROUND_TRIPS: usize = 2;

/// TCP's retransmission timeout is at least 200 ms. A much shorter delay is jitter.
const LOST_AFTER: Duration = Duration::from_millis(150);

/// The rate of loss is taken over this many probes.
const PROBES_MIN: usize = 100;
const PROBES_MAX: usize = 200;

/// Completes `request`, and returns whether calls of `probe_other` have overtaken it.
pub(super) async fn detect_loss<T, P: Future<Output = bool>>(
    request: impl Future<Output = T>,
    probe_other: impl Fn() -> P,
) -> (T, bool) {
    let lost_at = Instant::now() + LOST_AFTER;
    let overtake = async {
        sleep(LATE_AFTER).await;
        for _ in 0..OVERTAKING_ROUND_TRIPS {
            if !probe_other().await {
                return false;
            }
        }
        sleep_until(lost_at).await;
        true
    };
    let mut request = pin!(request);
    tokio::select! {
        biased;
        answer = &mut request => (answer, false),
        is_lost = overtake => (request.await, is_lost),
    }
}

/// Whether each of the last probes on a link was lost.
#[derive(Default)]
pub(super) struct LossWindow(VecDeque<bool>);

impl LossWindow {
    pub(super) fn record(&mut self, is_lost: bool) {
        self.0.push_front(is_lost);
        self.0.truncate(PROBES_MAX);
    }

    /// `None` while there are too few probes.
    pub(super) fn permille(&self) -> Option<u16> {
        let lost = self.0.iter().filter(|is_lost| **is_lost).count();
        (self.0.len() >= PROBES_MIN).then(|| (1000 * lost / self.0.len()) as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_late_answer_is_a_loss_only_if_the_other_connection_is_quick() {
        for (request_ms, other_ms, expected) in [
            (200, 1, true),
            (500, 150, true),
            // Jitter.
            (100, 1, false),
            // Distance.
            (300, 300, false),
            // A busy peer answers the later request first.
            (600, 300, false),
        ] {
            let request = sleep(Duration::from_millis(request_ms));
            let probe_other = || async move {
                sleep(Duration::from_millis(other_ms)).await;
                true
            };
            let ((), is_lost) = detect_loss(request, probe_other).await;
            assert_eq!(is_lost, expected, "{request_ms} ms beside {other_ms} ms");
        }
    }
}
