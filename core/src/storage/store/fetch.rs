//! Readers whose misses stay in the table, for the command that will need them.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use super::ReadView;
use crate::allowance::{self, Stopped};
use crate::lock::Locked as _;
use crate::storage::snapshot::Snapshot;
use crate::storage::threads::{self, ThreadPermit};
use crate::storage::{AheadStep, Fetched, Flow, Range, Read, Result};
use crate::work::uncounted;

/// The limit of one trial. A longer one finds only its first pages.
const TRIAL_GETS_MAX: usize = 2048;

/// A state of the store that can pin what it reads.
pub(super) trait Pinning: Read + Sync {
    /// `None` if it has no table.
    fn snapshot(&self) -> Option<&Snapshot>;

    fn get_pinning(
        &self,
        key: &[u8],
        fetched: Option<&mut Fetched>,
        out: &mut dyn FnMut(&[u8]),
    ) -> Result<bool>;
}

pub struct FetchingRead<'a> {
    state: &'a dyn Pinning,
    fetched: RefCell<Option<Fetched>>,
    gets_left: Cell<usize>,
    /// Only the engine's caches keep the rows of a scan, and a command's scan has no limit.
    may_scan: bool,
}

impl<'a> FetchingRead<'a> {
    pub fn new(view: &'a ReadView) -> Self {
        Self::of(view, false)
    }

    fn of(state: &'a dyn Pinning, may_scan: bool) -> Self {
        FetchingRead {
            fetched: state
                .snapshot()
                .map(|it| Fetched::new(it.table.clone()))
                .into(),
            state,
            gets_left: usize::MAX.into(),
            may_scan,
        }
    }

    /// Runs `trial` with few reads and little memory.
    pub(crate) fn bounded(&self, trial: impl FnOnce()) {
        self.gets_left.set(TRIAL_GETS_MAX);
        allowance::as_trial(trial);
    }

    /// Whether further misses are only cached as those of any reader.
    pub fn is_full(&self) -> bool {
        self.fetched.borrow().as_ref().is_some_and(Fetched::is_full)
    }

    pub fn finish(self) -> Option<Fetched> {
        self.fetched.into_inner()
    }
}

impl Read for FetchingRead<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.gets_left
            .set(self.gets_left.get().checked_sub(1).ok_or(Stopped)?);
        self.state
            .get_pinning(key, self.fetched.borrow_mut().as_mut(), out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        if self.may_scan {
            self.state.scan(range, out)
        } else {
            Err(Stopped.into())
        }
    }
}

/// Fails instead of going to the engine.
struct TableRead<'a> {
    state: &'a dyn Pinning,
    has_missed: Cell<bool>,
    gets_left: Cell<usize>,
}

impl TableRead<'_> {
    fn miss<T>(&self) -> Result<T> {
        self.has_missed.set(true);
        Err(Stopped.into())
    }
}

impl Read for TableRead<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.gets_left
            .set(self.gets_left.get().checked_sub(1).ok_or(Stopped)?);
        if self.state.snapshot().is_some_and(|it| it.knows(key)) {
            self.state.get(key, out)
        } else {
            self.miss()
        }
    }

    fn scan(&self, _: Range<'_>, _: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.miss()
    }
}

/// A thread costs more than most steps, so only a step that misses the table gets one.
pub(super) fn read_ahead(state: &dyn Pinning, count: usize, step: AheadStep<'_>) -> Vec<Fetched> {
    // A panic would fail the caller's command on this member alone.
    let try_step = |read: &dyn Read, n| drop(catch_unwind(AssertUnwindSafe(|| step(read, n))));
    let misses = |n: &usize| {
        let table = TableRead {
            state,
            has_missed: false.into(),
            gets_left: TRIAL_GETS_MAX.into(),
        };
        uncounted(|| try_step(&table, *n));
        table.has_missed.get()
    };
    let missed: Vec<usize> = (0..count).filter(misses).collect();
    let (Some(threads), Some(permit)) = (threads::lent(), ThreadPermit::up_to(missed.len())) else {
        return Vec::new();
    };
    let fetched = Mutex::new(Vec::new());
    allowance::excluding(|| {
        (threads.each)(permit.0, &|first| {
            let read = FetchingRead::of(state, true);
            for &n in missed[first..]
                .iter()
                .step_by(permit.0)
                .take_while(|_| !read.is_full())
            {
                read.bounded(|| try_step(&read, n));
            }
            fetched.locked().extend(read.finish());
        });
    });
    std::mem::take(&mut fetched.locked())
}
