//! Readers whose misses stay in the table, for the command that will need them.

use std::cell::{Cell, RefCell};
use std::sync::Mutex;

use super::ReadView;
use crate::allowance::{self, Stopped};
use crate::lock::Locked as _;
use crate::panics;
use crate::storage::snapshot::Snapshot;
use crate::storage::threads::{self, ThreadPermit};
use crate::storage::{AheadStep, Fetched, Flow, Range, Read, Result};
use crate::work::uncounted;

/// The limit of one trial. A longer one finds only its first pages.
const TRIAL_GETS_MAX: usize = 2048;

/// What a step of a read-ahead may look at, in one value and in all.
const STEP_VALUE_BYTES_MAX: usize = 16 << 10;
const STEP_BYTES_MAX: usize = 256 << 10;

/// A state of the store that can pin what it reads.
pub(super) trait Pinning: Read + Sync {
    fn snapshot(&self) -> &Snapshot;

    fn get_pinning(
        &self,
        key: &[u8],
        fetched: Option<&mut Fetched>,
        out: &mut dyn FnMut(&[u8]),
    ) -> Result<bool>;
}

pub struct FetchingRead<'a> {
    state: &'a dyn Pinning,
    fetched: RefCell<Fetched>,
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
            fetched: Fetched::new(state.snapshot().table.clone()).into(),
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
        self.fetched.borrow().is_full()
    }

    pub fn finish(self) -> Fetched {
        self.fetched.into_inner()
    }
}

impl Read for FetchingRead<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.gets_left
            .set(self.gets_left.get().checked_sub(1).ok_or(Stopped)?);
        self.state
            .get_pinning(key, Some(&mut self.fetched.borrow_mut()), out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        if self.may_scan {
            self.state.scan(range, out)
        } else {
            Err(Stopped.into())
        }
    }
}

/// One step of a read-ahead. It fetches a large value, but fails before it would work on it.
struct StepRead<'a> {
    read: &'a dyn Read,
    /// Whether it may read this key, or scan.
    allows: &'a dyn Fn(Option<&[u8]>) -> bool,
    was_refused: Cell<bool>,
    bytes: Cell<usize>,
}

impl<'a> StepRead<'a> {
    /// Returns whether `allows` has refused a read.
    fn run(
        read: &'a dyn Read,
        allows: &'a dyn Fn(Option<&[u8]>) -> bool,
        step: AheadStep<'_>,
        n: usize,
    ) -> bool {
        let own = StepRead {
            read,
            allows,
            was_refused: false.into(),
            bytes: 0.into(),
        };
        // A panic would fail the caller's command on this member alone.
        drop(uncounted(|| panics::catch(|| step(&own, n))));
        own.was_refused.get()
    }

    fn check(&self, key: Option<&[u8]>) -> Result<()> {
        if !(self.allows)(key) {
            self.was_refused.set(true);
            return Err(Stopped.into());
        }
        Ok(())
    }
}

impl Read for StepRead<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.check(Some(key))?;
        let mut fits = true;
        let found = self.read.get(key, &mut |value| {
            self.bytes.update(|bytes| bytes + value.len());
            fits = value.len() <= STEP_VALUE_BYTES_MAX && self.bytes.get() <= STEP_BYTES_MAX;
            if fits {
                out(value);
            }
        })?;
        Ok(fits.then_some(found).ok_or(Stopped)?)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.check(None)?;
        self.read.scan(range, out)
    }
}

/// A thread costs more than most steps, so only a step that misses the table gets one.
pub(super) fn read_ahead(state: &dyn Pinning, count: usize, step: AheadStep<'_>) -> Vec<Fetched> {
    let is_in_table = |key: Option<&[u8]>| key.is_some_and(|key| state.snapshot().knows(key));
    let misses = |n: &usize| StepRead::run(state, &is_in_table, step, *n);
    let missed: Vec<usize> = (0..count).filter(misses).collect();
    let (Some(threads), Some(permit)) = (threads::lent(), ThreadPermit::up_to(missed.len())) else {
        return Vec::new();
    };
    let fetched = Mutex::new(Vec::new());
    allowance::excluding(|| {
        (threads.each)(permit.0, &|own| {
            let read = FetchingRead::of(state, true);
            // Neighbours often share a page of the engine.
            let [from, to] = [own, own + 1].map(|thread| thread * missed.len() / permit.0);
            for &n in missed[from..to].iter().take_while(|_| !read.is_full()) {
                read.bounded(|| _ = StepRead::run(&read, &|_| true, step, n));
            }
            fetched.locked().push(read.finish());
        });
    });
    std::mem::take(&mut fetched.locked())
}
