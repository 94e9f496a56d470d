//! A node as a member of a shard: SHARD commands, moves, and the exchange of maps.
//!
//! Everything here only proposes the steps of `kvd_core::shards`, which decide. A task that is
//! cancelled or outlives its leadership therefore breaks nothing.

mod admin;
mod answer;
mod digests;
mod gossip;
mod link;
mod mover;
mod port;
mod remove;
mod replace;
mod status;
mod survey;
mod witness;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use kvd_core::command::Failure;
use kvd_core::keyspace::View;
use kvd_core::resp::{Reply, refusal};
use kvd_core::shards::{Chunk, Copier, Member, Step};
use kvd_core::wire::Wire as _;
use tokio::time::{Instant, timeout};

use self::digests::DigestCache;
pub(super) use self::link::fuzz_calls;
pub(super) use self::mover::Mover;
pub(super) use self::port::ShardPort;
use super::core::{Core, Leadership};
use super::membership::feature_level::Levels;
use super::peer::client_addrs::ClientAddrs;
use super::read::Barrier;
use super::write::Proposer;
use crate::access::Access;
use crate::raft::apply::entries::batch::META_SHARD;
use crate::raft::apply::position::Position;
use crate::raft::entry::GroupBuilder;
use crate::routing::{Routing, Table};
use crate::{env, outcome};

/// The delay before a refused call is repeated.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// How long a step may wait behind scripts, and for a node that has been taken out of service.
const STEP_TIME_MAX: Duration = Duration::from_secs(120);

/// The size of one entry of the copy. The target's own writers wait behind it.
const CHUNK_BYTES: usize = 256 << 10;

/// `Err` is the reply for the client.
type Outcome<T = ()> = Result<T, Reply>;

/// The text of an error without its prefix.
fn reason(error: &Reply) -> &str {
    match error {
        Reply::Error(text) => text.split_once(' ').map_or(text, |(_, reason)| reason),
        _ => "an unexpected reply",
    }
}

/// This member, in its role for the shard: it commits steps, and keeps in touch with the other shards.
#[derive(new)]
pub(super) struct ShardNode {
    core: Arc<Core>,
    barrier: Arc<Barrier>,
    proposer: Arc<Proposer>,
    levels: Arc<Levels>,
    routing: Arc<Routing>,
    access: Arc<Access>,
    addrs: Arc<ClientAddrs>,
    #[new(default)]
    digests: Mutex<DigestCache>,
}

impl ShardNode {
    /// Runs the background work, once the cluster is a shard.
    pub(super) async fn run(self: Arc<Self>) {
        let is_shard = self
            .routing()
            .changes()
            .wait_for(Option::is_some)
            .await
            .is_ok();
        if is_shard {
            tokio::join!(
                Box::pin(self.check_start()),
                Box::pin(self.gossip()),
                Box::pin(self.record_fences()),
            );
        }
    }

    fn routing(&self) -> &Routing {
        &self.routing
    }

    fn leads(&self) -> bool {
        matches!(self.core.leadership(), Leadership::Mine { .. })
    }

    /// Waits until this node has applied every acknowledged entry. Returns the leader's time.
    async fn catch_up(&self) -> Outcome<u64> {
        let core = &self.core;
        let reading = self.barrier.pass().await?;
        // The table follows the state by a moment.
        let index = reading.index();
        let time_ms = reading.now_ms();
        drop(reading);
        let applied = core.applied(index, Instant::now() + core.settings.hold);
        applied.await.ok_or_else(outcome::no_majority)?;
        Ok(time_ms)
    }

    /// The current table of a shard that has others and may serve.
    async fn serving_table(&self) -> Outcome<Arc<Table>> {
        self.catch_up().await?;
        let Some(table) = self.routing().shared() else {
            return refusal("ERR this cluster has no other shard; see 'kvd shard add'");
        };
        table.fence.clone().map_or(Ok(table), Err)
    }

    /// Proposes a step, and waits until this node has applied it. A refusal is an error.
    async fn commit(&self, step: &Step) -> Outcome<Reply> {
        let core = &self.core;
        let mut group = GroupBuilder::internal();
        group.command(&[META_SHARD, &step.encode()]);
        let deadline = Instant::now() + STEP_TIME_MAX;
        let proposed = timeout(STEP_TIME_MAX, self.proposer.propose(group.finish()));
        let written = proposed.await.map_err(|_| outcome::no_majority())??;
        let applied = core.applied(written.index, deadline).await;
        match applied.and(written.outcome.replies().last().cloned()) {
            Some(reply) if !reply.is_error() => Ok(reply),
            failed => Err(failed.unwrap_or_else(outcome::no_majority)),
        }
    }

    /// Reads the applied state on a worker.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View<'_>) -> Result<T, Failure> + Send + 'static,
    ) -> Outcome<T> {
        let store = self.core.machine.store().clone();
        let job = move || {
            let stored = store.read().map_err(Failure::Engine)?;
            let time_ms = Position::time_of(stored.mark());
            read(&View::new(&stored, time_ms, time_ms)?)
        };
        match env::blocking(&*self.core.env.workers, job).await {
            Some(Ok(value)) => return Ok(value),
            Some(Err(Failure::Answer(reply))) => return Err(reply),
            Some(Err(Failure::Engine(error))) => self.core.engine_failed(&error),
            None => {}
        }
        refusal("ERR internal error")
    }

    async fn next_chunk(&self, mut copier: Copier) -> Outcome<(Copier, Option<Chunk>)> {
        self.read(move |view| copier.next(view, CHUNK_BYTES).map(|chunk| (copier, chunk)))
            .await
    }

    /// Deletes the records that a move has left, in bounded entries.
    async fn discard_leftovers(&self) -> Outcome {
        while self
            .routing()
            .table()
            .is_some_and(|it| it.state.has_leftovers())
        {
            self.commit(&Step::Discard).await?;
        }
        Ok(())
    }

    /// This cluster's members. For one that is down, the addresses in `known` are the better ones.
    fn members(&self, known: &[Member]) -> Vec<Member> {
        Vec::from_iter(self.core.status().members.into_iter().map(|peer| {
            let same = |it: &&Member| it.id == peer.id && it.raft_addr == peer.member.raft_addr;
            let kept = known.iter().find(same).filter(|_| peer.is_down);
            kept.cloned().unwrap_or_else(|| Member {
                id: peer.id,
                plain_addr: self.addrs.client_addr(peer.id, &peer.member, false),
                tls_addr: self.addrs.client_addr(peer.id, &peer.member, true),
                name: peer.member.name,
                raft_addr: peer.member.raft_addr,
            })
        }))
    }
}
