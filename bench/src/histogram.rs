//! A latency histogram with microsecond resolution and three significant digits.

use std::time::Duration;

/// Longer latencies are recorded as this: about nineteen hours.
const LATENCY_US_MAX: u64 = 1 << 36;

/// Recorded latencies.
#[derive(Clone)]
pub(crate) struct Histogram(hdrhistogram::Histogram<u64>);

impl Default for Histogram {
    fn default() -> Self {
        Histogram(hdrhistogram::Histogram::new_with_max(LATENCY_US_MAX, 3).expect("valid bounds"))
    }
}

impl Histogram {
    /// Records one latency.
    pub(crate) fn note(&mut self, latency: Duration) {
        self.0
            .saturating_record(latency.as_micros().try_into().unwrap_or(u64::MAX));
    }

    /// The number of recorded latencies.
    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    /// The highest latency, in milliseconds.
    pub(crate) fn max_ms(&self) -> f64 {
        self.0.max() as f64 / 1e3
    }

    /// The latency at `quantile` (0 to 1), in milliseconds, rounded up to its bucket's end.
    pub(crate) fn percentile_ms(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1e3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_upper_bounds_and_huge_latencies_are_clamped() {
        let mut histogram = Histogram::default();
        assert_eq!(
            (histogram.percentile_ms(0.5), histogram.max_ms()),
            (0.0, 0.0)
        );
        for us in 1..=10_000 {
            histogram.note(Duration::from_micros(us));
        }
        for (share, ms) in [(0.5, 5.0), (0.99, 9.9), (0.9999, 9.999), (1.0, 10.0)] {
            let shown = histogram.percentile_ms(share);
            assert!((ms..=ms * 1.01).contains(&shown), "{share}: {shown}");
        }
        histogram.note(Duration::from_secs(1 << 40));
        assert_eq!(histogram.count(), 10_001);
        assert!(histogram.percentile_ms(1.0) > 1e6);
    }
}
