//! Builds the leader's next entry, hands it to Raft, and answers its batches.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kvd_core::planted;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::vote::leader_id_std::CommittedLeaderId;
use tokio::time::Instant;

use super::callers::Callers;
use super::deadlines::InFlight;
use super::flight::{FlightShare, FlightSlot};
use super::job::{Eligible, Job, refuse, reject};
use super::pipeline::Predecessors;
use super::queue::JobQueue;
use super::scripts::ScriptStage;
use super::withdrawal::ForwardedAttempts;
use crate::access::Access;
use crate::node::core::Core;
use crate::node::disk::SpaceVerdict;
use crate::node::peer::publish::Publisher;
use crate::node::setup::NodeMetrics;
use crate::node::time::Timekeeper;
use crate::outcome;
use crate::raft::apply::entries::batch::resets_time;
use crate::raft::apply::entries::outcome::EntryOutcome;
use crate::raft::entry::{EntryHeader, Group, Stamp};
use crate::raft::large::{extra_commit_time, on_worker_if_large};
use crate::raft::{Proposal, ReplySlot, TypeConfig, entry};

pub(super) struct Appender {
    pub(super) core: Arc<Core>,
    pub(super) time: Arc<Timekeeper>,
    pub(super) publisher: Arc<Publisher>,
    pub(super) metrics: Arc<NodeMetrics>,
    pub(super) access: Arc<Access>,
    pub(super) queue: Arc<JobQueue>,
    pub(super) scripts: Arc<ScriptStage>,
    pub(super) attempts: Arc<ForwardedAttempts>,
    pub(super) callers: Arc<Callers>,
    pub(super) in_flight: Arc<InFlight>,
}

/// A permit to append one entry.
pub(super) struct AppendPermit {
    pub(super) share: FlightShare,
    pub(super) eligible: Eligible,
    /// Held until the entry is applied.
    pub(super) entry: FlightSlot,
    /// `None` while the previous entry is not committed. Scripts may run then, but nothing is appended.
    pub(super) uncommitted: Option<FlightSlot>,
    /// The entries that its scripts run on, unless the whole log is applied.
    pub(super) predecessors: Option<Predecessors>,
}

