//! Exchanges reports with every other member, and probes the links to the voters.
//!
//! A request carries this member's report, and its response the peer's. Both members therefore stay
//! informed while either can reach the other. A probe fills a packet, unlike a heartbeat or a report.
//! It has a connection of its own, so that a lost probe holds up nothing else.
//!
//! These requests are too few to give a rate of loss. After one is lost, the member therefore *surveys*
//! all its links with many small probes, until the losses end.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::lock::Locked as _;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::loss::{LossWindow, detect_loss};
use super::window::DelayWindow;
use crate::node::core::Core;
use crate::node::judge::report::LinkReport;
use crate::node::messages::Request;
use crate::node::peer::status::deadline;
use crate::raft::NodeId;
use crate::raft::transport::RequestClient;

const INTERVAL: Duration = Duration::from_millis(500);

/// The interval while a decision may be near.
const QUICK_INTERVAL: Duration = Duration::from_millis(125);

/// A survey lasts this long after the last loss.
const SURVEY_TIME: Duration = Duration::from_secs(5);

/// The least time between its probes on one link.
const SURVEY_INTERVAL: Duration = Duration::from_millis(20);

/// More than the MTU of Ethernet.
static PADDING: [u8; 2048] = [0; 2048];

/// The shortest round trip is kept for one or two of these periods.
const DISTANCE_PERIOD: Duration = Duration::from_secs(3600);

pub(super) struct ReportExchange<'a> {
    pub(super) core: &'a Core,
    pub(super) reports: &'a RequestClient,
    pub(super) probes: &'a RequestClient,
    /// When a request to any member was last found lost.
    pub(super) last_loss: Mutex<Option<Instant>>,
}

