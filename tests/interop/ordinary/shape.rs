//! The operations that a pipeline repeats.

/// A trim to fewer jobs than this may remove some.
const JOBS_MAX: usize = 1000;

/// One round of a pipeline.
#[derive(Debug, Clone)]
pub(super) struct Shape {
    /// The type of the key `q`.
    pub(super) queue: Queue,
    pub(super) wrapper: Wrapper,
    /// The operations inside the wrapper. The first one writes.
    pub(super) wrapped: Vec<Operation>,
    /// The operations behind the wrapper.
    pub(super) plain: Vec<Operation>,
    /// Scripts have the queue in their `KEYS` even if they do not use it, as BullMQ's do.
    pub(super) scripts_name_queue: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    List,
    SortedSet,
    Stream,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wrapper {
    Pipeline,
    Transaction,
    /// Each sender watches a key of its own, and sometimes changes it.
    WatchedTransaction,
    Script,
    ScriptInTransaction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Push,
    /// `XADD` with `MAXLEN`.
    CappedPush(usize),
    /// Keeps this many of the newest jobs.
    Trim(usize),
    ExpireQueue,
    QueueLength,
    QueueTtl,
    Increment,
    /// Counts in a key that only the sender's user may use.
    CountForUser,
    ExpireCounter,
    ReadCounter,
    Lock,
    RenewLock,
    Unlock,
    Publish,
    Wait,
    KeyCount,
    Keys,
}

impl Operation {
    pub(super) fn is_push(self) -> bool {
        matches!(self, Operation::Push | Operation::CappedPush(_))
    }
}

impl Shape {
    pub(super) fn operations(&self) -> impl Iterator<Item = Operation> {
        self.wrapped.iter().chain(&self.plain).copied()
    }

    pub(super) fn has(&self, wanted: Operation) -> bool {
        self.operations().any(|operation| operation == wanted)
    }

    pub(super) fn has_scripts(&self) -> bool {
        matches!(self.wrapper, Wrapper::Script | Wrapper::ScriptInTransaction)
            || self.has(Operation::Unlock)
    }

    pub(super) fn trims_jobs_away(&self) -> bool {
        self.operations().any(|operation| {
            matches!(operation, Operation::CappedPush(keep) | Operation::Trim(keep) if keep < JOBS_MAX)
        })
    }

    /// How often a round may end its batch, by `docs/internals/batches.md`.
    pub(super) fn batch_ends(&self, uses_tracking: bool) -> usize {
        let enders = [Operation::Wait, Operation::KeyCount, Operation::Keys];
        let mut ends = enders.iter().filter(|ender| self.has(**ender)).count();
        ends += usize::from(self.wrapper == Wrapper::WatchedTransaction);
        if self.has_scripts() {
            let has_transaction = !matches!(self.wrapper, Wrapper::Pipeline | Wrapper::Script);
            ends += usize::from(uses_tracking && has_transaction);
            ends += usize::from(self.has(Operation::Publish));
        }
        ends
    }
}
