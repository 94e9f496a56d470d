//! Replicated JOIN intents, by which a new leader finishes its predecessor's membership changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::resp::Reply;
use openraft::ChangeMembers;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{CHANGE_TIMEOUT, ChangeError, JOIN_INTENTS, Membership};
use crate::env::{self, Watched as _};
use crate::node::core::Leadership;
use crate::node::types::{JoinRequest, Reading};
use crate::raft::apply::entries::executor::META_DELETE;
use crate::raft::entry::GroupBuilder;

/// How often the leader resumes pending JOINs.
const RESUME_INTERVAL: Duration = Duration::from_secs(2);

/// The suffix of an intent to add a learner.
const NONVOTER: &str = " NONVOTER";

/// Encodes the stored value of a JOIN intent.
pub(super) fn intended(raft_addr: &str, voter: bool) -> String {
    let suffix = if voter { "" } else { NONVOTER };
    format!("{raft_addr}{suffix}")
}

impl Membership {
    /// On the leader, finishes changes that a predecessor began or that outlasted their client.
    pub(in crate::node) async fn run_intents(self: Arc<Self>) {
        let mut changes = self.core.leadership_changes();
        let mut told = BTreeSet::new();
        loop {
            let leads = matches!(*changes.borrow_and_update(), Leadership::Mine { .. });
            if leads {
                self.finish_change_of_voters().await;
                self.resume_joins(&mut told).await;
            }
            tokio::select! {
                biased;
                changed = changes.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    // An earlier leader may have started a JOIN.
                    *self.change.lock().await = true;
                }
                () = sleep(RESUME_INTERVAL), if leads => {}
            }
        }
    }

    /// Resumes each pending JOIN. `told` holds the names that were already logged.
    async fn resume_joins(&self, told: &mut BTreeSet<String>) {
        let mut open = self.change.lock().await;
        if !*open {
            return;
        }
        let last = self.core.log.stats().last_index;
        let Ok(intents) = self.intents().await else {
            return;
        };
        // An uncommitted intent may still be in the log.
        *open = !intents.is_empty() || self.core.machine.progress().current().index < last;
        drop(open);
        told.retain(|name| intents.iter().any(|request| request.name == *name));
        for request in &intents {
            let name = &request.name;
            match timeout(CHANGE_TIMEOUT, self.resume_join(request)).await {
                // The next leader resumes it.
                Ok(Ok(true) | Err(ChangeError::NotLeader)) => {}
                Ok(Ok(false) | Err(ChangeError::Away(_) | ChangeError::StillPending)) | Err(_) => {
                    if told.insert(name.clone()) {
                        tracing::info!(member = %name, "JOIN continues until the node has caught up");
                    }
                }
                Ok(Err(ChangeError::Refused(reply))) => {
                    let reason = match &reply {
                        Reply::Error(text) => text,
                        _ => "refused",
                    };
                    tracing::warn!(member = %name, %reason, "abandoned an interrupted JOIN");
                }
            }
        }
    }

    /// Leaves a joint configuration that a leader up to 0.5.0 entered. Until then every decision
    /// needs both majorities.
    async fn finish_change_of_voters(&self) {
        if self.core.configurations() <= 1 {
            return;
        }
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let finish = async {
            let _one = self.change.lock().await;
            self.settled().await?;
            if self.core.configurations() <= 1 {
                return Ok(());
            }
            // Moves to the target voters, and removes the former ones from the membership.
            let nobody_else = ChangeMembers::AddVoterIds(BTreeSet::new());
            self.change_members(nobody_else, false).await?;
            tracing::info!("finished an interrupted membership change");
            Ok::<(), ChangeError>(())
        };
        match timeout_at(deadline, finish).await {
            // The next leader resumes it.
            Ok(Ok(()) | Err(ChangeError::NotLeader | ChangeError::StillPending)) => {}
            Ok(Err(ChangeError::Refused(reason) | ChangeError::Away(reason))) => {
                tracing::warn!(?reason, "cannot finish an interrupted membership change");
            }
            Err(_) => tracing::warn!("cannot finish an interrupted membership change"),
        }
    }

    /// The pending JOINs, on the leader.
    pub(super) async fn intents(&self) -> Result<Vec<JoinRequest>, ChangeError> {
        let index = self.settled().await?;
        let mut progress = self.core.machine.progress();
        let applied = progress.wait_for(|progress| progress.index >= index);
        applied.await.map_err(|_| ChangeError::NotLeader)?;
        self.applied_intents().await
    }

    /// Whether the applied state has a pending JOIN of this name.
    pub(super) async fn is_awaited(&self, name: &str) -> bool {
        let intents = self.applied_intents().await.unwrap_or_default();
        intents.iter().any(|request| request.name == name)
    }

    async fn applied_intents(&self) -> Result<Vec<JoinRequest>, ChangeError> {
        let store = self.core.machine.store().clone();
        let found = env::blocking(&*self.core.env.workers, move || {
            // Metadata does not expire, so the times are irrelevant.
            let reading = Reading::new(store.read()?, 0, 0);
            reading.view()?.systems(JOIN_INTENTS)
        });
        // Engine errors can be ignored here, because a node with a failing engine soon stops.
        let found = found
            .await
            .ok_or(ChangeError::NotLeader)?
            .map_err(|error| {
                tracing::error!(%error, "cannot read the pending JOINs");
                ChangeError::NotLeader
            })?;
        let requests = found.into_iter().map(|(name, intended)| {
            let intended = String::from_utf8_lossy(&intended).into_owned();
            let name = name.strip_prefix(JOIN_INTENTS).unwrap_or(&name).to_owned();
            match intended.strip_suffix(NONVOTER) {
                Some(addr) => JoinRequest {
                    name,
                    raft_addr: addr.to_owned(),
                    voter: false,
                },
                None => JoinRequest {
                    name,
                    raft_addr: intended,
                    voter: true,
                },
            }
        });
        Ok(requests.collect())
    }

    /// Deletes an intent. Without a quorum this is left to the next leader.
    pub(super) async fn forget_intent(&self, name: &str) -> Result<(), ChangeError> {
        let mut group = GroupBuilder::internal();
        group.command(&[META_DELETE, format!("{JOIN_INTENTS}{name}").as_bytes()]);
        self.bookkeep(group)
            .await
            .map_err(|_| ChangeError::NotLeader)
    }

    pub(super) async fn bookkeep(&self, group: GroupBuilder) -> Result<(), ChangeError> {
        self.proposer
            .propose(group.finish())
            .await
            .map_err(ChangeError::Refused)?;
        Ok(())
    }
}
