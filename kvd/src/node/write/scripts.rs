//! The proposer's part in scripts: it runs them before the append, on the state that the entry follows.
//!
//! A job keeps its original batch. Results are used for one append only, and a job that is proposed
//! again runs its scripts again.
//!
//! A slow script must not delay the other batches of its entry or of its forwarded request. Those
//! after it return to the queue. If others depend on its end, it is cancelled and starts again alone.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use kvd_core::lock::Locked as _;
use kvd_core::planted;
use kvd_core::resp::Reply;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::append::AppendPermit;
use super::flight::{Flight, FlightShare};
use super::job::{Job, Outcome, refuse, reject};
use super::pipeline::Pipeline;
use super::queue::JobQueue;
use super::runner::ScriptRunner;
use crate::env::Watched as _;
use crate::node::core::{Core, Leadership};
use crate::raft::apply::entries::batch::resets_time;
use crate::raft::apply::entries::executor::Stop;
use crate::raft::apply::scripts::rehearsal::{PreparedEntry, RehearsalControl};
use crate::raft::entry::{EntryHeader, Group};

/// A batch that still runs this long after its entry began is slow.
const SLOW_AFTER: Duration = Duration::from_millis(250);

/// Runs the scripts of one entry at a time.
#[derive(new)]
pub(super) struct ScriptStage {
    #[new(value = "Pipeline::new(core.clone())")]
    pipeline: Pipeline,
    core: Arc<Core>,
    runner: ScriptRunner,
    queue: Arc<JobQueue>,
    flight: Arc<Flight>,
    #[new(default)]
    clock: ScriptClock,
    #[new(default)]
    parked: Parked,
}

/// When the scripts of the next entry began, while they run.
#[derive(Default)]
struct ScriptClock(watch::Sender<Option<Instant>>);

impl ScriptClock {
    fn elapsed(&self) -> Option<Duration> {
        self.0.current().map(|began| began.elapsed())
    }
}

/// Keeps the clock running, and stops the worker when it is dropped.
struct Run<'a> {
    clock: &'a ScriptClock,
    control: Arc<RehearsalControl>,
}

impl<'a> Run<'a> {
    fn start(clock: &'a ScriptClock) -> Self {
        clock.0.send_replace(Some(Instant::now()));
        Run {
            clock,
            control: Arc::default(),
        }
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        self.control.cancel();
        self.clock.0.send_replace(None);
    }
}

/// Batches whose scripts run while an earlier entry is not committed. The sync of that entry may
/// block the proposer's thread, so they wait where their deadlines are enforced.
#[derive(Default)]
struct Parked(Mutex<Option<Vec<Job>>>);

impl Parked {
    /// Parks `jobs` until `wait` ends, and returns whether they are back. If one is overdue
    /// meanwhile, all are refused.
    async fn during(&self, jobs: &mut Vec<Job>, wait: impl Future<Output = ()>) -> bool {
        *self.0.locked() = Some(std::mem::take(jobs));
        wait.await;
        *jobs = self.0.locked().take().unwrap_or_default();
        !jobs.is_empty()
    }

    fn expire(&self, is_overdue: impl Fn(&Job) -> bool) {
        if let Some(jobs) = &mut *self.0.locked()
            && jobs.iter().any(is_overdue)
        {
            refuse(std::mem::take(jobs));
        }
    }

    /// The wait ends before a script counts as slow, so a longer one is a stalled sync.
    fn is_waiting(&self) -> bool {
        self.0.locked().is_some()
    }
}

fn any(jobs: &[Job]) -> bool {
    jobs.iter().any(|job| job.has_scripts)
}

impl ScriptStage {
    pub(super) fn pipeline(&self) -> &Pipeline {
        &self.pipeline
    }

    /// How long the scripts of the next entry have been holding it up.
    pub(super) fn running_time(&self) -> Option<Duration> {
        self.clock.elapsed().filter(|_| !self.parked.is_waiting())
    }

    /// The BUSY error, if scripts that have run for `time` cause it.
    pub(super) fn busy_after(&self, time: Duration) -> Option<Reply> {
        self.runner.scripts().running.busy_after(time)
    }

    /// Refuses the batches that wait for the previous entry's commit, if one of them is overdue.
    pub(super) fn expire_parked(&self, is_overdue: impl Fn(&Job) -> bool) {
        self.parked.expire(is_overdue);
    }

    /// Takes the jobs of the next entry, and tells whether they have scripts. Those need the state after
    /// the whole log. Unless `permit` has or can get the predecessors for that, it first waits until the
    /// log is applied, and takes nothing if `term` ends meanwhile.
    pub(super) async fn take_jobs(&self, term: u64, permit: &mut AppendPermit) -> (Vec<Job>, bool) {
        let mut jobs = self.queue.take_for_entry(permit.eligible);
        // They have arrived after the permit was chosen.
        let exceeds_permit = |job: &Job| permit.share < FlightShare::in_entry(job);
        if permit.share < FlightShare::Usual && jobs.iter().any(exceeds_permit) {
            self.queue.push_back_to_front(jobs);
            return (Vec::new(), false);
        }
        if !any(&jobs) {
            return (jobs, false);
        }
        if permit.predecessors.is_none() {
            permit.predecessors = self.pipeline.committed_predecessors(term);
        }
        if permit.predecessors.is_none() {
            self.queue.push_back_to_front(jobs);
            let (mut progress, mut leadership) =
                (self.core.machine.progress(), self.core.leadership_changes());
            let last = self.core.log.stats().last_index;
            tokio::select! {
                biased;
                _ = leadership.wait_for(|now| *now != Leadership::Mine { term }) => return (Vec::new(), false),
                _ = progress.wait_for(|progress| progress.index >= last) => {}
            }
            jobs = self.queue.take_for_entry(permit.eligible);
        }
        // A reset acts at the start of its entry, so it must not be among batches that may be deferred.
        if let Some(reset) = jobs.iter().position(|job| resets_time(&job.group)) {
            self.queue.push_back_to_front(jobs.split_off(reset.max(1)));
        }
        let scripted = any(&jobs);
        (jobs, scripted)
    }

