//! Proposes the steps that fill, refill, empty and discard search indexes.
//!
//! Every member applies a step, so a refill needs room on all of them. The leader asks them for it
//! while a refill is pending, and [`policy`] decides.

mod policy;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use futures_util::future::join_all;
use kvd_core::is_held;
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use kvd_core::search::{IndexBacklog, StepScope};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::policy::Situation;
use crate::env::Watched as _;
use crate::metrics::status::{Details, IndexRefill};
use crate::node::core::{Core, Leadership};
use crate::node::disk::DiskRoom;
use crate::node::peer::status::{ask_status, deadline};
use crate::node::time::Timekeeper;
use crate::node::write::Proposer;
use crate::raft::apply::entries::batch::META_INDEX;
use crate::raft::entry::GroupBuilder;
use crate::raft::{Member, NodeId};

/// The pause between two steps, and between two looks for work.
const STEP_INTERVAL: Duration = Duration::from_millis(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A discarded refill does not begin again for this long. The time grows fourfold with each discard,
/// in case an engine needs much more space than the estimate.
const REST_MIN: Duration = Duration::from_secs(2);
const REST_MAX: Duration = Duration::from_secs(3600);

/// The fields of a member's status that show its room.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RoomReport {
    details: Details,
    /// `None` before release 0.6.0.
    room: Option<DiskRoom>,
}

/// Drives the background work of search indexes while this node leads.
#[derive(new)]
pub(in crate::node) struct Indexer {
    core: Arc<Core>,
    time: Arc<Timekeeper>,
    proposer: Arc<Proposer>,
    #[new(default)]
    refill: watch::Sender<Option<IndexRefill>>,
    /// The last answer of each peer; `None` until all have been asked.
    #[new(default)]
    peer_rooms: Mutex<Option<BTreeMap<NodeId, DiskRoom>>>,
}

impl Indexer {
    /// The pending refill, if this node leads.
    pub(in crate::node) fn refill(&self) -> Option<IndexRefill> {
        self.refill.current()
    }

    pub(in crate::node) async fn run(self: Arc<Self>) {
        // A peer that does not answer must not delay the steps.
        tokio::join!(self.run_steps(), self.watch_peer_rooms());
    }

    async fn run_steps(&self) {
        let mut rest = REST_MIN;
        let mut rests_until = Instant::now();
        loop {
            let mut pause = POLL_INTERVAL;
            if let Some(scope) = self.next_step(Instant::now() < rests_until).await
                && self.propose(scope).await
            {
                while is_held!("index_step") {
                    sleep(POLL_INTERVAL).await;
                }
                pause = STEP_INTERVAL;
                if scope == StepScope::DiscardRefills {
                    tracing::warn!("discarded the refill of a search index, to free disk space");
                    rests_until = Instant::now() + rest;
                    rest = (4 * rest).min(REST_MAX);
                }
            }
            sleep(pause).await;
            if !self.core.machine.has_indexes() {
                self.core.until_active().await;
            }
        }
    }

    async fn next_step(&self, is_resting: bool) -> Option<StepScope> {
        let term = match self.core.leadership() {
            Leadership::Mine { term } if self.core.machine.has_indexes() => term,
            _ => {
                self.publish(None);
                return None;
            }
        };
        let level = self.core.feature_level();
        let backlog = self
            .core
            .read_state(move |view| IndexBacklog::read(view, level));
        let backlog = backlog.await?;
        let situation = Situation {
            backlog: &backlog,
            level,
            rooms: self.rooms(),
            is_leader_full: self.core.disk.is_below(),
            is_resting,
        };
        self.publish(situation.refill());
        let scope = situation.scope();
        let now_ms = self.time.leader_time(term).await?;
        backlog.needs_step(scope, now_ms).then_some(scope)
    }

    /// Returns whether the step was applied.
    async fn propose(&self, scope: StepScope) -> bool {
        let mut step = GroupBuilder::internal();
        step.command(&[META_INDEX, &[scope as u8]]);
        let written = self.proposer.propose(step.finish()).await;
        written.is_ok_and(|written| written.outcome.replies() == [Reply::Ok])
    }

    fn publish(&self, refill: Option<IndexRefill>) {
        let problem = refill.as_ref().and_then(IndexRefill::problem);
        let before = self.refill.send_replace(refill);
        if let Some(problem) = problem
            && before.is_none_or(|before| before.waits_for.is_none())
        {
            tracing::warn!("{problem}");
        }
    }

    /// By the members' names. A peer that has never answered is left out.
    fn rooms(&self) -> Option<Vec<(String, DiskRoom)>> {
        let mut rooms = self.peer_rooms.locked().clone()?;
        rooms.insert(self.core.id, self.core.disk.budget().room());
        let members = self.core.members().into_iter();
        let named = members.filter_map(|(id, member)| Some((member.name, *rooms.get(&id)?)));
        Some(named.collect())
    }

    async fn watch_peer_rooms(&self) {
        let mut refill = self.refill.subscribe();
        while refill.wait_for(Option::is_some).await.is_ok() {
            // Right after a start, the guard does not know the engine's reserve yet.
            self.core.measure_disk().await;
            while refill.current().is_some() {
                let members = self.core.members();
                let peers = members.iter().filter(|(id, _)| *id != self.core.id);
                let answers = join_all(peers.map(|(id, member)| self.ask_room(*id, member))).await;
                self.record_rooms(answers.into_iter().flatten());
                sleep(2 * POLL_INTERVAL).await;
            }
            *self.peer_rooms.locked() = None;
        }
    }

    /// A silent peer keeps its last measurement, but not its estimate for work in progress.
    fn record_rooms(&self, answers: impl Iterator<Item = (NodeId, DiskRoom)>) {
        let mut rooms = self.peer_rooms.locked();
        let rooms = rooms.get_or_insert_default();
        for room in rooms.values_mut() {
            room.pending_bytes = 0;
        }
        rooms.extend(answers);
    }

    async fn ask_room(&self, id: NodeId, member: &Member) -> Option<(NodeId, DiskRoom)> {
        let report: RoomReport = ask_status(&self.core, id, member, deadline(&self.core)).await?;
        let room = match report.room {
            Some(room) => room,
            None => self
                .core
                .disk
                .budget()
                .room_of_peer(report.details.disk?.free_bytes),
        };
        Some((id, room))
    }
}
