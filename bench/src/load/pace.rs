//! The rate of a load second by second, which shows stalls that its mean hides.

use std::time::Duration;

/// Completed requests by second since the start.
#[derive(Default)]
pub(crate) struct Pace {
    seconds: Vec<u64>,
}

impl Pace {
    pub(crate) fn note(&mut self, elapsed: Duration, count: u64) {
        let second = elapsed.as_secs() as usize;
        self.seconds.resize(self.seconds.len().max(second + 1), 0);
        self.seconds[second] += count;
    }

    /// The requests of the slowest whole second; `None` if none has passed.
    pub(crate) fn worst_second(&self) -> Option<u64> {
        self.seconds.split_last()?.1.iter().copied().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_second_counts_and_the_unfinished_one_does_not() {
        let mut pace = Pace::default();
        let worst = [(100, 5), (900, 5), (1100, 7), (2100, 1), (4100, 9)].map(|(ms, count)| {
            pace.note(Duration::from_millis(ms), count);
            pace.worst_second()
        });
        assert_eq!(worst, [None, None, Some(10), Some(7), Some(0)]);
    }
}
