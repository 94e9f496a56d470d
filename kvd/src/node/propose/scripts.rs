//! The proposer's part in scripts: it runs them before the append, on the state that the entry follows.
//!
//! A job keeps its original batch. Results are used for one append only, and a job that is proposed
//! again runs its scripts again.

use std::sync::Arc;

use tokio::time::timeout;

use super::{ENTRY_BYTES_MAX, Job, answer_unlogged};
use crate::env;
use crate::node::core::{Core, Leadership};
use crate::raft::apply::batch::resets_time;
use crate::raft::apply::executor::Stop;
use crate::raft::apply::rehearsal::{BATCH_TIME, Prepared, Rehearsal, has_scripts};
use crate::raft::entry::{Group, Stamp};
use crate::resp::Reply;
use crate::scripting::Allowance;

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

    /// Runs the scripts on a worker. Leaves in `jobs` those that are in the entry, and requeues or
    /// answers the others.
    pub(super) async fn prepare(
        &self,
        stamp: Stamp,
        jobs: &mut Vec<Job>,
        groups: Vec<Group>,
    ) -> Option<Prepared> {
        let (scripts, disk, store) = (
            Arc::clone(&self.scripts),
            self.disk.clone(),
            self.machine.store().clone(),
        );
        let (expired, bytes) = (
            self.machine.expiry_floor(),
            self.settings.limits.group_bytes_max,
        );
        let work = env::blocking(&*self.env.workers, move || {
            let allowance = Allowance {
                bytes,
                reserve: &|bytes| disk.spend(bytes),
            };
            Rehearsal {
                scripts: &scripts,
                stamp,
                allowance,
                entry_bytes: ENTRY_BYTES_MAX,
            }
            .prepare(&store, expired, &groups)
        });
        let error = match timeout(BATCH_TIME + 2 * self.tuning.script_time_limit, work).await {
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
}
