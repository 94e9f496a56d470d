//! The blocking jobs of the apply worker and of the snapshot worker.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::crash_point;
use kvd_core::lock::Locked as _;
use kvd_core::storage::{ReadView, Store};
use openraft::EntryPayload;
use openraft::storage::EntryResponder;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::checkpoints::flusher::Flusher;
use super::entries::digests::Digests;
use super::entries::executor::{Executor, Stop, UnchangedEntry};
use super::position::Position;
use super::progress::{Observer, WorkerState};
use super::scripts::prepared::ScriptGuard;
use crate::exit_code;
use crate::raft::log::LogStore;
use crate::raft::snapshot::spool::{SnapshotMeta, Spool};
use crate::raft::snapshot::{SnapshotDir, meta_of};
use crate::raft::types::TypeConfig;

pub(super) enum ApplyJob {
    Apply {
        batch: Vec<EntryResponder<TypeConfig>>,
        since: Instant,
        /// Gets the entries that are left.
        done: oneshot::Sender<io::Result<Vec<EntryResponder<TypeConfig>>>>,
    },
    /// See [`Executor::rehearse`].
    Rehearse {
        proposal: Bytes,
        unchanged: oneshot::Sender<UnchangedEntry>,
    },
    /// The contents were replaced.
    Reload {
        done: oneshot::Sender<io::Result<()>>,
    },
    Close {
        done: oneshot::Sender<()>,
    },
}

pub(super) enum SnapshotJob {
    Send {
        done: oneshot::Sender<io::Result<(SnapshotMeta, Spool)>>,
    },
    Keep {
        done: oneshot::Sender<io::Result<Position>>,
    },
    Digest {
        position: Position,
        view: Box<ReadView>,
    },
}

/// Runs one job. Returns `false` to stop the worker.
pub(super) fn run(
    job: ApplyJob,
    executor: &mut Executor,
    shared: &WorkerState,
    log: &LogStore,
    flusher: &Flusher,
    observer: &dyn Observer,
) -> bool {
    match job {
        ApplyJob::Apply { batch, since, done } => match apply(batch, executor, shared, observer) {
            Ok(rest) => {
                log.phases().apply.note(since.elapsed());
                drop(done.send(Ok(rest)));
                // Notify the flusher only after the replies have been sent.
                flusher.applied(executor.take_replay_work());
                executor.store().tidy();
                true
            }
            Err(stop) => fail(observer, stop.to_string(), done),
        },
        ApplyJob::Rehearse {
            proposal,
            unchanged,
        } => {
            let rehearse = || (executor.rehearse(proposal, unchanged), Duration::ZERO);
            let rehearsed = shared.command_timing.measure(rehearse);
            *shared.running.locked() = None;
            if let Err(stop) = &rehearsed {
                observer.stopped(exit_code::IO, &stop.to_string());
            }
            rehearsed.is_ok()
        }
        ApplyJob::Reload { done } => match executor.reload() {
            Ok(()) => {
                let position = executor.position();
                let installed = Some(position.index());
                shared.installations.fetch_add(1, Ordering::Relaxed);
                shared.publish(executor, installed);
                crash_point!("install_after");
                drop(done.send(Ok(())));
                true
            }
            Err(error) => fail(observer, format!("snapshot installation: {error}"), done),
        },
        ApplyJob::Close { done } => {
            let _ = done.send(());
            false
        }
    }
}

fn fail<T>(observer: &dyn Observer, error: String, done: oneshot::Sender<io::Result<T>>) -> bool {
    observer.stopped(exit_code::IO, &error);
    // The Raft task that waited for the result may be gone.
    drop(done.send(Err(io::Error::other(error))));
    false
}

/// Applies the first entries, and returns the others.
fn apply(
    mut batch: Vec<EntryResponder<TypeConfig>>,
    executor: &mut Executor,
    shared: &WorkerState,
    observer: &dyn Observer,
) -> Result<Vec<EntryResponder<TypeConfig>>, Stop> {
    crash_point!("apply_before");
    let entries = batch.iter().map(|(entry, _)| entry);
    let has_scripts = entries.clone().any(|entry| match &entry.payload {
        EntryPayload::Normal(proposal) => ScriptGuard::ends(&proposal.bytes),
        _ => false,
    });
    let timing = if has_scripts {
        &shared.script_timing
    } else {
        &shared.command_timing
    };
    let outcomes = timing.measure(|| (executor.apply_some(entries), executor.take_rehearsed()))?;
    *shared.running.locked() = None;
    let expired: usize = outcomes.iter().map(|outcome| outcome.expired).sum();
    shared.expired.fetch_add(expired as u64, Ordering::Relaxed);
    if let evicted @ 1.. = executor.take_evicted()
        && batch[0].0.log_id.index > shared.last_index_at_start
    {
        observer.evicted(evicted);
    }
    for ((entry, responder), outcome) in batch.iter().zip(&outcomes) {
        for (origin, lookups) in &outcome.lookups {
            // Only a forwarded batch names its origin, and only the proposing node has a responder.
            if *origin != 0 {
                observer.looked_up(Some(*origin), *lookups);
            } else if responder.is_some() {
                observer.looked_up(None, *lookups);
            }
        }
        let results = outcome.applied.groups.iter().zip(&outcome.times);
        for ((origin, sequence), (replies, times)) in outcome.origins.iter().zip(results) {
            if *origin != 0 {
                observer.applied_in(*origin, *sequence, entry.log_id.index, replies, times);
            }
        }
    }
    // Publish the changes before acknowledging them.
    shared.publish(executor, None);
    crash_point!("apply_visible");
    for ((entry, responder), outcome) in batch.drain(..outcomes.len()).zip(outcomes) {
        if let Some(responder) = responder {
            *shared.answered_times.locked() = (entry.log_id.index, outcome.times);
            responder.send(outcome.applied);
        }
    }
    crash_point!("apply_after");
    Ok(batch)
}

pub(super) fn spool(job: SnapshotJob, store: &Store, dir: &SnapshotDir, digests: &Digests) {
    match job {
        SnapshotJob::Send { done } => {
            let spooled = store
                .read_at_length()
                .map_err(io::Error::other)
                .and_then(|view| dir.spool_out(view))
                .map(|(position, spool)| (meta_of(&position), spool));
            drop(done.send(spooled));
        }
        SnapshotJob::Keep { done } => {
            let kept = store
                .read()
                .map_err(io::Error::other)
                .and_then(|view| dir.spool_out(view))
                .and_then(|(position, spool)| dir.keep(&position, spool).map(|()| position));
            drop(done.send(kept));
        }
        SnapshotJob::Digest { position, view } => digests.compute(&position, &view),
    }
}
