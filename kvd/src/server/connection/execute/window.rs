//! Limits the steps of a proposal after apply has cut one, so that few are logged in vain.

use crate::server::proposed::Extent;

/// Counts only steps with a read or a write.
pub(super) struct StepWindow {
    /// A few more than last fitted into the work of an entry. It outlasts the batch.
    by_work: usize,
    /// Shrinks with each step of this batch that apply leaves out.
    by_left_out: usize,
    /// `None` before the first proposal of a batch.
    is_heavy: Option<bool>,
    has_fitted: bool,
}

impl StepWindow {
    pub(super) fn new() -> Self {
        StepWindow {
            by_work: usize::MAX,
            by_left_out: usize::MAX,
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
        (ready.min(self.by_work).min(self.by_left_out), is_heavy)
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
                self.by_left_out = self.by_left_out.saturating_mul(2);
            }
            Extent::Part => {
                self.by_work = executed.max(1);
                self.is_heavy = Some(true);
                self.has_fitted = false;
            }
            // The next proposal ends at the next such step anyway.
            Extent::BeforeWaiters(_) => {}
            // A single one costs no further proposal.
            Extent::BeforeLeftOutStep if self.by_left_out == usize::MAX => {
                self.by_left_out = proposed
            }
            Extent::BeforeLeftOutStep => {
                self.by_left_out = (self.by_left_out / 2).max(2 * executed + 2)
            }
        }
    }
}
