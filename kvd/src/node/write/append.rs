//! Builds the leader's next entry, hands it to Raft, and answers its batches.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::planted;
use kvd_core::pubsub::Message;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::vote::leader_id_std::CommittedLeaderId;
use tokio::time::Instant;

use super::callers::Callers;
use super::deadlines::InFlight;
use super::flight::{FlightShare, FlightSlot};
use super::heavy::LongEntry;
use super::job::{Eligible, Job, refuse, reject};
use super::pipeline::{Predecessors, Tip};
use super::queue::JobQueue;
use super::scripts::ScriptStage;
use super::unchanged::UnchangedEntries;
use super::withdrawal::ForwardedAttempts;
use crate::access::Access;
use crate::metrics::command_times::CommandTimes;
use crate::node::core::Core;
use crate::node::disk::SpaceVerdict;
use crate::node::peer::publish::Publisher;
use crate::node::setup::NodeMetrics;
use crate::node::time::Timekeeper;
use crate::outcome;
use crate::raft::apply::entries::batch::resets_time;
use crate::raft::apply::entries::executor::UnchangedEntry;
use crate::raft::apply::entries::outcome::EntryOutcome;
use crate::raft::apply::scripts::precomputed::Computed;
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
    pub(super) unchanged: Arc<UnchangedEntries>,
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

/// An entry whose batches are encoded.
struct BuiltEntry {
    proposal: Bytes,
    /// The size of its batches.
    batch_bytes: usize,
    /// `None` without scripts.
    scripts: Option<Box<ScriptResults>>,
}

/// What the scripts of an entry have left besides its batches.
struct ScriptResults {
    /// The index at which the entry takes effect.
    index: u64,
    messages: Vec<Message>,
    times: Vec<CommandTimes>,
    computed: Option<Computed>,
    took: Duration,
}

/// What the queued batches have become.
enum Built {
    Entry(BuiltEntry),
    Unchanged(UnchangedEntry),
}

impl Appender {
    /// Turns queued batches into an entry, or answers them as reads. `None` if neither has happened.
    pub(super) async fn append(
        self: &Arc<Self>,
        term: u64,
        mut permit: AppendPermit,
    ) -> Option<()> {
        let (jobs, scripted) = self.scripts.take_jobs(term, &mut permit).await;
        if permit.uncommitted.is_none() && !scripted {
            self.queue.push_back_to_front(jobs);
            return None;
        }
        let (header, mut jobs) = self.admit(term, jobs).await?;
        let built = if scripted {
            Box::pin(self.build_with_scripts(term, header, &mut jobs, &mut permit)).await?
        } else {
            self.build(header, &jobs, &permit).await
        };
        match built {
            Built::Unchanged(entry) => self.unchanged.answer(term, jobs, entry, permit),
            Built::Entry(entry) if self.attempts.end_withdrawals(&jobs) => {
                self.propose(term, jobs, entry, permit).await;
            }
            Built::Entry(_) => {
                // The next entry leaves the withdrawn pop out. Scripts may have seen its effect.
                self.queue.push_back_to_front(jobs);
                return None;
            }
        }
        Some(())
    }

    /// Returns the header of the entry, and the batches that may be in it. `None` if there are none.
    async fn admit(&self, term: u64, mut jobs: Vec<Job>) -> Option<(EntryHeader, Vec<Job>)> {
        let is_stale = |job: &mut Job| job.term.is_some_and(|expected| expected != term);
        refuse(jobs.extract_if(.., is_stale).collect());
        let time_ms = if resets(&jobs) {
            Box::pin(self.time.restart_time(term)).await
        } else {
            self.time.leader_time(term).await
        };
        let Some(time_ms) = time_ms else {
            self.queue.try_again(jobs);
            return None;
        };
        // The leader has its time only after it has applied all earlier terms, so its users are current.
        let users = self.access.directory().users;
        let is_outdated = |job: &mut Job| !job.grants().all(|grant| users.has_grant(grant));
        reject(
            jobs.extract_if(.., is_outdated).collect(),
            &outcome::user_changed(),
        );
        let jobs = self.with_space(jobs);
        if jobs.is_empty() {
            return None;
        }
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
        Some((header, jobs))
    }

