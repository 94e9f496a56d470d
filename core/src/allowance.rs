//! Stops a client's read when it needs more memory than it has been granted, or would wait for the
//! engine on a thread that must not.
//!
//! The allocator says what the read's thread holds, so no command needs an estimate. That is checked at
//! each access to the store. Code that allocates much between two accesses calls [`reserve`].
//!
//! A stopped read fails in whatever way is at hand, and its caller discards the result. Apply stops
//! reads only by their counted work (see `work`), so memory is no replicated behaviour.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::resp::Reply;

/// Decides for one read.
pub trait Allowance {
    /// Whether the read may go on with this many bytes. It must not block.
    fn allows(&self, bytes: usize) -> bool;

    /// The read has a time limit, which counts from its arrival.
    fn limit_time(&self, limit: Duration);
}

/// The read has to end.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the read was stopped")]
pub struct Stopped;

impl From<Stopped> for Reply {
    fn from(stopped: Stopped) -> Self {
        Reply::error(format!("ERR {stopped}"))
    }
}

/// The error of a read whose time limit has passed, in Redis's words.
pub fn timed_out() -> Reply {
    Reply::error("Timeout limit was reached")
}

/// After a read of this size, free pages go back to the system. The next one may run on another
/// thread, which would not reuse them.
const PURGE_BYTES_MIN: usize = 32 << 20;

/// The functions of the process's allocator.
pub struct Heap {
    /// The bytes that the calling thread has allocated, less those that it has freed.
    pub thread_bytes: fn() -> i64,
    /// Returns free pages to the system.
    pub purge: fn(),
}

static HEAP: OnceLock<Heap> = OnceLock::new();

/// Without this call, only the arguments of [`reserve`] count.
pub fn measure_with(heap: Heap) {
    HEAP.get_or_init(|| heap);
}

fn thread_bytes() -> i64 {
    HEAP.get().map_or(0, |heap| (heap.thread_bytes)())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Off,
    Running,
    Stopped,
}

/// Whether a read may call the engine.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EngineAccess {
    Allowed,
    Forbidden,
    /// It is forbidden, and the read has needed it.
    Refused,
}

thread_local! {
    static PHASE: Cell<Phase> = const { Cell::new(Phase::Off) };
    static ENGINE_ACCESS: Cell<EngineAccess> = const { Cell::new(EngineAccess::Allowed) };
    /// The part of [`thread_bytes`] that is not the read's.
    static OTHER_BYTES: Cell<i64> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<usize> = const { Cell::new(0) };
    static ALLOWANCE: RefCell<Option<Arc<dyn Allowance>>> = const { RefCell::new(None) };
}

/// Ends a read, also by a panic: the thread may apply an entry next.
struct Ending;

impl Drop for Ending {
    fn drop(&mut self) {
        PHASE.set(Phase::Off);
        ALLOWANCE.set(None);
    }
}

/// Runs a read that already holds `held_bytes`. Calls must not be nested.
pub fn within<T>(
    allowance: Arc<dyn Allowance>,
    held_bytes: usize,
    read: impl FnOnce() -> T,
) -> Result<T, Stopped> {
    let _ending = Ending;
    ALLOWANCE.set(Some(allowance));
    OTHER_BYTES.set(thread_bytes() - held_bytes as i64);
    PHASE.set(Phase::Running);
    let result = read();
    if PEAK_BYTES.take() >= held_bytes + PURGE_BYTES_MIN
        && let Some(heap) = HEAP.get()
    {
        (heap.purge)();
    }
    (PHASE.get() == Phase::Running)
        .then_some(result)
        .ok_or(Stopped)
}

/// Runs a read whose result is not needed, and stops it if it takes much memory.
pub(crate) fn as_trial(read: impl FnOnce()) {
    struct Small;

    impl Allowance for Small {
        fn allows(&self, bytes: usize) -> bool {
            bytes <= 1 << 20
        }

        fn limit_time(&self, _: Duration) {}
    }

    let _ = within(Arc::new(Small), 0, read);
}

/// Whether this thread may wait for the engine.
pub(crate) fn may_wait() -> bool {
    ENGINE_ACCESS.get() == EngineAccess::Allowed && PHASE.get() != Phase::Stopped
}

/// Runs a read that is stopped at its first miss in the table.
pub fn from_table<T>(read: impl FnOnce() -> T) -> Result<T, Stopped> {
    struct Restore(EngineAccess);

    impl Drop for Restore {
        fn drop(&mut self) {
            ENGINE_ACCESS.set(self.0);
        }
    }

    let _restore = Restore(ENGINE_ACCESS.replace(EngineAccess::Forbidden));
    let result = read();
    if ENGINE_ACCESS.get() == EngineAccess::Refused {
        return Err(Stopped);
    }
    Ok(result)
}

/// Stops the read unless it may call the engine.
pub(crate) fn enter_engine() -> Result<(), Stopped> {
    if ENGINE_ACCESS.get() != EngineAccess::Allowed {
        ENGINE_ACCESS.set(EngineAccess::Refused);
        return Err(Stopped);
    }
    check_running()
}

/// Fails if the read has been stopped for its memory.
pub(crate) fn check_running() -> Result<(), Stopped> {
    (PHASE.get() != Phase::Stopped).then_some(()).ok_or(Stopped)
}

#[inline]
pub(crate) fn is_on() -> bool {
    PHASE.get() != Phase::Off
}

/// Fails unless the read may hold what it has, and `bytes` more.
#[inline]
pub fn reserve(bytes: usize) -> Result<(), Stopped> {
    match PHASE.get() {
        Phase::Off => Ok(()),
        Phase::Running => ask(bytes),
        Phase::Stopped => Err(Stopped),
    }
}

fn ask(bytes: usize) -> Result<(), Stopped> {
    let held = usize::try_from(thread_bytes() - OTHER_BYTES.get()).unwrap_or(0);
    PEAK_BYTES.set(PEAK_BYTES.get().max(held));
    // Vectors grow in steps, and a result is copied into its reply.
    let needed = bytes.saturating_add(held + held / 2);
    if ALLOWANCE.with_borrow(|it| it.as_ref().is_none_or(|it| it.allows(needed))) {
        return Ok(());
    }
    PHASE.set(Phase::Stopped);
    Err(Stopped)
}

pub(crate) fn limit_time(limit: Duration) {
    ALLOWANCE.with_borrow(|it| it.iter().for_each(|it| it.limit_time(limit)));
}

/// The read has passed these bytes to an owner that has its own limit.
pub fn hand_over(bytes: usize) {
    OTHER_BYTES.set(OTHER_BYTES.get().wrapping_add(bytes as i64));
}

/// Runs code whose memory is not the read's, such as that of a cache.
pub fn excluding<T>(run: impl FnOnce() -> T) -> T {
    switch(-1);
    let result = run();
    switch(1);
    result
}

/// Runs the read's own code from within [`excluding`].
pub(crate) fn including<T>(run: impl FnOnce() -> T) -> T {
    switch(1);
    let result = run();
    switch(-1);
    result
}

fn switch(sign: i64) {
    OTHER_BYTES.set(OTHER_BYTES.get().wrapping_add(sign * thread_bytes()));
}
