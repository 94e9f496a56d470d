//! Bounds the commits that a program's senders wait for. Nothing here is timed.

use super::differences::{closed_connections_may_not_share, rounds_may_not_share};
use super::finding::{FaultKind, Finding};
use super::pipeline::Pipeline;
use super::program::{Ending, Login, Program};
use super::run::Commits;

const BATCH_REQUESTS_MAX: usize = 1024;

/// A pipeline may arrive in pieces of this size, each of which is a batch.
const PIECE_BYTES: usize = 32 * 1024;

/// Entries that are neither a sender's nor counted for a worker: a pop that lost the race for the last
/// job and was proposed again, entries in flight when the count began, and ticks. The faults that this
/// looks for cost a commit for each of many writes.
const MARGIN_FACTOR: u64 = 2;
const MARGIN_ENTRIES: u64 = 6;

const RELEASE_FACTOR: u64 = 3;

/// The entries that the senders have caused at least, since a worker's write may have shared one.
pub(super) fn of_senders(commits: Commits) -> u64 {
    commits.entries.saturating_sub(commits.worker_writes)
}

/// Compares the senders' commits with what `docs/internals/batches.md` allows.
pub(super) fn check_bound(
    program: &Program,
    pipelines: &[Pipeline],
    commits: Commits,
) -> Option<Finding> {
    let bound = bound(program, pipelines) as u64;
    let taken = of_senders(commits);
    let closing = program.endings.iter().filter(|end| **end != Ending::Waits);
    let kind = if closing.count() > program.rounds {
        FaultKind::ClosedCommits
    } else {
        FaultKind::PipelineCommits
    };
    (taken > bound * MARGIN_FACTOR + MARGIN_ENTRIES).then(|| {
        kind.found(format!(
            "{taken} commits, where {bound} suffice: {commits:?}"
        ))
    })
}

/// A batch takes two commits for each waiter, and one more. Closed connections share their batches,
/// with the exceptions in `differences`.
fn bound(program: &Program, pipelines: &[Pipeline]) -> usize {
    let per_batch = 2 * program.workers.count + 1;
    let ends = usize::from(program.login == Login::InPipeline)
        + usize::from(program.uses_tracking)
        + usize::from(program.pops_first)
        + program.rounds * program.shape.batch_ends(program.uses_tracking);
    let mut total = 0;
    let mut closed = Vec::new();
    for (pipeline, ending) in pipelines.iter().zip(&program.endings) {
        if *ending == Ending::Waits || closed_connections_may_not_share(program) {
            total += (batches_by_size(&[pipeline]) + ends) * per_batch;
            total += program.rounds * usize::from(rounds_may_not_share(program));
        } else {
            closed.push(pipeline);
        }
    }
    if !closed.is_empty() {
        // The last connection may run for a while before it closes.
        total += batches_by_size(&closed) * per_batch + ends;
    }
    total
}

fn batches_by_size(pipelines: &[&Pipeline]) -> usize {
    let requests: usize = pipelines.iter().map(|one| one.requests.len()).sum();
    let bytes: usize = pipelines.iter().map(|one| one.bytes().len()).sum();
    1 + requests / BATCH_REQUESTS_MAX + bytes / PIECE_BYTES
}

/// Whether the senders took over three times a release's commits, and two more for each waiter. All
/// of the release's entries count, so a doubt about the workers' share never fails a program.
pub(super) fn exceeds_release(program: &Program, commits: Commits, release: Commits) -> bool {
    let waiters = program.workers.count as u64;
    of_senders(commits) > RELEASE_FACTOR * release.entries.max(1) + 2 * waiters
}