    async fn build(&self, header: EntryHeader, jobs: &[Job], permit: &AppendPermit) -> Built {
        let entry = self.encode(header, groups_of(jobs)).await;
        match self.unchanged.rehearse(jobs, &entry.proposal, permit).await {
            Some(unchanged) => Built::Unchanged(unchanged),
            None => Built::Entry(entry),
        }
    }

    /// Runs the scripts, and leaves in `jobs` the batches that are in the result.
    async fn build_with_scripts(
        &self,
        term: u64,
        header: EntryHeader,
        jobs: &mut Vec<Job>,
        permit: &mut AppendPermit,
    ) -> Option<Built> {
        let is_early = permit.uncommitted.is_none();
        let groups = groups_of(jobs);
        let (mut prepared, took) = self
            .scripts
            .prepare(term, header, jobs, groups, permit)
            .await?;
        let base_index = prepared.index - 1;
        if !prepared.has_effect && self.unchanged.answerable_at(jobs, permit) == Some(base_index) {
            let computed = prepared.computed.expect("the result is known");
            let mut unchanged = UnchangedEntry::new(base_index, computed.outcome);
            unchanged.times = prepared.times;
            return Some(Built::Unchanged(unchanged));
        }
        if !(is_early && planted!("stale_scripts")) {
            prepared.groups.push(prepared.guard);
        }
        let mut entry = self.encode(header, prepared.groups).await;
        entry.scripts = Some(Box::new(ScriptResults {
            index: prepared.index,
            messages: prepared.messages,
            times: prepared.times,
            computed: prepared.computed,
            took,
        }));
        Some(Built::Entry(entry))
    }

    async fn encode(&self, header: EntryHeader, mut groups: Vec<Group>) -> BuiltEntry {
        for steps in groups.iter_mut().filter_map(|group| group.steps.as_mut()) {
            steps.remove_users();
        }
        let batch_bytes = groups.iter().map(Group::bytes).sum();
        let encode = move || entry::encode_with_header(header, &groups);
        BuiltEntry {
            proposal: on_worker_if_large(&*self.core.env.workers, batch_bytes, encode).await,
            batch_bytes,
            scripts: None,
        }
    }

