//! How well a member could lead. It travels as JSON, so that any version can add to it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures_util::future::join_all;
use kvd_core::resp::Reply;
use kvd_core::storage::Call;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Core, Leadership};
use crate::config::Values;
use crate::env::Watched as _;
use crate::metrics::health::is_slower;
use crate::node::messages::{Request, Response};
use crate::raft::transport::RequestClient;
use crate::raft::{Member, NodeId};

/// What the operator says about this node's leading.
#[derive(Default)]
pub(in crate::node) struct Willingness {
    /// Its `replica-priority` is 0.
    declines: AtomicBool,
    is_stopping: AtomicBool,
}

impl Willingness {
    pub(in crate::node) fn configure(&self, settings: &Values) {
        self.declines.store(settings.replica_priority == 0, Relaxed);
    }

    pub(in crate::node) fn stop(&self) {
        self.is_stopping.store(true, Relaxed);
    }
}

/// How long a member's running or recent calls to its disk take.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::node) struct Waits {
    pub(in crate::node) log_ms: u64,
    pub(in crate::node) engine_read_ms: u64,
    pub(in crate::node) engine_write_ms: u64,
}

/// The default describes a member of a release before 0.5.0, which says nothing.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::node) struct Fitness {
    /// The usual time of a sync of its log.
    pub(in crate::node) sync_ms: Option<u64>,
    pub(in crate::node) waits: Waits,
    /// Its disk hangs or is nearly full, its engine is being rewritten, or it is stopping.
    pub(in crate::node) is_impaired: bool,
    /// It has recently handed leadership over because of its disk.
    pub(in crate::node) is_on_probation: bool,
    /// Its `replica-priority` is 0.
    pub(in crate::node) declines: bool,
    pub(in crate::node) applied: Option<u64>,
    /// It is connected to a majority of voters that have reported no hang.
    pub(in crate::node) has_majority: bool,
    /// The term that it leads.
    pub(in crate::node) leads: Option<u64>,
}

impl Fitness {
    /// Whether its syncs are so slow that `other` should lead instead.
    pub(in crate::node) fn is_slower_than(&self, other: &Fitness) -> bool {
        let times = self.sync_ms.zip(other.sync_ms);
        times.is_some_and(|(own, other)| is_slower(own, other))
    }

    /// Whether it would not be slower even at half its speed. The margin keeps leadership from
    /// moving back and forth.
    pub(in crate::node) fn keeps_up_with(&self, other: &Fitness) -> bool {
        let sync_ms = self.sync_ms.map(|ms| ms.saturating_mul(2));
        !Fitness { sync_ms, ..*self }.is_slower_than(other)
    }

    pub(in crate::node) fn has_long_syncs(&self) -> bool {
        self.sync_ms.is_some_and(|ms| is_slower(ms, 0))
    }
}

/// The members that have answered.
pub(in crate::node) type Survey = BTreeMap<NodeId, Fitness>;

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
        Fitness {
            sync_ms: Some(self.log.activity().usual_flush_time().as_millis() as u64),
            waits: self.vitals.waits(),
            is_impaired: self.vitals.hang().is_some()
                || self.disk.is_below()
                || self.is_rewriting()
                || self.willingness.is_stopping.load(Relaxed),
            is_on_probation: self.vitals.is_on_probation(),
            declines: self.willingness.declines.load(Relaxed),
            applied: Some(self.machine.progress().current().index),
            has_majority: self.is_majority(|id| {
                let link = |member: Member| self.peers.connected_for(id, &member.raft_addr);
                id == self.id
                    || self.vitals.hang_of(id).is_none() && self.member(id).and_then(link).is_some()
            }),
            leads: match self.leadership() {
                Leadership::Mine { term } if self.has_leader() => Some(term),
                _ => None,
            },
        }
    }

    pub(in crate::node) fn answer_fitness(&self) -> Response {
        let json = serde_json::to_string(&self.fitness()).expect("plain data serializes");
        Response::Reply(Reply::bulk(json))
    }

    /// Asks the other voters for their fitness.
    pub(in crate::node) async fn survey(&self, peers: &RequestClient, deadline: Instant) -> Survey {
        let others = self.voters().into_iter().filter(|id| *id != self.id);
        let asked = others.map(|id| async move {
            let member = self.member(id)?;
            let patience = deadline.saturating_duration_since(Instant::now());
            let asked = peers.call(id, &member.raft_addr, Request::Fitness.encode(), patience);
            match self.understand(asked.await).ok()? {
                Response::Reply(Reply::Bulk(json)) => {
                    Some((id, serde_json::from_slice(&json).ok()?))
                }
                Response::Stands => Some((id, Fitness::default())),
                _ => None,
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}