impl ReportExchange<'_> {
    pub(super) async fn run(&self) {
        let mut changes = self.core.raft_changes.subscribe();
        let mut known = BTreeSet::from([self.core.id]);
        let mut running = FuturesUnordered::new();
        loop {
            for (id, _) in self.core.members() {
                if known.insert(id) {
                    running.push(self.attend(id));
                }
            }
            tokio::select! {
                biased;
                Some(id) = running.next() => drop(known.remove(&id)),
                _ = changes.changed() => {}
            }
        }
    }

    /// Returns `id` when that member has left.
    async fn attend(&self, id: NodeId) -> NodeId {
        tokio::join!(self.exchange_reports(id), self.watch_link(id));
        self.core.board.forget(id);
        id
    }

    /// Whether the member has reported its progress within `age`. An earlier release would log a
    /// warning for each request that it does not know.
    fn has_reported(&self, id: NodeId, age: Duration) -> bool {
        self.core
            .board
            .report_of(id, age)
            .is_some_and(|report| report.fitness.progress.is_some())
    }

    async fn exchange_reports(&self, id: NodeId) {
        let core = self.core;
        while core.member(id).is_some() {
            let request = if self.has_reported(id, core.report_lifetime()) {
                Request::Report(Box::new(core.fitness()))
            } else {
                Request::Fitness
            };
            let last_index = core.log.stats().last_index;
            let began = Instant::now();
            let fetch = core.fetch_fitness(self.reports, id, &request, core.peer_timeout());
            let (answer, _) = self.watch_for_loss(id, fetch, self.probes).await;
            sleep(QUICK_INTERVAL).await;
            while began.elapsed() < INTERVAL && !(answer.is_some() && self.is_urgent(last_index)) {
                sleep(QUICK_INTERVAL).await;
            }
        }
    }

    /// Whether this node paces new entries, or its disk hangs or is about to count as hung.
    fn is_urgent(&self, last_index: u64) -> bool {
        let core = self.core;
        core.term_led_by_raft().is_some()
            && (core.log.stats().last_index > last_index || !core.pacing().is_zero())
            || core.vitals.hang().is_some()
            || Duration::from_millis(core.vitals.waits().log_ms) >= 2 * INTERVAL
    }

    async fn watch_link(&self, id: NodeId) {
        let core = self.core;
        let mut meter = LinkMeter::default();
        while let Some(member) = core.member(id) {
            if meter.addr != member.raft_addr {
                meter = LinkMeter {
                    addr: member.raft_addr,
                    ..LinkMeter::default()
                };
            }
            let began = Instant::now();
            let is_alive = || self.has_reported(id, core.peer_timeout());
            if !core.voters().contains(&id) || !self.has_reported(id, core.report_lifetime()) {
                meter.report = None;
                meter.failing_since = None;
            } else if self.probe(id, &meter.addr).await {
                meter.succeed(began.elapsed());
            } else if is_alive() {
                meter.fail(began, core.peer_timeout() + QUICK_INTERVAL);
            } else {
                // The link to a member that is down or paused is not at fault.
                meter.failing_since = None;
            }
            core.board.update(|progress| {
                progress.links.remove(&id);
                progress
                    .links
                    .extend(meter.report.map(|report| (id, report)));
            });
            if meter.failing_since.is_some() {
                sleep(QUICK_INTERVAL).await;
            } else if meter.report.is_some() && self.has_recent_loss() {
                self.survey(id, &mut meter.losses).await;
            } else {
                meter.losses = LossWindow::default();
                sleep(INTERVAL).await;
            }
        }
    }

    fn has_recent_loss(&self) -> bool {
        self.last_loss
            .locked()
            .is_some_and(|at| at.elapsed() < SURVEY_TIME)
    }

    /// Sends small probes for one [`INTERVAL`].
    async fn survey(&self, id: NodeId, losses: &mut LossWindow) {
        let end = Instant::now() + INTERVAL;
        while Instant::now() < end {
            let next = Instant::now() + SURVEY_INTERVAL;
            let probe = self.small_probe(self.probes, id);
            let (is_answered, is_lost) = self.watch_for_loss(id, probe, self.reports).await;
            if is_answered {
                losses.record(is_lost);
            }
            sleep_until(next).await;
        }
    }

    /// Completes a request, and returns whether it was lost at first. It must not use `other`.
    async fn watch_for_loss<T>(
        &self,
        id: NodeId,
        request: impl Future<Output = T>,
        other: &RequestClient,
    ) -> (T, bool) {
        let (answer, is_lost) = detect_loss(request, || self.small_probe(other, id)).await;
        if is_lost {
            *self.last_loss.locked() = Some(Instant::now());
        }
        (answer, is_lost)
    }

    /// Sends a probe of one packet, and returns whether it is answered. It needs both connections
    /// open, since a handshake would look like a loss.
    async fn small_probe(&self, client: &RequestClient, id: NodeId) -> bool {
        let Some(member) = self.core.member(id) else {
            return false;
        };
        let addr = &member.raft_addr;
        let is_open = |client: &RequestClient| client.connected_for(id, addr).is_some();
        if !is_open(self.reports) || !is_open(self.probes) {
            return false;
        }
        let request = Request::Probe(Bytes::new()).encode();
        client
            .call(id, addr, request, self.core.peer_timeout())
            .await
            .is_ok()
    }

    async fn probe(&self, id: NodeId, addr: &str) -> bool {
        let core = self.core;
        let probed = async {
            // Forwarded writes use this connection. A probe on it would wait behind them.
            if core.other_leader().is_some_and(|(leader, _)| leader == id) {
                core.peers.connect(id, addr).await?;
            }
            let request = Request::Probe(Bytes::from_static(&PADDING)).encode();
            let call = self.probes.call(id, addr, request, core.peer_timeout());
            self.watch_for_loss(id, call, self.reports).await.0
        };
        matches!(timeout_at(deadline(core), probed).await, Ok(Ok(_)))
    }
}

/// The results of the probes to one address.
#[derive(Default)]
struct LinkMeter {
    addr: String,
    report: Option<LinkReport>,
    round_trips: DelayWindow,
    losses: LossWindow,
    /// The shortest round trip in this period and in the last.
    best: [Option<Duration>; 2],
    period_start: Option<Instant>,
    failing_since: Option<Instant>,
}

impl LinkMeter {
    fn succeed(&mut self, time: Duration) {
        if self
            .period_start
            .is_none_or(|start| start.elapsed() > DISTANCE_PERIOD)
        {
            self.period_start = Some(Instant::now());
            self.best = [None, self.best[0]];
        }
        self.best[0] = Some(self.best[0].map_or(time, |best| best.min(time)));
        let best = self.best.into_iter().flatten().fold(time, Duration::min);
        self.failing_since = None;
        self.report = Some(LinkReport::Works {
            round_trip: self.round_trips.record(time, time + INTERVAL),
            best_ms: best.as_millis() as u32,
            loss_permille: self.losses.permille(),
        });
    }

    /// One failure never decides, since a pause of this process may have caused it.
    fn fail(&mut self, began: Instant, patience: Duration) {
        let time = began.elapsed();
        let with_failure = self.round_trips.record(time, time + QUICK_INTERVAL);
        if let Some(LinkReport::Works { round_trip, .. }) = &mut self.report {
            *round_trip = with_failure;
        }
        match self.failing_since {
            None => self.failing_since = Some(began),
            Some(since) if since.elapsed() >= patience => self.report = Some(LinkReport::Fails),
            Some(_) => {}
        }
    }
}
