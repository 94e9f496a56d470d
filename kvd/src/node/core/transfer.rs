//! Leadership transfer to a voter that has caught up.

use std::time::Duration;

use kvd_core::crash_point;
use tokio::time::{Instant, sleep, timeout};

use super::fitness::{Fitness, Survey};
use super::{Core, Leadership};
use crate::raft::NodeId;

/// A member has caught up when it lacks at most this many entries.
pub(in crate::node) const CAUGHT_UP_LAG_MAX: u64 = 1024;

const RETRY_AFTER: Duration = Duration::from_millis(50);

/// A member that takes longer to report its fitness is the last choice.
const SURVEY_TIME: Duration = Duration::from_millis(250);

/// Each of the votes may have to wait for a running sync, and then for its own.
const SYNCS_PER_TRANSFER: u32 = 6;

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
        let survey = match to {
            Some(_) => Survey::new(),
            None => self.survey(&self.peers, Instant::now() + SURVEY_TIME).await,
        };
        // A new leader does not know its followers' progress yet.
        let deadline = Instant::now() + self.peer_timeout();
        let next = loop {
            match self.successor(&survey, |id| to.is_none_or(|to| to == id)) {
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

    /// The most suitable next leader among the `eligible` voters that have caught up. Its disk
    /// counts first, then its priority, then its log.
    pub(in crate::node) fn successor(
        &self,
        survey: &Survey,
        eligible: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let status = self.status();
        let recent_ms = self.peer_timeout().as_millis() as u64;
        let candidates = status
            .members
            .iter()
            .filter(|member| member.voter && member.id != self.id)
            .filter(|member| eligible(member.id) && !member.is_down)
            .filter(|member| member.heard_ms.is_some_and(|ms| ms < recent_ms))
            .filter_map(|member| Some((member.matched?, member.id)))
            .filter(|(matched, _)| matched + CAUGHT_UP_LAG_MAX >= status.last_log);
        let rank = |fitness: &Fitness| {
            let is_quick = !survey.values().any(|other| fitness.is_slower_than(other));
            (!fitness.is_impaired, is_quick, !fitness.declines)
        };
        let best = candidates.max_by_key(|(matched, id)| (survey.get(id).map(rank), *matched));
        best.map(|(_, id)| id)
    }
}