    /// Waits for the scripts that are running now, and returns how long that took.
    pub(super) async fn wait_for_running(&self) -> Duration {
        let (began, mut clock) = (Instant::now(), self.clock.0.subscribe());
        let running = clock.current();
        drop(clock.wait_for(|now| now.is_none() || *now != running).await);
        began.elapsed()
    }

    /// Runs the scripts. Leaves in `jobs` those that are in the entry, and requeues or
    /// answers the others. Also returns how long the scripts took. After that, `permit` is complete.
    pub(super) async fn prepare(
        &self,
        term: u64,
        header: EntryHeader,
        jobs: &mut Vec<Job>,
        groups: Vec<Group>,
        permit: &mut AppendPermit,
    ) -> Option<(PreparedEntry, Duration)> {
        let (run, kills) = (
            Run::start(&self.clock),
            self.runner.scripts().running.kills(),
        );
        let slow_at = Instant::now() + SLOW_AFTER;
        let overlays = permit
            .predecessors
            .as_mut()
            .map(|predecessors| std::mem::take(&mut predecessors.overlays));
        let work = self.runner.rehearse(
            header,
            groups,
            overlays.unwrap_or_default(),
            run.control.clone(),
        );
        let mut work = std::pin::pin!(work);
        let mut result = if permit.uncommitted.is_some() {
            timeout_at(slow_at, &mut work).await
        } else {
            let mut result = None;
            let both = async {
                result = Some(timeout_at(slow_at, &mut work).await);
                let committed = self.flight.take_after_commits();
                permit.uncommitted = timeout_at(slow_at, committed).await.ok();
            };
            let is_wanted = self.parked.during(jobs, both).await;
            let obstacle = match (&permit.predecessors, &permit.uncommitted) {
                (_, Some(_)) if is_wanted && planted!("stale_scripts") => None,
                (Some(predecessors), Some(_)) if is_wanted => self.pipeline.obstacle(predecessors),
                _ => Some("the previous entry is not committed"),
            };
            if let Some(reason) = obstacle {
                tracing::debug!(reason, "discarded the results of scripts");
                self.queue.push_back_to_front(std::mem::take(jobs));
                return None;
            }
            result?
        };
        if result.is_err() {
            self.queue
                .push_back_to_front(jobs.split_off(run.control.close()));
            // A script that was killed must not start again.
            if (jobs.len() > 1 || jobs[0].shares_response)
                && self.runner.scripts().running.kills() == kills
            {
                run.control.cancel();
            }
            let mut leadership = self.core.leadership_changes();
            let deposed = async {
                drop(
                    leadership
                        .wait_for(|now| *now != Leadership::Mine { term })
                        .await,
                )
            };
            let finished = tokio::select! {
                biased;
                () = deposed => None,
                result = timeout(self.core.script_wait_max(), work) => Some(result),
            };
            for job in jobs.iter_mut() {
                job.hold_until = Instant::now() + self.core.settings.hold;
            }
            let Some(finished) = finished else {
                self.queue.try_again(std::mem::take(jobs));
                return None;
            };
            result = finished;
        }
        let error = match result {
            Ok(Some((Ok(prepared), took))) if run.control.is_cancelled() => {
                let (alone, rest): (Vec<_>, Vec<_>) = jobs
                    .drain(prepared.groups.len()..)
                    .partition(|job| job.shares_response);
                for job in alone {
                    job.finish(Outcome::SendAlone);
                }
                self.queue.push_back_to_front(rest);
                return (!jobs.is_empty()).then_some((prepared, took));
            }
            Ok(Some((Ok(prepared), took))) => {
                self.queue
                    .push_back_to_front(jobs.split_off(prepared.groups.len().max(1)));
                if !prepared.groups.is_empty() {
                    return Some((prepared, took));
                }
                reject(
                    std::mem::take(jobs),
                    &self
                        .core
                        .settings
                        .script_log_limit(header.command_limit)
                        .transaction_error(),
                );
                return None;
            }
            Ok(failed) => {
                if let Some((Err(Stop::Engine(error)), _)) = failed {
                    self.core.engine_failed(&error);
                }
                "ERR internal error"
            }
            // The worker has no side effects, so it can be abandoned.
            Err(_) => {
                tracing::warn!("abandoned a script that did not stop at its time limit");
                "ERR a script in the same log entry did not stop at its time limit; nothing was written"
            }
        };
        let (failed, others) = jobs.drain(..).partition(|job| job.has_scripts);
        reject(failed, &Reply::error(error));
        self.queue.push_back_to_front(others);
        None
    }
}
