//! The loop that empties the queue: it asks `schedule`, and then appends, forwards or waits.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, sleep_until};

use super::RETRY_AFTER;
use super::append::{AppendPermit, Appender};
use super::callers::Callers;
use super::deadlines::Deadlines;
use super::distance::Distance;
use super::flight::{Flight, FlightShare, FlightStage};
use super::forward::{Forwarder, Leader};
use super::job::{Eligible, Job};
use super::queue::JobQueue;
use super::schedule::{Decision, LeaderSituation, Linger, Obstacle, Situation, WaitFor, decide};
use super::scripts::ScriptStage;
use crate::node::core::{Core, Leadership};
use crate::raft::apply::checkpoints::flusher::Clearance;
use crate::raft::apply::state_machine::BacklogLimit;
use crate::raft::apply::throttle::DebtSource;

/// How often batches that wait for disk space look at the guard's measurement.
const SPACE_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Dispatcher {
    pub(super) core: Arc<Core>,
    pub(super) queue: Arc<JobQueue>,
    pub(super) flight: Arc<Flight>,
    pub(super) distance: Arc<Distance>,
    pub(super) callers: Arc<Callers>,
    pub(super) scripts: Arc<ScriptStage>,
    pub(super) appender: Arc<Appender>,
    pub(super) forwarder: Arc<Forwarder>,
    pub(super) deadlines: Arc<Deadlines>,
}

impl Dispatcher {
    /// Serves the queue until the node stops.
    pub(super) async fn run(&self) {
        let mut leadership = self.core.leadership_changes();
        let mut last_sent = Instant::now();
        let mut linger = None;
        loop {
            // Raft runs on this thread too, and a step need not wait for anything.
            consume_budget().await;
            if self.queue.is_empty() {
                linger = None;
                self.queue.wait_for_first().await;
                continue;
            }
            let Some(event) = self.step(&mut last_sent, linger.take()).await else {
                continue;
            };
            if let WaitFor::Callers(running) = event {
                linger = Some(running);
            }
            // An entry that cannot reach a quorum keeps its slots, and so does a request to a dead
            // leader. Neither may delay the queued batches.
            tokio::select! {
                biased;
                () = self.wait_for(event) => {}
                _ = leadership.changed() => {}
            }
        }
    }

    /// Sends what may leave now, or returns the event to wait for.
    async fn step(&self, last_sent: &mut Instant, linger: Option<Linger>) -> Option<WaitFor> {
        // An immediate retry would be refused again.
        if let Some(retry_at) = self.queue.take_retry_time() {
            return Some(WaitFor::Time(retry_at));
        }
        // A batch that is sent or appended without contact would have an unknown outcome.
        let leadership = if self.core.has_leader() {
            self.core.leadership()
        } else {
            Leadership::Nobody
        };
        match leadership {
            Leadership::Mine { .. } if self.core.log.standing().is_handing_over() => {
                Some(WaitFor::Time(Instant::now() + RETRY_AFTER))
            }
            Leadership::Mine { term } => self.lead(term, last_sent, linger).await,
            Leadership::Other { term, id, member } => {
                self.follow(Leader { term, id, member }, last_sent)
            }
            Leadership::Nobody => {
                self.deadlines.expire_queued();
                Some(WaitFor::Time(Instant::now() + RETRY_AFTER))
            }
        }
    }

    async fn lead(
        &self,
        term: u64,
        last_sent: &mut Instant,
        linger: Option<Linger>,
    ) -> Option<WaitFor> {
        // The first rule needs no summary of the queue, which an obstacle makes long.
        let now = Instant::now();
        let eligible = match self.eligible(now) {
            Ok(eligible) => eligible,
            Err(obstacle) => return Some(obstacle.wait(now)),
        };
        let mut situation = self.situation(*last_sent, eligible, FlightShare::in_entry)?;
        let queued = situation.queue.batches;
        situation.leader = Some(LeaderSituation {
            is_sole_voter: self.core.alone().is_some(),
            has_changed_nothing: self.core.machine.has_changed_nothing(),
            eligible,
            callers: self.callers.recent(queued),
            linger,
            script_times: self.scripts.pipeline().times(),
        });
        match decide(&situation) {
            Decision::Wait(event) => return Some(event),
            Decision::Send(share) => {
                // A linger that a delay has cut short says nothing about the callers.
                if let (Some(linger), Eligible::All) = (linger, eligible) {
                    self.callers.linger_ended(linger.enough, queued);
                }
                *last_sent = situation.now;
                let permit = AppendPermit {
                    share,
                    eligible,
                    entry: self.flight.take(FlightStage::UnappliedEntries, share),
                    uncommitted: Some(self.flight.take(FlightStage::UncommittedEntries, share)),
                    predecessors: None,
                };
                self.appender.append(term, permit).await;
            }
            Decision::StartScripts => {
                // Their changes are not at hand while one of them is being applied.
                let Some(predecessors) = self.scripts.pipeline().predecessors(term) else {
                    return Some(WaitFor::FreedSlot);
                };
                *last_sent = situation.now;
                let share = FlightShare::Usual;
                let permit = AppendPermit {
                    share,
                    eligible,
                    entry: self.flight.take(FlightStage::UnappliedEntries, share),
                    uncommitted: None,
                    predecessors: Some(predecessors),
                };
                if self.appender.append(term, permit).await.is_none() {
                    // Otherwise this would repeat until the previous entry is committed.
                    self.scripts.pipeline().reset();
                }
            }
        }
        None
    }

