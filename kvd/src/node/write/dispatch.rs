//! The loop that empties the queue: it asks `schedule`, and then appends, forwards or waits.

use std::sync::Arc;

use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, sleep_until};

use super::RETRY_AFTER;
use super::append::{AppendPermit, Appender};
use super::callers::Callers;
use super::deadlines::Deadlines;
use super::distance::Distance;
use super::flight::{Flight, FlightShare, FlightStage};
use super::forward::{Forwarder, Leader};
use super::job::Job;
use super::queue::JobQueue;
use super::schedule::{Backlog, Decision, LeaderSituation, Linger, Situation, WaitFor, decide};
use super::scripts::ScriptStage;
use crate::node::core::{Core, Leadership};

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
        // The first rule needs no summary of the queue, which a backlog makes long.
        let backlog = self.backlog();
        if let Some(event) = backlog.wait(*last_sent, Instant::now()) {
            return Some(event);
        }
        let mut situation = self.situation(*last_sent, FlightShare::in_entry)?;
        let queued = situation.queue.batches;
        situation.leader = Some(LeaderSituation {
            backlog,
            is_sole_voter: self.core.alone().is_some(),
            callers: self.callers.recent(queued),
            linger,
            script_times: self.scripts.pipeline().times(),
        });
        match decide(&situation) {
            Decision::Wait(event) => return Some(event),
            Decision::Send(share) => {
                if let Some(linger) = linger {
                    self.callers.linger_ended(linger.enough, queued);
                }
                *last_sent = situation.now;
                let permit = AppendPermit {
                    share,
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
        let situation = self.situation(*last_sent, FlightShare::in_request)?;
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
        share_of: fn(&Job) -> FlightShare,
    ) -> Option<Situation> {
        Some(Situation {
            now: Instant::now(),
            last_sent,
            queue: self.queue.summary(share_of)?,
            windows: self.flight.windows(),
            delays: self.distance.delays_for_write(),
            leader: None,
        })
    }

    fn backlog(&self) -> Backlog {
        if self.queue.is_paced() {
            Backlog::LongBatches
        } else if self.core.machine.flusher().is_full() {
            Backlog::Engine
        } else {
            Backlog::Spacing(self.core.board.spacing())
        }
    }

    async fn wait_for(&self, event: WaitFor) {
        match event {
            WaitFor::Time(at) => sleep_until(at).await,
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
