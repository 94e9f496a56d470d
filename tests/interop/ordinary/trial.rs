//! Takes one program through Redis, kvd and the releases, and collects the findings.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::differences::commits_may_exceed_release;
use super::finding::{FaultKind, Finding};
use super::pipeline::Pipeline;
use super::program::Program;
use super::promises::Record;
use super::run::{Commits, Outcome, run};
use super::servers::{Build, Server};
use super::{commits, likeness};
use crate::programs::Redis;

/// Which writes meet in an entry depends on timing. So a program is blamed for taking more commits than
/// a release only if it does in each of this many runs of both.
const MEASUREMENTS: usize = 3;

pub(super) struct Release {
    pub(super) build: Build,
    /// The programs whose results it got right, so that its commits were compared.
    pub(super) right_programs: u64,
}

/// A program, and what Redis makes of it.
pub(super) struct Trial {
    program: Program,
    pipelines: Vec<Pipeline>,
    on_redis: Outcome,
}

impl Trial {
    pub(super) fn new(program: Program, redis: &Redis) -> Self {
        let pipelines = Pipeline::all_of(&program);
        let trial = Trial {
            on_redis: run(&program, &pipelines, &Server::Redis(redis)),
            program,
            pipelines,
        };
        if let Some(finding) = trial.record(&trial.on_redis).broken_promises().first() {
            panic!("Redis fails the check:\n{}", trial.describe(finding));
        }
        trial
    }

    pub(super) fn on_redis(&self) -> &Outcome {
        &self.on_redis
    }

    /// Runs the program on kvd and on the releases, and returns all that is wrong with kvd.
    pub(super) fn findings(&self, kvd: &mut Build, releases: &mut [Release]) -> Vec<Finding> {
        let (mut findings, commits) = self.judge(kvd);
        if let Some(commits) = commits {
            findings.extend(commits::check_bound(
                &self.program,
                &self.pipelines,
                commits,
            ));
            for release in releases {
                findings.extend(self.compare(kvd, commits, release));
            }
        }
        findings
    }

    /// What is wrong with the replies, deliveries and data of a run.
    pub(super) fn faults_of(&self, outcome: &Outcome) -> Vec<Finding> {
        let record = self.record(outcome);
        let mut findings = record.broken_promises();
        if findings.is_empty() {
            findings.extend(likeness::difference(&record, &self.record(&self.on_redis)));
        }
        findings
    }

    fn record<'r>(&'r self, outcome: &'r Outcome) -> Record<'r> {
        Record {
            program: &self.program,
            pipelines: &self.pipelines,
            outcome,
        }
    }

    /// Runs the program on a build. Returns what is wrong with its results, and its commits if it ended.
    fn judge(&self, build: &mut Build) -> (Vec<Finding>, Option<Commits>) {
        let server = build.server(self.program.place);
        let running = AssertUnwindSafe(|| run(&self.program, &self.pipelines, &server));
        let outcome = match catch_unwind(running) {
            Ok(outcome) => outcome,
            Err(panic) => {
                build.discard_nodes();
                let message = panic.downcast_ref::<String>().cloned().unwrap_or_default();
                return (vec![FaultKind::BrokenRun.found(message)], None);
            }
        };
        (self.faults_of(&outcome), Some(outcome.commits))
    }

    /// The commits of a run whose results are right.
    fn measure(&self, build: &mut Build) -> Option<Commits> {
        let (findings, commits) = self.judge(build);
        commits.filter(|_| findings.is_empty())
    }

    /// Compares kvd's commits with a release's, and counts the program if that release is right.
    fn compare(
        &self,
        kvd: &mut Build,
        mut ours: Commits,
        release: &mut Release,
    ) -> Option<Finding> {
        if commits_may_exceed_release(&self.program) {
            return None;
        }
        let mut theirs = self.measure(&mut release.build)?;
        release.right_programs += 1;
        for _ in 1..MEASUREMENTS {
            if !commits::exceeds_release(&self.program, ours, theirs) {
                return None;
            }
            ours = self.measure(kvd).unwrap_or(ours);
            theirs = self.measure(&mut release.build)?;
        }
        commits::exceeds_release(&self.program, ours, theirs).then(|| {
            FaultKind::MoreCommitsThanRelease.found(format!(
                "{} commits, and {} in {}",
                commits::of_senders(ours),
                theirs.entries,
                release.build.folder().display()
            ))
        })
    }

    pub(super) fn describe(&self, finding: &Finding) -> String {
        let program = &self.program;
        let seed = program.seed;
        let command = if finding.kind == FaultKind::MoreCommitsThanRelease {
            "tests/soak ordinary"
        } else {
            "tests/interop/run ordinary::"
        };
        format!(
            "seed {seed}: {}\n    {program}\n    rounds: {}, the first: {}\n    \
             to repeat: KVD_SEED={seed} KVD_PROGRAMS=1 {command}\n",
            finding.detail,
            program.rounds,
            self.pipelines[0].beginning()
        )
    }
}
