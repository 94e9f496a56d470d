//! The proposer's part in scripts: it runs them before the append, on the state that the entry follows.
//!
//! A job keeps its original batch. Results are used for one append only, and a job that is proposed
//! again runs its scripts again.
//!
//! A slow script must not delay the other batches of its entry or of its forwarded request. Those
//! after it return to the queue. If others depend on its end, it is cancelled and starts again alone.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::planted;
use kvd_core::resp::Reply;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::flight::FlightShare;
use super::{AppendPermit, Job, Outcome, reject};
use crate::env::Watched as _;
use crate::node::core::Leadership;
use crate::node::write::Proposer;
use crate::raft::apply::entries::batch::resets_time;
use crate::raft::apply::entries::executor::Stop;
use crate::raft::apply::scripts::rehearsal::{PreparedEntry, RehearsalControl};
use crate::raft::entry::{EntryHeader, Group};

/// A batch that still runs this long after its entry began is slow.
const SLOW_AFTER: Duration = Duration::from_millis(250);

/// When the scripts of the next entry began, while they run.
#[derive(Default)]
pub(super) struct ScriptClock(watch::Sender<Option<Instant>>);

impl ScriptClock {
    pub(super) fn elapsed(&self) -> Option<Duration> {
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

fn any(jobs: &[Job]) -> bool {
    jobs.iter().any(|job| job.has_scripts)
}

impl Proposer {
    /// Takes the jobs of the next entry, and tells whether they have scripts. Those need the state after
    /// the whole log. Unless `permit` has or can get the predecessors for that, it first waits until the
    /// log is applied, and takes nothing if `term` ends meanwhile.
    pub(super) async fn take_jobs(&self, term: u64, permit: &mut AppendPermit) -> (Vec<Job>, bool) {
        let mut jobs = self.take_for_entry();
        // They have arrived after the permit was chosen.
        if permit.share < FlightShare::Usual && permit.share < FlightShare::of_entry(jobs.iter()) {
            self.push_back_to_front(jobs);
            return (Vec::new(), false);
        }
        if !any(&jobs) {
            return (jobs, false);
        }
        if permit.predecessors.is_none() {
            permit.predecessors = self.committed_predecessors(term);
        }
        if permit.predecessors.is_none() {
            self.push_back_to_front(jobs);
            let (mut progress, mut leadership) =
                (self.core.machine.progress(), self.core.leadership_changes());
            let last = self.core.log.stats().last_index;
            tokio::select! {
                biased;
                _ = leadership.wait_for(|now| *now != Leadership::Mine { term }) => return (Vec::new(), false),
                _ = progress.wait_for(|progress| progress.index >= last) => {}
            }
            jobs = self.take_for_entry();
        }
        // A reset acts at the start of its entry, so it must not be among batches that may be deferred.
        if let Some(reset) = jobs.iter().position(|job| resets_time(&job.group)) {
            self.push_back_to_front(jobs.split_off(reset.max(1)));
        }
        let scripted = any(&jobs);
        (jobs, scripted)
    }

    /// Waits for the scripts that are running now, and returns how long that took. An entry that is
    /// appended meanwhile would void their results.
    pub(in crate::node) async fn wait_for_scripts(&self) -> Duration {
        let (began, mut clock) = (Instant::now(), self.script_clock.0.subscribe());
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
            Run::start(&self.script_clock),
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
                let committed = self.uncommitted.acquire(FlightShare::Usual);
                permit.uncommitted = timeout_at(slow_at, committed).await.ok();
            };
            let is_wanted = self.parked.during(jobs, both).await;
            let obstacle = match (&permit.predecessors, &permit.uncommitted) {
                (_, Some(_)) if is_wanted && planted!("stale_scripts") => None,
                (Some(predecessors), Some(_)) if is_wanted => self.obstacle(predecessors),
                _ => Some("the previous entry is not committed"),
            };
            if let Some(reason) = obstacle {
                tracing::debug!(reason, "discarded the results of scripts");
                self.push_back_to_front(std::mem::take(jobs));
                return None;
            }
            result?
        };
        if result.is_err() {
            self.push_back_to_front(jobs.split_off(run.control.close()));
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
                self.try_again(std::mem::take(jobs));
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
                self.push_back_to_front(rest);
                return Some((prepared, took)).filter(|_| !jobs.is_empty());
            }
            Ok(Some((Ok(prepared), took))) => {
                self.push_back_to_front(jobs.split_off(prepared.groups.len().max(1)));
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
        self.push_back_to_front(others);
        None
    }
}
