//! LEAVE on the leader: remove a member's vote, then the member, and notify it.

use std::collections::BTreeSet;

use kvd_core::crash_point;
use openraft::ChangeMembers;
use tokio::time::Instant;

use super::{ChangeError, Membership, NOBODY};
use crate::node::messages::Request;
use crate::raft::NodeId;

impl Membership {
    /// Removes a member, on the leader.
    pub(super) async fn leave_here(
        &self,
        id: NodeId,
        name: &str,
        begun: &mut bool,
    ) -> Result<(), ChangeError> {
        let _one = self.change.lock().await;
        self.settled().await?;
        let id = match self.find(name) {
            Some((now, _)) if id == NOBODY => now,
            _ => id,
        };
        let Some(member) = self.core.member(id) else {
            if id == NOBODY {
                *begun = true;
                self.forget_intent(name).await?;
            }
            // The member is already gone, which counts as success.
            return Ok(());
        };
        if self.core.voters() == BTreeSet::from([id]) {
            return Err(ChangeError::because(format_args!(
                "'{name}' is the last member and cannot leave"
            )));
        }
        if id == self.core.id {
            // A leader does not remove itself; its successor does.
            self.core
                .hand_over(None)
                .await
                .map_err(ChangeError::because)?;
            return Err(ChangeError::NotLeader);
        }
        // An unfinished JOIN would add the member again.
        *begun = true;
        self.forget_intent(name).await?;
        crash_point!("leave_before");
        self.remove_member(id).await?;
        crash_point!("leave_taken_out");
        tracing::info!(member = %name, "member left");
        // Raft does not notify a removed node. An unreachable one finds out when it greets its
        // peers.
        let deadline = Instant::now() + self.core.settings.hold;
        if self
            .core
            .ask(id, &member, &Request::Removed, deadline)
            .await
            .is_err()
        {
            tracing::warn!(member = %name, "cannot notify the removed member");
        }
        crash_point!("leave_told");
        Ok(())
    }

    /// Demotes a member, then removes it. Idempotent.
    pub(super) async fn remove_member(&self, id: NodeId) -> Result<(), ChangeError> {
        let one = BTreeSet::from([id]);
        if self.core.voters().contains(&id) {
            self.change_members(ChangeMembers::RemoveVoters(one.clone()), false)
                .await?;
            crash_point!("leave_no_voter");
        }
        if self.core.member(id).is_some() {
            self.change_members(ChangeMembers::RemoveNodes(one), false)
                .await?;
        }
        Ok(())
    }
}
