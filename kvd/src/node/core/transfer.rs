//! Leadership transfer to a voter that has caught up.

use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::crash_point;
use tokio::time::{Instant, sleep, timeout};

use super::{Core, Leadership};
use crate::node::judge::{CURRENT_LAG_MAX_MS, judge};
use crate::node::messages::Request;
use crate::raft::NodeId;

/// A member has caught up when it lacks at most this many entries.
pub(in crate::node) const CAUGHT_UP_LAG_MAX: u64 = 1024;

const RETRY_AFTER: Duration = Duration::from_millis(50);

/// A member that takes longer to report its fitness is a late choice.
const SURVEY_TIME: Duration = Duration::from_millis(250);

/// Each of the votes may have to wait for a running sync, and then for its own.
const SYNCS_PER_TRANSFER: u32 = 6;

/// The peer timeouts that the others get for their election after an abdication.
const ABDICATION_TIMEOUTS: u32 = 4;

impl Core {
    /// Transfers leadership to another member, if this one leads and there is one.
    pub(in crate::node) async fn step_down(&self) {
        if matches!(self.leadership(), Leadership::Mine { .. }) && self.has_peers() {
            match self.hand_over(None).await {
                Ok(()) => tracing::info!("leadership handed over"),
                Err(reason) => tracing::warn!(%reason, "leadership transfer failed"),
            }
        }
    }

    /// Transfers leadership to a member that holds nearly the whole log and was heard recently.
    pub(in crate::node) async fn hand_over(&self, to: Option<NodeId>) -> Result<(), String> {
        let silent = self.survey(to).await;
        // A new leader does not know its followers' progress yet.
        let deadline = Instant::now() + self.peer_timeout();
        let next = loop {
            match self.successor(to, &silent) {
                Some(next) => break next,
                None if Instant::now() < deadline => sleep(RETRY_AFTER).await,
                None => {
                    return Err(match to {
                        Some(_) => "the member has not caught up enough to lead".to_owned(),
                        None => "no other member has caught up enough to lead".to_owned(),
                    });
                }
            }
        };
        self.transfer(next, to).await
    }

    /// Stops leading, even if `next` cannot receive the log. This node then sends no entries or
    /// heartbeats and does not campaign, until another member leads or a bounded time has passed.
    pub(in crate::node) async fn abdicate(&self, term: u64, next: NodeId) {
        let standing = self.log.standing();
        let _handover = standing.begin_handover();
        let mut changes = self.leadership_changes();
        let replaced = changes.wait_for(|now| matches!(now, Leadership::Other { .. }));
        let silence = async {
            // A transfer needs no disk, and stops the heartbeats. It fails only if Raft has stopped.
            drop(self.raft.trigger().transfer_leader(next).await);
            sleep(self.settings.election_timeout).await;
            // Each attempt to send entries would put the followers' election off.
            standing.abdicate(term);
            sleep(ABDICATION_TIMEOUTS * self.peer_timeout()).await;
        };
        tokio::select! {
            biased;
            _ = replaced => {}
            () = silence => {}
        }
    }

    /// Transfers leadership to `next`. It is an error if another member than `to` wins.
    async fn transfer(&self, next: NodeId, to: Option<NodeId>) -> Result<(), String> {
        let _handover = self.log.standing().begin_handover();
        crash_point!("transfer_before");
        self.raft
            .trigger()
            .transfer_leader(next)
            .await
            .map_err(|error| error.to_string())?;
        crash_point!("transfer_after");
        let mut changes = self.leadership_changes();
        let moved = changes.wait_for(|now| matches!(now, Leadership::Other { .. }));
        let disk_time = SYNCS_PER_TRANSFER * self.log.activity().usual_flush_time();
        let patience = self.settings.hold.min(2 * self.peer_timeout()) + disk_time;
        match timeout(patience, moved).await {
            Ok(Ok(now)) => match (&*now, to) {
                (Leadership::Other { id, .. }, Some(to)) if *id != to => {
                    Err("different node elected leader".to_owned())
                }
                _ => Ok(()),
            },
            _ => Err("transfer timed out".to_owned()),
        }
    }

    /// Renews the report of `only`, or else of all other voters. Returns those that do not answer.
    async fn survey(&self, only: Option<NodeId>) -> Vec<NodeId> {
        let others = self
            .voters()
            .into_iter()
            .filter(|id| *id != self.id && only.is_none_or(|only| only == *id));
        let asked = others.map(|id| async move {
            let answer = self
                .fetch_fitness(&self.peers, id, &Request::Fitness, SURVEY_TIME)
                .await;
            answer.is_none().then_some(id)
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// The `wanted` voter if it is current, or without a wish the best one.
    fn successor(&self, wanted: Option<NodeId>, silent: &[NodeId]) -> Option<NodeId> {
        let mut evidence = self.evidence();
        for (id, member) in &mut evidence.members {
            member.is_silent = silent.contains(id);
        }
        judge(&evidence).successors.into_iter().find(|id| {
            wanted.is_none_or(|wanted| {
                wanted == *id && evidence.members[id].lag_ms < CURRENT_LAG_MAX_MS
            })
        })
    }
}
