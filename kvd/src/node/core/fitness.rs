//! Makes this member's report, asks for those of the others, and gathers them for the judge.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use kvd_core::storage::Call;
use tokio::time::Instant;

use super::{CAUGHT_UP_LAG_MAX, Core, Leadership};
use crate::config::Values;
use crate::env::Watched as _;
use crate::node::judge::report::Fitness;
use crate::node::judge::{Evidence, Observed};
use crate::node::messages::{Request, Response};
use crate::raft::transport::RequestClient;
use crate::raft::{Member, NodeId};

/// A member that has not stopped by then has lost its grant.
pub(in crate::node) const STOP_GRANT_TIME: Duration = Duration::from_secs(30);

/// A member that is silent for longer has not merely paused.
const GONE_AFTER: Duration = Duration::from_secs(10);

/// What the operator says about this node's leading and stopping.
#[derive(Default)]
pub(in crate::node) struct Willingness {
    /// Its `replica-priority` is 0.
    declines: AtomicBool,
    is_stopping: AtomicBool,
    /// The end of its offer to stop with all other voters.
    offer_end: Mutex<Option<Instant>>,
    /// Its stop began during that offer, which then holds however long the stop takes.
    has_kept_offer: AtomicBool,
}

impl Willingness {
    pub(in crate::node) fn configure(&self, settings: &Values) {
        self.declines.store(settings.replica_priority == 0, Relaxed);
    }

    pub(in crate::node) fn stop(&self) {
        self.has_kept_offer.store(self.stops_with_all(), Relaxed);
        self.is_stopping.store(true, Relaxed);
    }

    /// Offers to stop with all other voters, at least until `end`.
    pub(in crate::node) fn offer_to_stop_with_all(&self, end: Instant) {
        let mut offer_end = self.offer_end.locked();
        *offer_end = offer_end.max(Some(end));
    }

    fn stops_with_all(&self) -> bool {
        self.has_kept_offer.load(Relaxed) || *self.offer_end.locked() > Some(Instant::now())
    }
}

impl Core {
    /// The calls inside the engine, each with a number that changes with its progress.
    pub(in crate::node) fn engine_calls(&self) -> Vec<(Call, u64)> {
        let costs = self.machine.store().engine().costs();
        costs.map(|costs| costs.running()).unwrap_or_default()
    }

    /// Whether the engine compacts or installs a snapshot, which takes as long as the data is large.
    pub(in crate::node) fn is_rewriting(&self) -> bool {
        let is_rewrite = |(call, _): &(Call, u64)| matches!(call, Call::Replace | Call::Compact);
        self.engine_calls().iter().any(is_rewrite)
    }

    pub(in crate::node) fn fitness(&self) -> Fitness {
        let applied = self.machine.progress().current();
        let has_leader = self.has_leader();
        let mut progress = self.board.progress(applied.index);
        progress.applied_term = applied.term;
        progress.budget_mib = self.budget_mib();
        progress.cache = self.cache_settings.report();
        progress.hang = self.vitals.hang();
        progress.claims_stop |= self.willingness.is_stopping.load(Relaxed);
        progress.stops_with_all = self.willingness.stops_with_all();
        if has_leader {
            progress.leaderless_ms = 0;
        }
        Fitness {
            sync_ms: Some(self.log.activity().usual_flush_time().as_millis() as u64),
            waits: self.vitals.waits(),
            is_impaired: self.vitals.hang().is_some()
                || self.disk.is_below()
                || self.is_rewriting()
                || self.willingness.is_stopping.load(Relaxed),
            is_on_probation: self.vitals.is_on_probation(),
            declines: self.willingness.declines.load(Relaxed),
            applied: Some(applied.index),
            progress: Some(progress),
            has_majority: self.is_majority(|id| {
                let link = |member: Member| self.peers.connected_for(id, &member.raft_addr);
                id == self.id
                    || self.vitals.hang_of(id).is_none() && self.member(id).and_then(link).is_some()
            }),
            leads: match self.leadership() {
                Leadership::Mine { term } if has_leader => Some(term),
                _ => None,
            },
        }
    }

    fn budget_mib(&self) -> u64 {
        self.admission.budget_bytes() as u64 >> 20
    }

