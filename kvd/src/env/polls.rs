//! Lets the loops that poll wake up together, so that an idle node wakes its threads less often.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Sleeps until the next multiple of `interval`, counted from a time that all callers share. The sleep
/// is at most that long, and may be much shorter.
pub(crate) async fn next_poll(interval: Duration) {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    let now = Instant::now();
    let elapsed = now.saturating_duration_since(*ORIGIN.get_or_init(|| now));
    let past_ns = elapsed.as_nanos() % interval.as_nanos().max(1);
    sleep(interval - Duration::from_nanos(past_ns as u64)).await;
}
