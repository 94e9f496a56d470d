//! How a node without a cluster gets one: it asks members to add it, or it bootstraps a new cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::resp::Reply;
use tokio::time::{Instant, sleep};

use super::Lifecycle;
use crate::data_dir::{Stage, new_ids};
use crate::node::membership::CHANGE_TIMEOUT;
use crate::node::messages::{Request, Response};
use crate::node::types::JoinRequest;
use crate::outcome::Fate;
use crate::raft::transport::{CallError, RequestClient};
use crate::{exit_code, outcome};

/// The interval between a joining node's requests.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// How often the other initial members are asked whether they have a cluster.
const CONFIRM_AGAIN_AFTER: Duration = Duration::from_millis(200);

impl Lifecycle {
    /// Bootstraps a cluster of one on a node that has no cluster, and replies with its id.
    pub(in crate::node) async fn bootstrap(self: &Arc<Self>) -> Reply {
        let this = self.clone();
        // Spawned, so that it finishes even if the client disconnects.
        let bootstrapped = crate::env::spawn(async move { this.bootstrap_here().await });
        bootstrapped.await.unwrap_or_else(|_| internal())
    }

    /// Asks the members at these Raft addresses to add this node, if it has no cluster. Returns the
    /// first definite reply.
    pub(in crate::node) async fn enter(self: &Arc<Self>, members: Vec<String>) -> Reply {
        // A leader may have adopted it and then refused it.
        if self.identity().stage != Stage::Joining {
            return self.unready();
        }
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let peers = self.peers_to_ask();
        let mut last = Reply::error("ERR failed to connect to cluster for join, please check logs");
        loop {
            for addr in &members {
                match self.ask_for_entry(&peers, addr).await {
                    Ok(Reply::Error(text)) => {
                        let refusal = Reply::Error(text);
                        if outcome::fate(&refusal) != Some(Fate::NotDone) {
                            return refusal;
                        }
                        last = refusal;
                    }
                    Ok(reply) => return reply,
                    Err(error) => {
                        tracing::warn!(member = %addr, %error, "not added to the cluster yet")
                    }
                }
            }
            if Instant::now() >= deadline {
                // A leader that has adopted the node continues the JOIN.
                return match self.identity().cluster {
                    0 => last,
                    _ => outcome::join_goes_on(),
                };
            }
            sleep(ASK_AGAIN_AFTER).await;
        }
    }

    /// Asks the members at these addresses to add this node, until one has.
    pub(super) async fn ask_to_join(self: Arc<Self>, members: Vec<String>) {
        let peers = self.peers_to_ask();
        // Each member's last refusal, so that it is logged once.
        let mut said = BTreeMap::new();
        loop {
            for addr in &members {
                if self.identity().stage != Stage::Joining {
                    return;
                }
                let refusal = match self.ask_for_entry(&peers, addr).await {
                    Ok(Reply::Error(text)) => text.into_owned(),
                    Ok(_) => continue,
                    Err(error) => error.to_string(),
                };
                if said.get(addr) != Some(&refusal) {
                    tracing::warn!(member = %addr, %refusal, "not added to the cluster yet");
                    said.insert(addr, refusal);
                }
            }
            sleep(ASK_AGAIN_AFTER).await;
        }
    }

    /// Bootstraps a cluster once all the other initial members confirm that they have none. If one
    /// has a cluster, this node has lost its disk, and asks to join instead.
    pub(super) async fn bootstrap_with(self: Arc<Self>, members: Vec<String>) {
        let peers = self.peers_to_ask();
        let mut logged = Vec::new();
        while self.identity().cluster == 0 {
            let asked = members.iter().map(|addr| peers.identify(0, addr));
            let answers = futures_util::future::join_all(asked).await;
            if let Some(peer) = answers.iter().flatten().find(|peer| peer.cluster != 0) {
                tracing::warn!(member = %peer.name, "the cluster exists already; asking to join it");
                break;
            }
            let silent: Vec<String> = std::iter::zip(&members, answers)
                .filter_map(|(addr, answer)| Some(format!("{addr} ({})", answer.err()?)))
                .collect();
            if silent.is_empty() {
                self.bootstrap_here().await;
                return;
            }
            if silent != logged {
                tracing::warn!(
                    unreachable = %silent.join(", "),
                    "waiting for every initial member to confirm that it has no cluster; \
                     --force-bootstrap starts a new cluster without them"
                );
                logged = silent;
            }
            sleep(CONFIRM_AGAIN_AFTER).await;
        }
        self.ask_to_join(members).await;
    }

    fn peers_to_ask(self: &Arc<Self>) -> RequestClient {
        RequestClient::new(self.context(self.gate()))
    }

    /// Sends a JOIN for this node to one member.
    async fn ask_for_entry(&self, peers: &RequestClient, addr: &str) -> Result<Reply, CallError> {
        let settings = &self.setup.settings;
        let request = Request::Join(JoinRequest {
            name: settings.name.clone(),
            raft_addr: settings.announce_raft_addr.clone(),
            voter: true,
        });
        let answer = peers
            .call(0, addr, request.encode(), CHANGE_TIMEOUT)
            .await?;
        Ok(match Response::decode(answer) {
            Ok(Response::Reply(reply)) => reply,
            // The peer has no cluster or no leader.
            _ => outcome::cluster_down(),
        })
    }

    async fn bootstrap_here(self: &Arc<Self>) -> Reply {
        let _one = self.changing.lock().await;
        let identity = self.identity();
        if identity.stage != Stage::Joining || identity.cluster != 0 {
            return self.unready();
        }
        let (_, cluster) = new_ids(&self.setup.env.random);
        let noted = self.resources.dir.lock().update(|identity| {
            identity.cluster = cluster;
            identity.stage = Stage::Founding;
        });
        if let Err(error) = noted {
            (self.setup.fatal)(exit_code::of_data_dir(&error), &error.to_string());
            return internal();
        }
        if let Err(error) = self.open().await {
            (self.setup.fatal)(crate::node::error::of_start(&error), &error.to_string());
            return internal();
        }
        Reply::simple(format!("OK {cluster:032x}"))
    }

    /// The error for a node that is not waiting for a cluster.
    fn unready(&self) -> Reply {
        match self.identity().stage {
            Stage::Removed => outcome::removed(),
            _ => Reply::error("ERR Already cluster member"),
        }
    }
}

fn internal() -> Reply {
    Reply::error("ERR internal error")
}
