//! Limits the steps of a proposal after apply has cut one, so that few are logged in vain.

use crate::server::proposed::Extent;

/// Counts only steps with a read or a write.
pub(super) struct StepWindow {
    /// A few more than last fitted into the work of an entry. It outlasts the batch.
    by_work: usize,
    /// Shrinks with each large read of this batch.
    by_reads: usize,
    /// `None` before the first proposal of a batch.
    is_heavy: Option<bool>,
    has_fitted: bool,
}

impl StepWindow {
    pub(super) fn new() -> Self {
        StepWindow {
            by_work: usize::MAX,
            by_reads: usize::MAX,
            is_heavy: None,
            has_fitted: false,
        }
    }

    pub(super) fn begin_batch(&mut self) {
        *self = StepWindow {
            by_work: self.by_work,
            ..StepWindow::new()
        };
    }

    /// How many of the `ready` steps to propose, and whether they are heavy; see `Group::is_heavy`.
    pub(super) fn next(&mut self, ready: usize) -> (usize, bool) {
        let is_heavy = *self.is_heavy.get_or_insert(ready > self.by_work);
        (ready.min(self.by_work).min(self.by_reads), is_heavy)
    }

    pub(super) fn record(&mut self, extent: &Extent, proposed: usize, executed: usize) {
        match extent {
            Extent::Whole => {
                let mut growth = proposed / 4;
                // If two parts in a row fit, the cut was due to other clients.
                if self.has_fitted {
                    self.is_heavy = Some(false);
                    growth = proposed;
                }
                self.has_fitted = true;
                self.by_work = self.by_work.max(proposed + growth + 1);
                self.by_reads = self.by_reads.saturating_mul(2);
            }
            Extent::Part => {
                self.by_work = executed.max(1);
                self.is_heavy = Some(true);
                self.has_fitted = false;
            }
            // A single large read costs no further proposal.
            Extent::BeforeRead if self.by_reads == usize::MAX => self.by_reads = proposed,
            Extent::BeforeRead => self.by_reads = (self.by_reads / 2).max(2 * executed + 2),
        }
    }
}
