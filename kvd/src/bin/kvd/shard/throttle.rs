//! Keeps moves to `--rate`.

use std::time::Duration;

use kvd_core::keyspace::transfer::Size;

/// A move takes the bytes of this much time: enough to outweigh its fixed cost, and no burst.
const STEP_MIN: Duration = Duration::from_millis(100);
const STEP_MAX: Duration = Duration::from_secs(1);

pub(super) struct Throttle {
    /// Bytes per second.
    rate: Option<u64>,
    /// When the next move may begin.
    pub(super) due: Duration,
    /// BYTES of the next move.
    pub(super) budget: Option<u64>,
}

impl Throttle {
    pub(super) fn new(rate: Option<u64>) -> Self {
        Throttle {
            rate,
            due: Duration::ZERO,
            budget: rate.map(|rate| (rate as f64 * STEP_MIN.as_secs_f64()) as u64 + 1),
        }
    }

    pub(super) fn record(&mut self, size: Size, began: Duration, ended: Duration) {
        let Some(rate) = self.rate.filter(|_| size.bytes > 0) else {
            return;
        };
        self.due = began + Duration::from_secs_f64(size.bytes as f64 / rate as f64);
        // BYTES bounds a move's cost, which for small keys is several times their bytes.
        let cost_per_byte = size.cost() as f64 / size.bytes as f64;
        let step = (ended - began).clamp(STEP_MIN, STEP_MAX);
        self.budget = Some((rate as f64 * step.as_secs_f64() * cost_per_byte) as u64 + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_reached_and_kept_whatever_the_keys_and_the_latency() {
        for (key_bytes, latency_ms) in [(10, 5), (10, 400), (5000, 5), (5000, 400)] {
            let (mut throttle, mut now) = (Throttle::new(Some(1_000_000)), Duration::ZERO);
            let size_of = |keys| Size {
                keys,
                bytes: keys * key_bytes,
            };
            let mut bytes = 0;
            for _ in 0..100 {
                let size = size_of(throttle.budget.unwrap() / size_of(1).cost());
                let ended = now + Duration::from_millis(latency_ms);
                throttle.record(size, now, ended);
                (now, bytes) = (ended.max(throttle.due), bytes + size.bytes);
            }
            let rate = bytes as f64 / now.as_secs_f64();
            assert!((950_000.0..1_000_001.0).contains(&rate), "{rate}");
        }
    }
}