    /// Hands an entry to Raft, with the callback that answers its batches.
    async fn propose(
        self: &Arc<Self>,
        term: u64,
        jobs: Vec<Job>,
        mut entry: BuiltEntry,
        permit: AppendPermit,
    ) {
        let commands: usize = jobs.iter().map(|job| job.group.len()).sum();
        let now = Instant::now();
        self.record(&jobs, commands, &permit, now);
        let tip = self.keep_script_results(term, &mut entry, commands);
        let long = self.queue.begin_entry(&jobs);
        let unanswered = self
            .callers
            .begin_entry(jobs.len(), commands, self.queue.len());
        let resets = resets(&jobs);
        let unapplied = permit.entry;
        let uncommitted = Arc::new(permit.uncommitted.expect("scripts wait for it"));
        let (_, earlier_bytes) = self.core.board.uncommitted().unwrap_or_default();
        let extra_time = extra_commit_time(earlier_bytes + entry.batch_bytes);
        let deadline = now + self.core.settings.write_timeout + extra_time;
        let appended = self.in_flight.add(jobs, &uncommitted, deadline);
        let held = (
            self.core.board.begin_commit(entry.proposal.len()),
            uncommitted,
        );
        let scripts = entry.scripts.map(|run| (run.messages, run.times));
        let this = self.clone();
        let mut slot = ReplySlot::new(held, move |result: ClientWriteResult<TypeConfig>| {
            drop((unapplied, unanswered));
            if resets && result.is_err() {
                this.time.forget();
            }
            this.settle(result, appended.take(), scripts, long);
        });
        if let Some(tip) = tip {
            slot = slot.notifying_commit(move |log_id| tip.committed_as(log_id));
        }
        let proposal = Proposal {
            bytes: entry.proposal,
            since: Some(now),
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
    }

    /// Counts an entry for the metrics and the throttle.
    fn record(&self, jobs: &[Job], commands: usize, permit: &AppendPermit, now: Instant) {
        self.metrics.entry(commands as u64);
        if permit
            .uncommitted
            .as_ref()
            .is_some_and(|slot| slot.overlaps)
        {
            self.metrics
                .overlapped_entries
                .fetch_add(1, Ordering::Relaxed);
        }
        self.core.machine.set_has_changed_nothing(false);
        if permit.eligible == Eligible::All {
            self.core.machine.flusher().spend_delay(1, now);
        }
        if let Some(oldest) = jobs.iter().map(|job| job.ticket.arrived).min() {
            let phases = self.core.log.phases();
            phases.queue.note(now.saturating_duration_since(oldest));
        }
    }

    /// Gives apply and the next scripts the result of an entry, if its scripts have computed that.
    fn keep_script_results(
        &self,
        term: u64,
        entry: &mut BuiltEntry,
        commands: usize,
    ) -> Option<Arc<Tip>> {
        let pipeline = self.scripts.pipeline();
        if let Some(scripts) = &mut entry.scripts
            && let Some(computed) = scripts.computed.take()
        {
            let precomputed = self.core.machine.precomputed();
            precomputed.add(entry.proposal.clone(), computed);
            let per_command = scripts.took / commands.max(1) as u32;
            return Some(pipeline.advance(term, scripts.index, per_command));
        }
        pipeline.reset();
        None
    }

    /// Answers or requeues the batches of an entry. `scripts` has their messages and times.
    fn settle(
        &self,
        result: ClientWriteResult<TypeConfig>,
        jobs: Vec<Job>,
        scripts: Option<(Vec<Message>, Vec<CommandTimes>)>,
        long: Option<LongEntry>,
    ) {
        match result.map(|done| (done.log_id.index, EntryOutcome::decode(done.data))) {
            Ok((_, EntryOutcome::Void)) => self.queue.push_back_to_front(jobs),
            Ok((index, EntryOutcome::Applied(batches))) => {
                let times = match scripts {
                    Some((messages, times)) => {
                        self.publisher.publish_all(messages);
                        times
                    }
                    None => self.core.machine.take_command_times(index),
                };
                self.queue.settle_entry(index, jobs, batches, times, long);
            }
            Err(ClientWriteError::ForwardToLeader(_)) => self.queue.try_again(jobs),
            Err(_) if planted!("sent_again") => self.queue.try_again(jobs),
            // Dropping the jobs reports an unknown outcome.
            Err(_) => drop(jobs),
        }
    }

    /// Returns the batches that the disk has room for. The others go back to the queue if the upkeep
    /// will make room, and are refused if they need more.
    fn with_space(&self, mut jobs: Vec<Job>) -> Vec<Job> {
        let bytes = jobs.iter().map(|job| job.group.bytes()).sum();
        if jobs.is_empty() || self.core.disk.admit(bytes) == SpaceVerdict::Fits {
            for job in &mut jobs {
                job.admitted_bytes = job.group.bytes();
            }
            return jobs;
        }
        let mut admitted = Vec::with_capacity(jobs.len());
        let mut later = Vec::new();
        let mut refused = Vec::new();
        for mut job in jobs {
            let bytes = job.group.bytes();
            match self.core.disk.admit(bytes) {
                SpaceVerdict::Fits => {
                    job.admitted_bytes = bytes;
                    admitted.push(job);
                }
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

fn resets(jobs: &[Job]) -> bool {
    jobs.iter().any(|job| resets_time(&job.group))
}

fn groups_of(jobs: &[Job]) -> Vec<Group> {
    jobs.iter().map(|job| job.group.clone()).collect()
}
