//! Stalls: intervals in which an operation was slow, and their overlap.

use std::ops::Range;
use std::time::{Duration, Instant};

/// Stretches of time in which calls took at least so long; those that overlap are one.
#[derive(Clone, Debug)]
pub(crate) struct Moments {
    least: Duration,
    stretches: Vec<Range<Instant>>,
}

impl Moments {
    /// Of calls that take `least` or longer.
    pub(crate) fn of(least: Duration) -> Self {
        Moments {
            least,
            stretches: Vec::new(),
        }
    }

    /// Notes a call. Calls are noted in the order in which they end.
    pub(crate) fn note(&mut self, call: Range<Instant>) {
        if call.end - call.start < self.least {
            return;
        }
        let mut start = call.start;
        while let Some(earlier) = self.stretches.pop_if(|earlier| earlier.end >= start) {
            start = start.min(earlier.start);
        }
        self.stretches.push(start..call.end);
    }

    /// How many there were.
    pub(crate) fn count(&self) -> usize {
        self.stretches.len()
    }

    /// During how many of these there was one of `others`.
    pub(crate) fn shared_with(&self, others: &Moments) -> usize {
        let shared = |one: &&Range<Instant>| {
            let next = others
                .stretches
                .partition_point(|other| other.end < one.start);
            { others.stretches.get(next) }.is_some_and(|other| other.start <= one.end)
        };
        self.stretches.iter().filter(shared).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moments(least: u64, calls: &[Range<u64>], zero: Instant) -> Moments {
        let mut moments = Moments::of(Duration::from_millis(least));
        let at = |ms: u64| zero + Duration::from_millis(ms);
        for call in calls {
            moments.note(at(call.start)..at(call.end));
        }
        moments
    }

    #[test]
    fn long_calls_that_overlap_are_one_moment() {
        let zero = Instant::now();
        assert_eq!(moments(50, &[0..49, 10..59], zero).count(), 0);
        let calls = [0..50, 60..110, 100..150, 40..155, 200..300];
        assert_eq!(moments(50, &calls[..1], zero).count(), 1);
        assert_eq!(moments(50, &calls[..3], zero).count(), 2);
        assert_eq!(moments(50, &calls[..4], zero).count(), 1, "it spans both");
        assert_eq!(moments(50, &calls, zero).count(), 2);
    }

    #[test]
    fn moments_are_shared_where_others_overlap_them() {
        let zero = Instant::now();
        let ours = moments(50, &[0..100, 200..300, 400..500, 600..700], zero);
        let others = moments(10, &[90..110, 120..190, 250..260, 270..405], zero);
        assert_eq!(ours.shared_with(&others), 3);
        assert_eq!(others.shared_with(&ours), 3);
        assert_eq!(ours.shared_with(&moments(10, &[], zero)), 0);
    }
}