    fn follow(&self, leader: Leader, last_sent: &mut Instant) -> Option<WaitFor> {
        let situation = self.situation(*last_sent, Eligible::All, FlightShare::in_request)?;
        match decide(&situation) {
            Decision::Wait(event) => Some(event),
            Decision::Send(share) => {
                *last_sent = situation.now;
                let slot = self.flight.take(FlightStage::ForwardedRequests, share);
                self.forwarder.forward_queued(leader, slot);
                None
            }
            Decision::StartScripts => unreachable!("only a leader runs scripts"),
        }
    }

    /// `None` if the queue has become empty.
    fn situation(
        &self,
        last_sent: Instant,
        eligible: Eligible,
        share_of: fn(&Job) -> FlightShare,
    ) -> Option<Situation> {
        Some(Situation {
            now: Instant::now(),
            last_sent,
            queue: self.queue.summary(eligible, share_of)?,
            windows: self.flight.windows(),
            delays: self.distance.delays_for_write(),
            leader: None,
        })
    }

    /// The batches that may leave now, or the reason why none may.
    fn eligible(&self, now: Instant) -> Result<Eligible, Obstacle> {
        const DISK_SPACE: DebtSource = DebtSource::Backlog(BacklogLimit::DiskSpace);
        if self.queue.awaits_long_batches() {
            return Err(Obstacle::LongBatches);
        }
        let (end, source) = match self.core.machine.flusher().clearance(now) {
            Clearance::Stopped => return Err(Obstacle::Engine),
            _ if self.core.disk.is_awaited() => (now + SPACE_INTERVAL, DISK_SPACE),
            Clearance::At(end, source) => (end, source),
            Clearance::Now => return Ok(Eligible::All),
        };
        let exempt = if self.core.disk.is_short() {
            Eligible::BookkeepingAndDeletions
        } else if self.core.machine.cache().debt().is_some() {
            Eligible::BookkeepingAndEvictions
        } else {
            Eligible::Bookkeeping
        };
        if self.queue.has(exempt) {
            Ok(exempt)
        } else {
            Err(Obstacle::Delay(end, source))
        }
    }

    async fn wait_for(&self, event: WaitFor) {
        match event {
            WaitFor::Time(at) => sleep_until(at).await,
            WaitFor::Delay(end, source) => {
                let _stall = match source {
                    DebtSource::Backlog(limit) => {
                        Some(self.core.machine.flusher().begin_stall(limit))
                    }
                    DebtSource::Apply | DebtSource::Majority | DebtSource::Eviction => None,
                };
                let began = Instant::now();
                self.queue.wait_for_own_work(end).await;
                // The leader's own apply is work, and too much of it is an overload.
                if source == DebtSource::Apply {
                    return;
                }
                let delayed_us = began.elapsed().as_micros() as u64;
                if source == DebtSource::Eviction {
                    let throttled_us = &self.core.machine.cache().throttled_us;
                    throttled_us.fetch_add(delayed_us, Relaxed);
                }
                let board = &self.core.board;
                board.update(|progress| progress.delayed_us += delayed_us);
            }
            WaitFor::FreedSlot => self.flight.freed().await,
            WaitFor::EngineRoom => {
                // If the flusher has stopped, so does Raft.
                if self.core.machine.flusher().below_limit().await.is_err() {
                    sleep(RETRY_AFTER).await;
                }
            }
            WaitFor::QueueChange(end) => self.queue.wait_for_change(end).await,
            WaitFor::Callers(linger) => self.queue.wait_for_length(linger.enough, linger.end).await,
        }
    }
}