    /// Derives the limit on commands from the members' last reports. A member that has not reported
    /// since this node started counts as small, because it will have to apply every entry.
    pub(in crate::node) fn update_command_limit(&self) {
        let others = self.members().into_iter().filter(|(id, _)| *id != self.id);
        let budgets_mib = others.map(|(id, _)| {
            let report = self.board.report_of(id, Duration::MAX);
            report
                .and_then(|report| report.fitness.progress)
                .map_or(0, |progress| progress.budget_mib)
        });
        let smallest_mib = budgets_mib.fold(self.budget_mib(), u64::min);
        self.admission
            .set_command_limit(self.settings.command_limit(smallest_mib << 20));
    }

    pub(in crate::node) fn answer_fitness(&self) -> Response {
        let json = serde_json::to_string(&self.fitness()).expect("plain data serializes");
        Response::Reply(Reply::bulk(json))
    }

    /// How long ago another member applied the first entry that this one has not.
    pub(in crate::node) fn lag_ms(&self) -> u64 {
        self.board.lag_ms(self.machine.progress().current().index)
    }

    /// A report counts for this long, so that one lost message changes no verdict.
    pub(in crate::node) fn report_lifetime(&self) -> Duration {
        3 * self.peer_timeout()
    }

    /// Takes a member's report, which is at most `age` old.
    pub(in crate::node) fn receive_fitness(&self, from: NodeId, fitness: Fitness, age: Duration) {
        if self.member(from).is_none() {
            return;
        }
        if let Some(progress) = &fitness.progress {
            self.vitals.record(from, progress.hang.clone());
        }
        self.board.receive(from, fitness, age);
    }

    /// Sends a member a `request` that it answers with its report. `None` if it does not.
    pub(in crate::node) async fn fetch_fitness(
        &self,
        peers: &RequestClient,
        id: NodeId,
        request: &Request,
        patience: Duration,
    ) -> Option<()> {
        let member = self.member(id)?;
        let began = Instant::now();
        let answer = peers
            .call(id, &member.raft_addr, request.encode(), patience)
            .await;
        let fitness = match self.understand(answer).ok()? {
            Response::Reply(Reply::Bulk(json)) => serde_json::from_slice(&json).ok()?,
            Response::Stands => Fitness::default(),
            _ => return None,
        };
        self.receive_fitness(id, fitness, began.elapsed());
        Some(())
    }

    /// What this node knows about all members without asking them.
    pub(in crate::node) fn evidence(&self) -> Evidence {
        let status = self.status();
        let recent_ms = self.peer_timeout().as_millis() as u64;
        let mut members = BTreeMap::new();
        for member in &status.members {
            let mut observed = Observed {
                is_voter: member.voter,
                ..Observed::default()
            };
            if member.id == self.id {
                observed.report = Some(self.fitness());
                observed.lag_ms = self.lag_ms();
                observed.has_backlog = status.committed > self.machine.progress().current().index;
                observed.hang = self.vitals.hang();
            } else {
                let last = self.board.report_of(member.id, Duration::MAX);
                let age = last
                    .as_ref()
                    .map_or(Duration::MAX, |last| last.at.elapsed());
                observed.is_gone = age > GONE_AFTER;
                if let Some(last) = last {
                    observed.claims_stop = age < STOP_GRANT_TIME && last.fitness.claims_stop();
                    if age <= self.report_lifetime() {
                        observed.report = Some(last.fitness);
                        observed.lag_ms = last.lag_ms;
                    }
                }
                observed.hang = self.vitals.hang_of(member.id);
                observed.is_heard =
                    !member.is_down && member.heard_ms.is_some_and(|ms| ms < recent_ms);
                observed.matched = member.matched;
                observed.holds_log = observed.is_heard
                    && member
                        .matched
                        .is_some_and(|matched| matched + CAUGHT_UP_LAG_MAX >= status.last_log);
            }
            members.insert(member.id, observed);
        }
        let claims = members.iter().filter_map(|(id, member)| {
            // A sidelined leader no longer reports its term, but has yet to hand over.
            let term = if *id == self.id {
                self.term_led_by_raft()
            } else {
                member.report.as_ref()?.leads
            };
            Some((term.filter(|term| *term >= status.term)?, *id))
        });
        Evidence {
            leader: claims.max().map(|(_, id)| id),
            members,
            election_timeout_ms: self.settings.election_timeout.as_millis() as u64,
        }
    }
}
