//! The sequence numbers pinned by readers. Versions below the oldest may be dropped.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use lsm_tree::SeqNo;

/// The reader count of each sequence number.
#[derive(Debug, Default)]
pub(crate) struct ReadPoints(Mutex<BTreeMap<SeqNo, usize>>);

/// A sequence number that stays readable while this lives.
#[derive(Debug)]
pub(crate) struct ReadPoint {
    at: SeqNo,
    all: Arc<ReadPoints>,
}

impl ReadPoints {
    /// Pins the sequence number `at`, which must not be below any pinned earlier.
    pub(crate) fn keep(self: &Arc<Self>, at: SeqNo) -> ReadPoint {
        *self.lock().entry(at).or_default() += 1;
        ReadPoint {
            at,
            all: Arc::clone(self),
        }
    }

    /// The oldest pinned sequence number; 0 if there is none.
    pub(crate) fn oldest(&self) -> SeqNo {
        self.lock().keys().next().copied().unwrap_or(0)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<SeqNo, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReadPoint {
    /// The sequence number; writes below it are visible.
    pub(crate) fn at(&self) -> SeqNo {
        self.at
    }
}

impl Drop for ReadPoint {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        if let Some(readers) = all.get_mut(&self.at) {
            *readers -= 1;
            if *readers == 0 {
                all.remove(&self.at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_is_the_lowest_pinned_sequence_number() {
        let all = Arc::new(ReadPoints::default());
        assert_eq!(all.oldest(), 0);
        let first = all.keep(5);
        let again = all.keep(5);
        let last = all.keep(9);
        drop(first);
        assert_eq!(all.oldest(), 5);
        drop(again);
        assert_eq!((all.oldest(), last.at()), (9, 9));
        drop(last);
        assert_eq!(all.oldest(), 0);
    }
}
