//! Makes the handovers that the judge advises, once the advice has held for a while, and finds out
//! whether a trial has helped.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::node::core::Core;
use crate::node::judge::report::TrialReport;
use crate::node::judge::{Fault, Move, Reason, Stage};
use crate::raft::NodeId;
use crate::raft::transport::RequestClient;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// While writes have stopped, the advice must only outlast a round of reports.
const URGENT_PATIENCE: Duration = Duration::from_millis(600);

/// Otherwise it must outlast the traces of a single stall or checkpoint.
const PATIENCE: Duration = Duration::from_secs(3);

/// A trial has helped if another leader then works without a fault for this long.
const CALM_TIME: Duration = Duration::from_secs(5);

/// A later calm is not the trial's merit.
const TRIAL_TIME: Duration = Duration::from_secs(15);

pub(super) struct Placement<'a> {
    core: &'a Core,
    probes: &'a RequestClient,
    /// How long the judge has advised a move, less the time in which it has not.
    advised: Duration,
    /// The last term in which this node has abdicated.
    left_term: u64,
    trial: Option<Trial>,
}

struct Trial {
    began: Instant,
    report: TrialReport,
    calm_since: Instant,
}

impl<'a> Placement<'a> {
    pub(super) fn new(core: &'a Core, probes: &'a RequestClient) -> Self {
        Placement {
            core,
            probes,
            advised: Duration::ZERO,
            left_term: 0,
            trial: None,
        }
    }

    pub(super) async fn run(mut self) {
        let core = self.core;
        loop {
            core.until_active().await;
            let began = Instant::now();
            sleep(POLL_INTERVAL).await;
            // One long pause of this process must not use up the patience.
            let elapsed = began.elapsed().min(URGENT_PATIENCE / 2);
            self.review_trial();
            let Some(term) = core
                .term_led_by_raft()
                .filter(|term| *term > self.left_term)
            else {
                self.advised = Duration::ZERO;
                continue;
            };
            // The verdict may still be about the previous leader.
            let verdict = core.board.verdict();
            let Some(next) = verdict
                .next_move
                .filter(|next| verdict.leader == Some(core.id) && core.is_voter(next.to))
            else {
                self.advised = self.advised.saturating_sub(elapsed);
                continue;
            };
            self.advised += elapsed;
            if self.advised >= patience(next.reason) {
                self.advised = Duration::ZERO;
                self.hand_over(term, next).await;
            }
        }
    }

    async fn hand_over(&mut self, term: u64, next: Move) {
        let core = self.core;
        let cause = cause(next.reason);
        if next.reason == Reason::Priority {
            tracing::info!("handing leadership over, because {cause}");
        } else {
            tracing::warn!(
                on_trial = next.failed_trials.is_some(),
                "handing leadership over, because {cause}"
            );
            core.vitals.begin_probation();
        }
        if let Some(failed) = next.failed_trials {
            self.begin_trial(failed, next.reason);
        }
        let _no_new_entries = core.log.standing().begin_handover();
        if matches!(next.reason, Reason::Slow(_) | Reason::Lossy) {
            self.drain(next.to).await;
        }
        if next.may_abdicate && next.reason != Reason::Priority {
            self.left_term = term;
            core.abdicate(term, next.to).await;
        } else if let Err(reason) = core.hand_over(Some(next.to)).await {
            tracing::warn!(%reason, "leadership transfer failed");
        }
    }

    /// Gives the entries in flight a moment to reach the successor, so that they are not lost.
    async fn drain(&self, successor: NodeId) {
        let deadline = Instant::now() + self.core.peer_timeout();
        while Instant::now() < deadline {
            let status = self.core.status();
            if status
                .members
                .iter()
                .any(|member| member.id == successor && member.matched >= Some(status.last_log))
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn begin_trial(&mut self, failed: u32, reason: Reason) {
        // The next probes show whether this node can still open connections.
        self.probes.disconnect();
        self.trial = Some(Trial {
            began: Instant::now(),
            calm_since: Instant::now(),
            report: TrialReport {
                age_ms: 0,
                is_for_stall: reason == Reason::Stalled,
                failures: failed.saturating_add(1),
                is_unexplained: matches!(reason, Reason::Stalled | Reason::Slow(Stage::Commit)),
            },
        });
        self.review_trial();
    }

    fn review_trial(&mut self) {
        let Some(trial) = &mut self.trial else { return };
        let verdict = self.core.board.verdict();
        if matches!(
            verdict.faults.get(&self.core.id),
            Some(Fault::Hung(_) | Fault::Isolated | Fault::Lossy { .. })
        ) {
            trial.report.is_unexplained = false;
        }
        let is_calm = verdict
            .leader
            .is_some_and(|leader| leader != self.core.id && !verdict.faults.contains_key(&leader));
        if !is_calm {
            trial.calm_since = Instant::now();
        } else if trial.calm_since.elapsed() >= CALM_TIME && trial.began.elapsed() < TRIAL_TIME {
            trial.report.failures = 0;
        }
        trial.report.age_ms = trial.began.elapsed().as_millis() as u64;
        self.core
            .board
            .update(|progress| progress.trial = Some(trial.report));
    }
}

fn patience(reason: Reason) -> Duration {
    match reason {
        Reason::Hung | Reason::Behind => Duration::ZERO,
        Reason::Isolated | Reason::Stalled => URGENT_PATIENCE,
        Reason::Slow(_) | Reason::Lossy | Reason::Priority => PATIENCE,
    }
}

fn cause(reason: Reason) -> &'static str {
    match reason {
        Reason::Hung => "this node's disk hangs",
        Reason::Behind => "this node is behind",
        Reason::Isolated => "this node's links fail",
        Reason::Stalled => "writes have stalled",
        Reason::Slow(Stage::Pause) => "this node is short of CPU time",
        Reason::Slow(Stage::Sync) => "this node's disk is slow",
        Reason::Slow(Stage::Link) => "this node's links are slow",
        Reason::Slow(Stage::Apply) => "this node applies slowly",
        Reason::Slow(Stage::Commit) => "commits are slow",
        Reason::Lossy => "this node loses packets",
        Reason::Priority => "this node's replica-priority is 0",
    }
}
