//! A lock-free latency histogram with count, sum and maximum.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The last bucket holds everything above four minutes.
const BUCKETS: usize = 30;

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct Timing {
    us: AtomicU64,
    us_max: AtomicU64,
    /// `buckets[n]` counts durations above 2^(n-1) and up to 2^n microseconds.
    buckets: [AtomicU64; BUCKETS],
}

impl Timing {
    /// Records one duration.
    pub fn note(&self, took: Duration) {
        self.note_all(1, took);
    }

    /// Records `count` equal durations.
    pub fn note_all(&self, count: u64, took: Duration) {
        let us = took.as_micros() as u64;
        self.us.fetch_add(us.saturating_mul(count), Relaxed);
        // A load is much cheaper than the exchange.
        if us > self.us_max() {
            self.us_max.fetch_max(us, Relaxed);
        }
        let bucket = us.max(1).next_power_of_two().trailing_zeros() as usize;
        self.buckets[bucket.min(BUCKETS - 1)].fetch_add(count, Relaxed);
    }

    /// The number of samples.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|count| count.load(Relaxed)).sum()
    }

    /// The sum of all durations in microseconds.
    pub fn us(&self) -> u64 {
        self.us.load(Relaxed)
    }

    /// The longest in microseconds.
    pub fn us_max(&self) -> u64 {
        self.us_max.load(Relaxed)
    }

    /// The upper bound in microseconds of each non-empty bucket, with its cumulative count.
    pub fn bounds(&self) -> Vec<(u64, u64)> {
        let (mut bounds, mut total) = (Vec::new(), 0);
        for (n, count) in self.buckets.iter().enumerate() {
            let count = count.load(Relaxed);
            if count > 0 {
                total += count;
                bounds.push((1 << n, total));
            }
        }
        bounds
    }

    /// Sets all to zero.
    pub fn reset(&self) {
        self.us.store(0, Relaxed);
        self.us_max.store(0, Relaxed);
        for count in &self.buckets {
            count.store(0, Relaxed);
        }
    }
}

/// A copy of one [`Timing`], or the sum of several.
#[derive(Debug, Default)]
pub(crate) struct Histogram {
    pub(crate) sum_us: u64,
    pub(crate) buckets: [u64; BUCKETS],
}

impl Histogram {
    pub(crate) fn of(timing: &Timing) -> Self {
        let mut histogram = Histogram::default();
        histogram.add(timing);
        histogram
    }

    pub(crate) fn add(&mut self, timing: &Timing) {
        self.sum_us += timing.us();
        for (sum, count) in self.buckets.iter_mut().zip(&timing.buckets) {
            *sum += count.load(Relaxed);
        }
    }
}

/// The upper bound, in microseconds, of the quantile `share` in the bounds of a [`Timing`].
pub fn percentile(bounds: &[(u64, u64)], share: f64) -> u64 {
    let total = bounds.last().map_or(0, |(_, total)| *total);
    let rank = (total as f64 * share).ceil() as u64;
    let bound = bounds.iter().find(|(_, total)| *total >= rank);
    bound.map_or(0, |(us, _)| *us)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_distribution_is_in_powers_of_two() {
        let timing = Timing::default();
        assert_eq!((timing.count(), percentile(&timing.bounds(), 0.5)), (0, 0));
        for us in [0, 1, 2, 3, 900, 1024, 1025] {
            timing.note(Duration::from_micros(us));
        }
        let bounds = timing.bounds();
        assert_eq!(bounds, [(1, 2), (2, 3), (4, 4), (1024, 6), (2048, 7)]);
        assert_eq!(
            [0.5, 0.8, 0.99].map(|share| percentile(&bounds, share)),
            [4, 1024, 2048]
        );
        assert_eq!((timing.us(), timing.us_max()), (2955, 1025));
        timing.note(Duration::from_secs(100_000));
        assert_eq!(percentile(&timing.bounds(), 1.0), 1 << (BUCKETS - 1));
        timing.reset();
        assert_eq!((timing.count(), timing.us_max()), (0, 0));
    }
}