impl Appender {
    /// Turns queued batches into an entry. `None` if nothing was appended.
    pub(super) async fn append(
        self: &Arc<Self>,
        term: u64,
        mut permit: AppendPermit,
    ) -> Option<()> {
        let (jobs, scripted) = self.scripts.take_jobs(term, &mut permit).await;
        let is_early = permit.uncommitted.is_none();
        if is_early && !scripted {
            self.queue.push_back_to_front(jobs);
            return None;
        }
        let (stale, jobs): (Vec<_>, Vec<_>) = jobs
            .into_iter()
            .partition(|job| job.term.is_some_and(|expected| expected != term));
        refuse(stale);
        let resets = jobs.iter().any(|job| resets_time(&job.group));
        let time_ms = if resets {
            self.time.restart_time(term).await
        } else {
            self.time.leader_time(term).await
        };
        let Some(time_ms) = time_ms else {
            self.queue.try_again(jobs);
            return None;
        };
        // The leader has its time only after it has applied all earlier terms, so its users are current.
        let users = self.access.directory().users;
        let (jobs, outdated): (Vec<_>, Vec<_>) = jobs
            .into_iter()
            .partition(|job| job.grants().all(|grant| users.has_grant(grant)));
        reject(outdated, &outcome::user_changed());
        let mut jobs = self.with_space(jobs);
        if jobs.is_empty() {
            return None;
        }
        let mut groups: Vec<Group> = jobs.iter().map(|job| job.group.clone()).collect();
        let raises = jobs.iter().filter_map(|job| job.raises);
        let stamp = Stamp {
            level: raises.fold(self.core.feature_level(), u16::max),
            time_ms,
            seed: self.core.env.random.next(),
            limits: self.core.settings.limits.keyspace(),
        };
        let header = EntryHeader {
            stamp,
            command_limit: self.core.admission.command_limit().at_level(stamp.level),
        };
        let mut messages = Vec::new();
        let mut rehearsal_times = None;
        let mut result = None;
        if scripted {
            let (prepared, took) = self
                .scripts
                .prepare(term, header, &mut jobs, groups, &mut permit)
                .await?;
            groups = prepared.groups;
            messages = prepared.messages;
            rehearsal_times = Some(prepared.times);
            if !(is_early && planted!("stale_scripts")) {
                groups.push(prepared.guard);
            }
            result = prepared
                .computed
                .map(|computed| (computed, prepared.index, took));
        }
        for steps in groups.iter_mut().filter_map(|group| group.steps.as_mut()) {
            steps.remove_users();
        }
        let size = groups.iter().map(Group::bytes).sum();
        let encode = move || entry::encode_with_header(header, &groups);
        let bytes = on_worker_if_large(&*self.core.env.workers, size, encode).await;
        if !self.attempts.end_withdrawals(&jobs) {
            // The next entry leaves the withdrawn pop out. Scripts may have seen its effect.
            self.queue.push_back_to_front(jobs);
            return None;
        }
        let commands: usize = jobs.iter().map(|job| job.group.len()).sum();
        self.metrics.entry(commands as u64);
        let now = Instant::now();
        if permit.eligible == Eligible::All {
            self.core.machine.flusher().spend_delay(1, now);
        }
        let phases = self.core.log.phases();
        if let Some(oldest) = jobs.iter().map(|job| job.ticket.arrived).min() {
            phases.queue.note(now.saturating_duration_since(oldest));
        }
        let proposal = Proposal {
            bytes,
            since: Some(now),
        };
        let tip = result.map(|(computed, index, took)| {
            self.core
                .machine
                .precomputed()
                .add(proposal.bytes.clone(), computed);
            let per_command = took / commands.max(1) as u32;
            self.scripts.pipeline().advance(term, index, per_command)
        });
        let this = self.clone();
        let entry = permit.entry;
        let uncommitted = permit.uncommitted.expect("scripts wait for it");
        if uncommitted.overlaps {
            self.metrics
                .overlapped_entries
                .fetch_add(1, Ordering::Relaxed);
        }
        let long = self.queue.begin_entry(&jobs);
        let unanswered = self
            .callers
            .begin_entry(jobs.len(), commands, self.queue.len());
        let uncommitted = Arc::new(uncommitted);
        let (_, earlier_bytes) = self.core.board.uncommitted().unwrap_or_default();
        let deadline =
            now + self.core.settings.write_timeout + extra_commit_time(earlier_bytes + size);
        let appended = self.in_flight.add(jobs, &uncommitted, deadline);
        let held = (
            self.core.board.begin_commit(proposal.bytes.len()),
            uncommitted,
        );
        let slot = ReplySlot::new(held, move |result: ClientWriteResult<TypeConfig>| {
            drop((entry, unanswered));
            let jobs = appended.take();
            if resets && result.is_err() {
                this.time.forget();
            }
            match result.map(|done| (done.log_id.index, EntryOutcome::decode(done.data))) {
                Ok((_, EntryOutcome::Void)) => this.queue.push_back_to_front(jobs),
                Ok((index, EntryOutcome::Applied(batches))) => {
                    this.publisher.publish_all(messages);
                    let times = rehearsal_times
                        .unwrap_or_else(|| this.core.machine.take_command_times(index));
                    this.queue.settle_entry(index, jobs, batches, times, long);
                }
                Err(ClientWriteError::ForwardToLeader(_)) => this.queue.try_again(jobs),
                Err(_) if planted!("sent_again") => this.queue.try_again(jobs),
                // Dropping the jobs reports an unknown outcome.
                Err(_) => drop(jobs),
            }
        });
        let slot = match tip {
            Some(tip) => slot.notifying_commit(move |log_id| tip.committed_as(log_id)),
            None => {
                self.scripts.pipeline().reset();
                slot
            }
        };
        // An error means that Raft has stopped. The reply slot is then either dropped or called.
        drop(
            self.core
                .raft
                .write(proposal)
                .with_leader(CommittedLeaderId::new(term))
                .responder(slot)
                .await,
        );
        Some(())
    }

    /// Returns the batches that the disk has room for. The others go back to the queue if the upkeep
    /// will make room, and are refused if they need more.
    fn with_space(&self, jobs: Vec<Job>) -> Vec<Job> {
        let mut admitted = Vec::with_capacity(jobs.len());
        let mut later = Vec::new();
        let mut refused = Vec::new();
        for mut job in jobs {
            let bytes = job.group.bytes();
            match self.core.disk.admit(bytes) {
                SpaceVerdict::Fits => admitted.push(job),
                SpaceVerdict::Later if !Eligible::BookkeepingAndDeletions.includes(&job) => {
                    job.room_wait = Some(self.core.disk.await_room(bytes));
                    later.push(job);
                }
                SpaceVerdict::Never if job.grows() => {
                    self.core.disk.log_refusal(bytes);
                    refused.push(job);
                }
                SpaceVerdict::Later | SpaceVerdict::Never => admitted.push(job),
            }
        }
        self.queue.push_back_to_front(later);
        reject(refused, &outcome::disk_full());
        admitted
    }
}
