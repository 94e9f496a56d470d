//! The proposer's part in scripts: it runs them before the append, on the state that the entry follows.
//!
//! A job keeps its original batch. Results are used for one append only, and a job that is proposed
//! again runs its scripts again.
//!
//! A slow script must not delay the other batches of its entry or of its forwarded request. Those
//! after it return to the queue. If others depend on its end, it is cancelled and starts again alone.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvd_core::planted;
use kvd_core::resp::Reply;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::{ENTRY_BYTES_MAX, Job, Outcome, Turn, acquire, answer_unlogged};
use crate::env;
use crate::env::Watched as _;
use crate::node::core::{Core, Leadership};
use crate::node::write::Proposer;
use crate::raft::apply::batch::resets_time;
use crate::raft::apply::executor::Stop;
use crate::raft::apply::precomputed::Overlay;
use crate::raft::apply::rehearsal::{Base, Control, Prepared, Rehearsal, batch_time, has_scripts};
use crate::raft::entry::{Group, Stamp};
use crate::scripting::{Allowance, ScriptContext};

/// A batch that still runs this long after its entry began is slow.
const SLOW_AFTER: Duration = Duration::from_millis(250);

/// A sole member runs scripts on the Raft thread while those of one entry take less than the first
/// time. That saves two wake-ups. After the second time they start again on a worker.
const SHORT_TIME: Duration = Duration::from_millis(1);
const IN_PLACE_TIME_MAX: Duration = Duration::from_millis(5);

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
    control: Arc<Control>,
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

/// The limit on the logged writes and replies of one batch's scripts. A client can split a large
/// pipeline, but not a library's script, such as BullMQ's removal of a whole backlog at 200 to 450
/// bytes a job.
fn script_bytes_max(batch_bytes_max: usize) -> usize {
    /// The entry must fit into a frame between members.
    const CAP: usize = 512 << 20;
    (4 * batch_bytes_max).min(CAP).max(batch_bytes_max)
}

fn any(jobs: &[Job]) -> bool {
    has_scripts(jobs.iter().map(|job| &job.group))
}

impl Proposer {
    /// Takes the jobs of the next entry, and tells whether they have scripts. Those need the state after
    /// the whole log. Unless `turn` has or can get the predecessors for that, it first waits until the
    /// log is applied, and takes nothing if `term` ends meanwhile.
    pub(super) async fn take_jobs(
        &self,
        core: &Core,
        term: u64,
        turn: &mut Turn,
    ) -> (Vec<Job>, bool) {
        let mut jobs = self.take();
        if !any(&jobs) {
            return (jobs, false);
        }
        if turn.predecessors.is_none() {
            turn.predecessors = self.committed_predecessors(core, term);
        }
        if turn.predecessors.is_none() {
            self.push_back_to_front(jobs);
            let (mut progress, mut leadership) =
                (core.machine.progress(), core.leadership_changes());
            let last = core.log.stats().last_index;
            tokio::select! {
                biased;
                _ = leadership.wait_for(|now| *now != Leadership::Mine { term }) => return (Vec::new(), false),
                _ = progress.wait_for(|progress| progress.index >= last) => {}
            }
            jobs = self.take();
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
        let (began, mut clock) = (Instant::now(), self.scripts.0.subscribe());
        let running = clock.current();
        drop(clock.wait_for(|now| now.is_none() || *now != running).await);
        began.elapsed()
    }

    /// Runs the scripts. Leaves in `jobs` those that are in the entry, and requeues or
    /// answers the others. Also returns how long the scripts took. After that, `turn` is complete.
    pub(super) async fn prepare(
        &self,
        core: &Arc<Core>,
        term: u64,
        stamp: Stamp,
        jobs: &mut Vec<Job>,
        groups: Vec<Group>,
        turn: &mut Turn,
    ) -> Option<(Prepared, Duration)> {
        let (run, kills) = (Run::start(&self.scripts), core.scripts.running.kills());
        let slow_at = Instant::now() + SLOW_AFTER;
        let overlays = turn
            .predecessors
            .as_mut()
            .map(|predecessors| std::mem::take(&mut predecessors.overlays));
        let work = core.rehearse(
            stamp,
            groups,
            overlays.unwrap_or_default(),
            run.control.clone(),
        );
        let mut work = std::pin::pin!(work);
        let mut result = if turn.uncommitted.is_some() {
            timeout_at(slow_at, &mut work).await
        } else {
            let mut result = None;
            let both = async {
                result = Some(timeout_at(slow_at, &mut work).await);
                let committed = acquire(&self.uncommitted);
                turn.uncommitted = timeout_at(slow_at, committed).await.ok();
            };
            let is_wanted = self.parked.during(jobs, both).await;
            let obstacle = match (&turn.predecessors, &turn.uncommitted) {
                (_, Some(_)) if is_wanted && planted!("stale_scripts") => None,
                (Some(predecessors), Some(_)) if is_wanted => core.obstacle(predecessors),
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
            if (jobs.len() > 1 || jobs[0].shares_response) && core.scripts.running.kills() == kills
            {
                run.control.cancel();
            }
            let mut leadership = core.leadership_changes();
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
                result = timeout(core.script_wait_max(), work) => Some(result),
            };
            for job in jobs.iter_mut() {
                job.hold_until = Instant::now() + core.settings.hold;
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
                answer_unlogged(
                    std::mem::take(jobs),
                    &Reply::error("ERR transaction is too large (max-entry-bytes)"),
                );
                return None;
            }
            Ok(failed) => {
                if let Some((Err(Stop::Engine(error)), _)) = failed {
                    core.engine_failed(&error);
                }
                "ERR internal error"
            }
            // The worker has no side effects, so it can be abandoned.
            Err(_) => {
                tracing::warn!("abandoned a script that did not stop at its time limit");
                "ERR a script in the same log entry did not stop at its time limit; nothing was written"
            }
        };
        let (failed, others) = jobs.drain(..).partition(|job| has_scripts([&job.group]));
        answer_unlogged(failed, &Reply::error(error));
        self.push_back_to_front(others);
        None
    }
}

impl Core {
    /// The longest that the scripts of one entry hold up the proposer.
    pub(in crate::node) fn script_wait_max(&self) -> Duration {
        let limit = self.tuning.script_time_limit;
        batch_time(limit) + 2 * limit
    }

