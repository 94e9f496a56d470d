//! Passes a SHARD command to the leader, and there to the part that executes it.

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use kvd_core::command::session::shard::{Replacement, Request as Command};
use kvd_core::resp::{Reply, refusal};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::link::Call;
use super::{Mover, Outcome, RETRY_AFTER, ShardNode};
use crate::node::core::{AskError, Core};
use crate::node::messages::Response;
use crate::node::setup::NodeMetrics;
use crate::node::shared_dir::SharedDir;
use crate::outcome;

/// How long a follower waits for its leader's reply. The transport detects a dead leader sooner.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// Answers SHARD commands, and the calls of other shards.
#[derive(new)]
pub(in crate::node) struct ShardPort {
    pub(super) core: Arc<Core>,
    pub(super) shard: Arc<ShardNode>,
    mover: Arc<Mover>,
    pub(super) metrics: Arc<NodeMetrics>,
    dir: SharedDir,
    /// Held by a SHARD REPLACE, so that a repeated one finds its outcome.
    #[new(default)]
    replacing: Mutex<()>,
}

impl ShardPort {
    /// Passes a command on to the leader, unless any member can answer it.
    pub(in crate::node) async fn execute(&self, command: Command) -> Outcome<Reply> {
        let is_local = command == Command::Status;
        let deadline = Instant::now() + self.core.settings.hold;
        while !is_local && !self.shard.leads() {
            if let Some((id, leader)) = self.core.other_leader() {
                let request = Call::Command(command.clone()).into_request();
                let late = Instant::now() + COMMAND_TIME_MAX;
                match self.core.ask(id, &leader, &request, late).await {
                    Ok(Response::Reply(reply)) => {
                        // The client's next command may be a local read of what has changed.
                        drop(timeout(self.core.peer_timeout(), self.shard.catch_up()).await);
                        return Ok(reply);
                    }
                    Ok(Response::Refused) | Err(AskError::NotSent) => {}
                    _ => return Err(outcome::answer_lost()),
                }
            }
            if Instant::now() >= deadline {
                return Err(outcome::cluster_down());
            }
            sleep(RETRY_AFTER).await;
        }
        self.execute_here(command).await
    }

    pub(super) async fn execute_here(&self, command: Command) -> Outcome<Reply> {
        match command {
            Command::Status => Ok(Reply::text(self.fresh_status().await.to_json())),
            Command::Sync => self.shard.sync_command().await,
            Command::Add(addition) => self.shard.add(addition).await,
            Command::Move(request) if request.is_check => self.mover.check_move(request).await,
            Command::Move(request) => self.mover.move_slots(request).await,
            Command::Measure(range) => self.mover.measure(range).await,
            Command::Remove(name) => Box::pin(self.shard.remove(&name)).await,
            Command::Replace(replacement) => Box::pin(self.replace(replacement)).await,
            Command::Claim(range) => self.shard.claim(range).await,
            Command::Pause(token, time_ms) => self.mover.pause(token, time_ms).await,
            Command::Reserve(token, time_ms) => self.mover.reserve(token, time_ms).await,
        }
    }

    async fn replace(&self, request: Replacement) -> Outcome<Reply> {
        self.await_own_addresses().await?;
        let _one = self.replacing.lock().await;
        self.shard.replace(request).await
    }

    /// A restored node has the default addresses in its membership until it has announced its own.
    async fn await_own_addresses(&self) -> Outcome {
        let deadline = Instant::now() + self.core.settings.hold;
        while self.dir.identity().addresses != Some(self.core.settings.addresses()) {
            if Instant::now() >= deadline {
                return refusal("TRYAGAIN this node has not announced its addresses yet");
            }
            sleep(RETRY_AFTER).await;
        }
        Ok(())
    }
}
