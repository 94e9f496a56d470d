//! The accepted differences from Redis and from releases, each with its reason.

use super::program::{Ending, Habit, Program};
use super::shape::{Operation, Queue, Wrapper};

/// Whether the reply to an operation may differ from Redis's.
pub(super) fn reply_may_differ(program: &Program, operation: Operation) -> bool {
    use Operation::{
        CappedPush, ExpireQueue, KeyCount, Keys, Push, QueueLength, QueueTtl, ReadCounter, Trim,
        Wait,
    };
    let has_workers = program.workers.count > 0;
    let has_other_senders = program.endings.len() > 1;
    match operation {
        // A stream's ids come from the clock.
        Push | CappedPush(_) if program.shape.queue == Queue::Stream => true,
        // Redis runs without replicas here.
        Wait => true,
        // A worker's pop is a commit of its own, so a pusher may see a job that Redis has handed over.
        Push | Trim(_) | ExpireQueue | QueueLength | QueueTtl | KeyCount if has_workers => true,
        // Only writes keep their order among connections, so a read may see a later sender's.
        QueueLength | QueueTtl | ReadCounter | KeyCount | Keys => has_other_senders,
        _ => false,
    }
}

/// Whether the queue's final TTL may differ from Redis's.
pub(super) fn queue_ttl_may_differ(program: &Program) -> bool {
    // The TTL ends whenever the workers empty the queue.
    program.workers.count > 0
}

/// Whether other jobs than in Redis may be delivered, or be left in the queue.
pub(super) fn jobs_may_differ(program: &Program) -> bool {
    if program.workers.count == 0 || !program.shape.trims_jobs_away() {
        return false;
    }
    // In Redis too, a worker that comes back races with the trims.
    program.workers.habit != Habit::OneJob
        // Consecutive scripts stay together, so one can remove the job of the previous one.
        || program.shape.has_scripts()
        // A pipeline waits for the workers that it wakes, but another open connection does not.
        || program.endings.len() > 1
}

/// Whether each closed connection may take commits of its own.
pub(super) fn closed_connections_may_not_share(program: &Program) -> bool {
    // A pop has to be withdrawn alone.
    program.pops_first
        // A WATCH must see the earlier writes of its connection, so it waits for their commit.
        || program.shape.wrapper == Wrapper::WatchedTransaction && program.rounds > 1
}

/// Whether each round may take a commit of its own, as `docs/internals/batches.md` says of tracked
/// scripts beside a worker that stays blocked.
pub(super) fn rounds_may_not_share(program: &Program) -> bool {
    let shape = &program.shape;
    let stays_blocked = program.workers.count > 0 && !shape.operations().any(Operation::is_push);
    // Apply cannot cut a batch with tracked scripts, so it ends wherever a script may wake the worker.
    stays_blocked && program.uses_tracking && shape.has_scripts() && shape.scripts_name_queue
}

/// Whether kvd may take many more commits than a release.
pub(super) fn commits_may_exceed_release(program: &Program) -> bool {
    // 0.6.0 had no rule that ends a batch for the sake of a worker.
    if rounds_may_not_share(program) {
        return true;
    }
    // 0.6.0 neither withdrew pops nor kept the order of closed connections.
    let earlier = &program.endings[..program.endings.len() - 1];
    closed_connections_may_not_share(program)
        && earlier.iter().any(|ending| *ending != Ending::Waits)
}
