//! A node's adoption by another cluster, and its removal from its own.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvd_core::crash_point;
use kvd_core::keyspace::State;
use kvd_core::level::FEATURE_LEVEL;
use kvd_core::resp::Reply;
use tokio::time::timeout;

use super::Lifecycle;
use crate::data_dir::Stage;
use crate::exit_code;
use crate::node::core::Core;
use crate::node::membership::removed_error;
use crate::node::messages::Response;
use crate::raft::Member;

/// How long a node may take to apply its log before another cluster adopts it.
const SETTLE_TIME: Duration = Duration::from_secs(5);

impl Lifecycle {
    /// Joins another cluster, if this node has no data to lose.
    pub(in crate::node) async fn adopt(self: &Arc<Self>, cluster: u128, name: String) -> Response {
        let _one = self.changing.lock().await;
        let identity = self.identity();
        if identity.stage == Stage::Removed {
            return Response::Reply(removed_error(&name));
        }
        if identity.cluster != cluster {
            crash_point!("adopt_before");
            if let Err(reason) = self.give_up_own_cluster(&name).await {
                return Response::Reply(Reply::error(reason));
            }
            crash_point!("adopt_given_up");
            let adopted =
                self.resources
                    .dir
                    .lock()
                    .adopt(cluster, &name, self.setup.settings.addresses());
            if let Err(error) = adopted {
                (self.setup.fatal)(exit_code::of_data_dir(&error), &error.to_string());
                return Response::Refused;
            }
            tracing::info!(cluster = %format!("{cluster:032x}"), %name, "adopted by a cluster");
            crash_point!("adopt_wiped");
            if let Err(error) = self.open().await {
                (self.setup.fatal)(crate::node::error::of_start(&error), &error.to_string());
                return Response::Refused;
            }
        }
        crash_point!("adopt_after");
        let member = Member {
            name,
            ..self.setup.settings.member()
        };
        Response::Adopted {
            id: identity.node,
            member,
            level: FEATURE_LEVEL,
            was_member: identity.cluster == cluster && identity.member,
        }
    }

    /// Stops the cluster of one that this node bootstrapped, if nothing was ever written to it.
    pub(super) async fn give_up_own_cluster(&self, name: &str) -> Result<(), String> {
        let keeps = || {
            Err(format!(
                "ERR '{name}' holds data of its own or belongs to another cluster; start it on an \
                 empty data directory"
            ))
        };
        let is_used = |core: &Core| self.used.load(Ordering::SeqCst) || holds_something(core);
        let Some(core) = self.core() else {
            // A node that is out of service still has its data.
            return match self.identity().stage {
                Stage::Joining => Ok(()),
                _ => keeps(),
            };
        };
        // Any peer can trigger this, so keep serving until the node is almost certainly blank.
        if is_used(&core) || !is_settled(&core).await || is_used(&core) {
            return keeps();
        }
        drop(core);
        let running = self.replace_running(None);
        let Some(running) = running else {
            return keeps();
        };
        self.slot.set(None);
        // The core is withdrawn, so nothing can be proposed after this check.
        if is_settled(&running.services.core).await && !is_used(&running.services.core) {
            self.resources.audience.all_changed();
            return running.end().await.map_err(|error| error.to_string());
        }
        self.slot
            .set(Some(Arc::new(running.services.core.raft.clone())));
        self.replace_running(Some(running));
        keeps()
    }

    pub(in crate::node) async fn removed(&self) -> Response {
        let _one = self.changing.lock().await;
        crash_point!("removed_before");
        let update = self
            .resources
            .dir
            .lock()
            .update(|identity| identity.stage = Stage::Removed);
        if let Err(error) = update {
            (self.setup.fatal)(exit_code::of_data_dir(&error), &error.to_string());
            return Response::Refused;
        }
        crash_point!("removed_noted");
        // Log before clients see the error.
        tracing::warn!("this node was removed from its cluster and has stopped serving");
        self.withdraw().await;
        crash_point!("removed_after");
        Response::Reply(Reply::Ok)
    }

    /// Takes this node out of service until its next start. Returns whether it was in service.
    pub(super) async fn withdraw(&self) -> bool {
        let running = self.replace_running(None);
        let Some(running) = running else { return false };
        self.slot.set(None);
        // No further invalidations will be sent.
        self.resources.audience.all_changed();
        if let Err(error) = running.end().await {
            tracing::error!(%error, "the engine could not be closed");
        }
        true
    }
}

/// Waits until the whole log is applied, and returns whether it is. A new node may still have its
/// bootstrap entries pending.
async fn is_settled(core: &Core) -> bool {
    let last = core.log.stats().last_index;
    let mut progress = core.machine.progress();
    let settled = progress.wait_for(|progress| progress.index >= last);
    drop(timeout(SETTLE_TIME, settled).await);
    core.machine.position().index() == core.log.stats().last_index
}

/// Whether the node has ever taken a write, or has other members.
fn holds_something(core: &Core) -> bool {
    let status = core.status();
    let alone = status.members.iter().all(|member| member.id == core.id);
    let used = match core.machine.store().read() {
        Ok(view) => State::read(&view).map_or(true, |state| state.used),
        Err(_) => true,
    };
    !alone || used
}