    /// Also returns how long that took. `None` if the worker has panicked.
    async fn rehearse(
        &self,
        stamp: Stamp,
        groups: Vec<Group>,
        overlays: Vec<Arc<Overlay>>,
        control: Arc<Control>,
    ) -> Option<(Result<Prepared, Stop>, Duration)> {
        let began = Instant::now();
        let (scripts, disk, store) = (
            Arc::clone(&self.scripts),
            self.disk.clone(),
            self.machine.store().clone(),
        );
        let (audience, access) = (self.audience.clone(), self.access.clone());
        let (expiry_floor, bytes) = (
            self.machine.expiry_floor(),
            script_bytes_max(self.settings.limits.group_bytes_max),
        );
        let count = groups.len();
        let run = move |control: &Control| {
            let started = Instant::now();
            let allowance = Allowance {
                bytes,
                reserve: &|bytes| disk.spend(bytes),
                cancelled: Some(&control.cancelled),
            };
            let rehearsal = Rehearsal {
                scripts: &scripts,
                context: ScriptContext {
                    audience: &audience,
                    access: &access,
                    caller: None,
                },
                stamp,
                allowance,
                entry_bytes: ENTRY_BYTES_MAX,
                control,
            };
            let base = Base {
                store: &store,
                expiry_floor,
                overlays: &overlays,
            };
            let prepared = rehearsal.prepare(&base, &groups);
            (prepared, started.elapsed() < SHORT_TIME)
        };
        let has_short_scripts = &self.proposer.has_short_scripts;
        // MONITOR would show the commands of a script twice if it started again.
        let is_in_place = has_short_scripts.load(Relaxed)
            && self.machine.applies_in_place()
            && !self.audience.monitors().any();
        let in_place = is_in_place
            .then(|| run(&Control::until(began + IN_PLACE_TIME_MAX)))
            .filter(|(prepared, _)| prepared.as_ref().is_ok_and(|it| it.groups.len() == count));
        let (prepared, is_short) = match in_place {
            Some(done) => done,
            None => {
                has_short_scripts.store(false, Relaxed);
                env::blocking(&*self.env.workers, move || run(&control)).await?
            }
        };
        has_short_scripts.store(is_short, Relaxed);
        Some((prepared, began.elapsed()))
    }
}
