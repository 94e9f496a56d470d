//! The time and the memory that a query may take. One that needs more fails as a whole.

use std::cell::Cell;
use std::time::Duration;

use crate::allowance;
use crate::resp::{Reply, refusal};
use crate::search::error::SearchError;

/// The time limit of a query without TIMEOUT. It includes the wait for a fill.
pub(crate) const DEFAULT_TIME: Duration = Duration::from_secs(30);

/// The longest TIMEOUT, and what TIMEOUT 0 stands for. A query holds a worker and a view.
const TIME_MAX: Duration = Duration::from_secs(600);

/// The most bytes of intermediate results, and of a reply.
const BYTES_MAX: usize = 256 << 20;

/// The clock is read after about this many rows.
const ROWS_PER_CHECK: usize = 8192;
/// A function of an aggregation passes about this many bytes in the time of one row.
const BYTES_PER_ROW: usize = 16;

pub(crate) struct Budget<'a> {
    elapsed: &'a dyn Fn() -> Duration,
    time_max: Duration,
    unchecked_rows: Cell<usize>,
    /// The bytes that the query holds.
    held: Cell<usize>,
    /// A KNN clause on an HNSW field may miss some of the nearest vectors.
    pub(crate) approximates: bool,
}

impl<'a> Budget<'a> {
    /// `elapsed` gives the time since the request arrived.
    pub(crate) fn new(elapsed: &'a dyn Fn() -> Duration, timeout_ms: Option<u64>) -> Self {
        let time_max = match timeout_ms {
            None => DEFAULT_TIME,
            Some(0) => TIME_MAX,
            Some(ms) => Duration::from_millis(ms).min(TIME_MAX),
        };
        allowance::limit_time(time_max);
        Budget {
            elapsed,
            time_max,
            unchecked_rows: Cell::new(0),
            held: Cell::new(0),
            approximates: false,
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        (self.elapsed)()
    }

    pub(crate) fn has_time(&self) -> bool {
        (self.elapsed)() < self.time_max
    }

    /// Counts work that takes as long as a scan of this many rows.
    #[inline]
    pub(in crate::search) fn spend(&self, rows: usize) -> Result<(), SearchError> {
        Ok(self.count_rows(rows)?)
    }

    /// Counts the work of an aggregation on values of this size.
    pub(in crate::search) fn spend_on_bytes(&self, bytes: usize) -> Result<(), Reply> {
        self.count_rows(bytes / BYTES_PER_ROW)
    }

    #[inline]
    fn count_rows(&self, rows: usize) -> Result<(), Reply> {
        let unchecked = self.unchecked_rows.get() + rows;
        self.unchecked_rows.set(unchecked % ROWS_PER_CHECK);
        if unchecked >= ROWS_PER_CHECK {
            self.check_time()?;
        }
        Ok(())
    }

    /// Reads the clock, and fails if the time is over or the query was stopped.
    pub(in crate::search) fn check_time(&self) -> Result<(), Reply> {
        if !self.has_time() {
            return Err(allowance::timed_out());
        }
        Ok(allowance::reserve(0)?)
    }

    /// Fails unless there is room for `bytes` more.
    #[inline]
    pub(in crate::search) fn allow(&self, bytes: usize) -> Result<(), SearchError> {
        if self.held.get() + bytes > BYTES_MAX {
            return refusal(format!(
                "ERR the query needs more than {BYTES_MAX} bytes of memory; narrow it"
            ));
        }
        Ok(())
    }

    /// The bytes that are left.
    pub(in crate::search) fn room(&self) -> usize {
        BYTES_MAX - self.held.get()
    }

    /// Counts `bytes` until the query ends.
    pub(in crate::search) fn keep(&self, bytes: usize) -> Result<(), SearchError> {
        self.allow(bytes)?;
        self.held.set(self.held.get() + bytes);
        Ok(())
    }

    /// Appends an item that a scanned row has given.
    #[inline]
    pub(in crate::search) fn push<I>(
        &self,
        items: &mut Vec<I>,
        item: I,
    ) -> Result<(), SearchError> {
        items.push(item);
        self.spend(1)?;
        self.allow(size_of_val(&items[..]))
    }
}
