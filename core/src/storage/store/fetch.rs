//! A reader whose misses stay in the table, for the command that will need them.

use std::cell::{Cell, RefCell};

use super::ReadView;
use crate::allowance::Stopped;
use crate::storage::{Fetched, Flow, Range, Read, Result};

/// It fails after a number of reads, or at a scan, whose rows the table cannot keep.
pub struct FetchingRead<'a> {
    view: &'a ReadView,
    /// `None` if the view has no table.
    fetched: RefCell<Option<Fetched>>,
    gets_left: Cell<usize>,
}

impl<'a> FetchingRead<'a> {
    pub fn new(view: &'a ReadView) -> Self {
        FetchingRead {
            fetched: view.table().cloned().map(Fetched::new).into(),
            view,
            gets_left: usize::MAX.into(),
        }
    }

    pub fn allow_gets(&self, count: usize) {
        self.gets_left.set(count);
    }

    /// Whether further misses are only cached as those of any reader.
    pub fn is_full(&self) -> bool {
        self.fetched.borrow().as_ref().is_none_or(Fetched::is_full)
    }

    pub fn finish(self) -> Option<Fetched> {
        self.fetched.into_inner()
    }
}

impl Read for FetchingRead<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.gets_left
            .set(self.gets_left.get().checked_sub(1).ok_or(Stopped)?);
        self.view
            .get_metered(key, self.fetched.borrow_mut().as_mut(), out)
    }

    fn scan(&self, _: Range<'_>, _: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        Err(Stopped.into())
    }
}
