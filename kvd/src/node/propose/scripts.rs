//! The proposer's part in scripts: it runs them before the append, on the state that the entry follows.
//!
//! A job keeps its original batch. Results are used for one append only, and a job that is proposed
//! again runs its scripts again.
//!
//! A slow script must not delay the other batches of its entry or of its forwarded request. Those
//! after it return to the queue. If others depend on its end, it is cancelled and starts again alone.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{ENTRY_BYTES_MAX, Job, Outcome, answer_unlogged};
use crate::env;
use crate::node::core::{Core, Leadership};
use crate::raft::apply::batch::resets_time;
use crate::raft::apply::executor::Stop;
use crate::raft::apply::rehearsal::{Control, Prepared, Rehearsal, batch_time, has_scripts};
use crate::raft::entry::{Group, Stamp};
use crate::resp::Reply;
use crate::scripting::Allowance;

/// A batch that still runs this long after its entry began is slow.
const SLOW_AFTER: Duration = Duration::from_millis(250);

/// When the scripts of the next entry began, while they run.
#[derive(Default)]
pub(super) struct ScriptClock(watch::Sender<Option<Instant>>);

impl ScriptClock {
    pub(super) fn elapsed(&self) -> Option<Duration> {
        self.0.borrow().map(|began| began.elapsed())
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

impl Core {
    /// Takes the jobs of the next entry, and tells whether they have scripts. If so, it first waits
    /// until the whole log is applied, and takes nothing if `term` ends meanwhile.
    pub(super) async fn take_jobs(&self, term: u64) -> (Vec<Job>, bool) {
        let jobs = self.proposer.take();
        if !any(&jobs) {
            return (jobs, false);
        }
        self.proposer.push_back_to_front(jobs);
        let (mut progress, mut leadership) = (self.machine.progress(), self.leadership_changes());
        let last = self.log.stats().last_index;
        tokio::select! {
            biased;
            _ = leadership.wait_for(|now| *now != Leadership::Mine { term }) => return (Vec::new(), false),
            _ = progress.wait_for(|progress| progress.index >= last) => {}
        }
        let mut jobs = self.proposer.take();
        // A reset acts at the start of its entry, so it must not be among batches that may be deferred.
        if let Some(reset) = jobs.iter().position(|job| resets_time(&job.group)) {
            self.proposer
                .push_back_to_front(jobs.split_off(reset.max(1)));
        }
        let scripted = any(&jobs);
        (jobs, scripted)
    }

    /// The longest that the scripts of one entry hold up the proposer.
    pub(in crate::node) fn script_wait_max(&self) -> Duration {
        let limit = self.tuning.script_time_limit;
        batch_time(limit) + 2 * limit
    }

    /// Waits for the scripts that are running now, and returns how long that took. An entry that is
    /// appended meanwhile would void their results.
    pub(in crate::node) async fn wait_for_scripts(&self) -> Duration {
        let (began, mut clock) = (Instant::now(), self.proposer.scripts.0.subscribe());
        let running = *clock.borrow();
        drop(clock.wait_for(|now| now.is_none() || *now != running).await);
        began.elapsed()
    }

    /// Runs the scripts on a worker. Leaves in `jobs` those that are in the entry, and requeues or
    /// answers the others.
    pub(super) async fn prepare(
        self: &Arc<Self>,
        term: u64,
        stamp: Stamp,
        jobs: &mut Vec<Job>,
        groups: Vec<Group>,
    ) -> Option<Prepared> {
        let (run, kills) = (
            Run::start(&self.proposer.scripts),
            self.scripts.running.kills(),
        );
        let mut work = std::pin::pin!(self.rehearse(stamp, groups, run.control.clone()));
        let mut result = timeout(SLOW_AFTER, &mut work).await;
        if result.is_err() {
            self.proposer
                .push_back_to_front(jobs.split_off(run.control.close()));
            // A script that was killed must not start again.
            if (jobs.len() > 1 || jobs[0].shares_response) && self.scripts.running.kills() == kills
            {
                run.control.cancel();
            }
            let mut leadership = self.leadership_changes();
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
                result = timeout(self.script_wait_max(), work) => Some(result),
            };
            for job in jobs.iter_mut() {
                job.hold_until = Instant::now() + self.settings.hold;
            }
            let Some(finished) = finished else {
                self.try_again(std::mem::take(jobs));
                return None;
            };
            result = finished;
        }
        let error = match result {
            Ok(Some(Ok(prepared))) if run.control.is_cancelled() => {
                let (alone, rest): (Vec<_>, Vec<_>) = jobs
                    .drain(prepared.groups.len()..)
                    .partition(|job| job.shares_response);
                for job in alone {
                    job.finish(Outcome::SendAlone);
                }
                self.proposer.push_back_to_front(rest);
                return Some(prepared).filter(|_| !jobs.is_empty());
            }
            Ok(Some(Ok(prepared))) => {
                self.proposer
                    .push_back_to_front(jobs.split_off(prepared.groups.len().max(1)));
                if !prepared.groups.is_empty() {
                    return Some(prepared);
                }
                answer_unlogged(
                    std::mem::take(jobs),
                    &Reply::error("ERR transaction is too large"),
                );
                return None;
            }
            Ok(failed) => {
                if let Some(Err(Stop::Engine(error))) = failed {
                    self.engine_failed(&error);
                }
                "ERR internal error"
            }
            // The worker changes nothing, so it can be left behind.
            Err(_) => {
                tracing::warn!("abandoned a script that did not stop at its time limit");
                "ERR a script in the same log entry did not stop at its time limit; nothing was written"
            }
        };
        let (failed, others) = jobs.drain(..).partition(|job| has_scripts([&job.group]));
        answer_unlogged(failed, &Reply::error(error));
        self.proposer.push_back_to_front(others);
        None
    }

    /// `None` if the worker has panicked.
    async fn rehearse(
        &self,
        stamp: Stamp,
        groups: Vec<Group>,
        control: Arc<Control>,
    ) -> Option<Result<Prepared, Stop>> {
        let (scripts, disk, store) = (
            Arc::clone(&self.scripts),
            self.disk.clone(),
            self.machine.store().clone(),
        );
        let (expired, bytes) = (
            self.machine.expiry_floor(),
            script_bytes_max(self.settings.limits.group_bytes_max),
        );
        env::blocking(&*self.env.workers, move || {
            let allowance = Allowance {
                bytes,
                reserve: &|bytes| disk.spend(bytes),
                cancelled: Some(&control.cancelled),
            };
            Rehearsal {
                scripts: &scripts,
                stamp,
                allowance,
                entry_bytes: ENTRY_BYTES_MAX,
                control: &control,
            }
            .prepare(&store, expired, &groups)
        })
        .await
    }
}
