//! This node's copy of its shard's state, and what it has last heard of the other shards.
//!
//! Connections use it to hold or redirect requests. It may be stale, so it never allows anything:
//! apply and every read check the ownership in their own state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{Arc, Mutex};

use kvd_core::keyspace::{Phase, SlotRange};
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use kvd_core::shards::{Member, Shard, ShardId, ShardState, Step};
use kvd_core::wire_struct;
use tokio::sync::watch;

use crate::env::Watched as _;

/// Set before the first state with other shards is visible, and never cleared.
const WAS_SHARED: u8 = 1;
const REPLACING: u8 = 2;

const FENCE_PREFIX: &str = "CLUSTERDOWN ";

#[derive(Default)]
pub struct Routing {
    /// [`WAS_SHARED`] and [`REPLACING`].
    doubts: AtomicU8,
    /// Locked while a table is made from it.
    own: Mutex<Own>,
    table: watch::Sender<Option<Arc<Table>>>,
    sightings: Mutex<BTreeMap<ShardId, Sighting>>,
    /// The members of other shards at whose address another cluster has last answered.
    displaced: Mutex<BTreeSet<u64>>,
    pub(crate) counters: Counters,
    /// The server has `cluster-enabled no`, so cluster clients cannot use it.
    pub(crate) is_standalone: AtomicBool,
}

/// What this node has found out about its cluster since it opened it.
#[derive(Default)]
struct Own {
    cluster: u128,
    /// The shards that have not answered yet; `None` until each has been asked.
    unheard: Option<BTreeSet<ShardId>>,
    /// With the generation of the shard that it is about, and the step that records it.
    finding: Option<(Finding, u64, Step)>,
}

/// Why a cluster that has been a shard must not serve.
#[derive(Debug, Clone)]
pub(crate) enum Finding {
    Replaced,
    /// With the evidence.
    Diverged(String),
}

/// A shard's state after some applied entry.
pub struct Table {
    pub state: ShardState,
    /// Of its map.
    pub(crate) fingerprint: u64,
    /// The error for requests on keys, if this cluster must not serve as that shard.
    pub(crate) fence: Option<Reply>,
    /// The fence is for good, because another cluster is that shard now.
    pub(crate) is_replaced: bool,
    /// The step that makes this node's fence part of the state, until it is.
    pub(crate) pending: Option<Step>,
    has_asked: bool,
}

impl Table {
    /// Whether requests on keys wait, because the node has yet to ask the other shards.
    pub(crate) fn is_checking(&self) -> bool {
        !self.has_asked && self.fence.is_none() && self.state.is_shared()
    }

    /// Whether the shard is removed or replaced, so that the others send it no Pub/Sub messages.
    pub(crate) fn is_forsaken(&self) -> bool {
        self.state.is_removed() || self.is_replaced
    }

    /// Whether it is fenced until SHARD REPLACE.
    pub(crate) fn awaits_replace(&self) -> bool {
        self.fence.is_some() && !self.is_replaced
    }
}

/// Since the node has started. It counts the moves that it has led.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) moves: AtomicU64,
    pub(crate) aborted_moves: AtomicU64,
    pub(crate) moved_slots: AtomicU64,
    pub(crate) moved_keys: AtomicU64,
    pub(crate) moved_bytes: AtomicU64,
    /// Command batches that have waited for a move.
    pub(crate) holds: AtomicU64,
}

/// What a member says about its cluster at the moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) cluster: u128,
    /// The member that reports.
    pub(crate) reporter: u64,
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    /// The members that it cannot reach.
    pub(crate) down: Vec<u64>,
    pub(crate) keys: Option<u64>,
    /// With the other side of the move.
    pub(crate) moving: Option<(Phase, (SlotRange, ShardId))>,
    /// Of its map.
    pub(crate) fingerprint: u64,
}

wire_struct!(Report {
    cluster,
    reporter,
    leader,
    term,
    down,
    keys,
    moving,
    fingerprint
});

/// A member's users and functions, in a form that shards can compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Digests {
    pub(crate) users: u128,
    /// A client must log in to use keys.
    pub(crate) needs_login: bool,
    /// `None` until the member has read them.
    pub(crate) libraries: Option<u128>,
}

wire_struct!(Digests {
    users,
    needs_login,
    libraries
});

#[derive(Debug, Clone)]
pub(crate) struct Sighting {
    pub(crate) report: Report,
    /// Whether the latest attempt got an answer. Otherwise the report is an earlier one.
    pub(crate) is_reachable: bool,
    /// Why it serves no keys, by the latest answer.
    pub(crate) fence: Option<String>,
    /// Of the latest answer; `None` from 0.3.0.
    pub(crate) digests: Option<Digests>,
}

impl Routing {
    /// Whether requests have to be checked. Any view that was taken before a `false` has no shards.
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.doubts.load(SeqCst) != 0
    }

    /// `None` in a cluster that was never a shard.
    pub fn table(&self) -> Option<Arc<Table>> {
        self.table.current()
    }

    /// The table, while there are other shards.
    pub(crate) fn shared(&self) -> Option<Arc<Table>> {
        let table = self.any().then(|| self.table())?;
        table.filter(|table| table.state.is_shared())
    }

    pub fn changes(&self) -> watch::Receiver<Option<Arc<Table>>> {
        self.table.subscribe()
    }

    /// Forgets the table before a cluster's state is opened.
    pub(crate) fn reset(&self, cluster: u128) {
        *self.own.locked() = Own {
            cluster,
            ..Own::default()
        };
        self.install(None);
    }

    /// Must precede the publication of a state with other shards.
    pub(crate) fn expect_shards(&self) {
        self.doubts.fetch_or(WAS_SHARED, SeqCst);
    }

    /// Has requests checked while a snapshot is installed, which is visible before its table is.
    pub(crate) fn while_replacing(&self) -> impl Drop + '_ {
        struct Replacing<'r>(&'r AtomicU8);

        impl Drop for Replacing<'_> {
            fn drop(&mut self) {
                self.0.fetch_and(!REPLACING, SeqCst);
            }
        }

        self.doubts.fetch_or(REPLACING, SeqCst);
        Replacing(&self.doubts)
    }

    pub(crate) fn install(&self, state: Option<ShardState>) {
        self.publish(&self.own.locked(), state);
    }

    fn publish(&self, own: &Own, state: Option<ShardState>) {
        let table = state.map(|state| own.table(state));
        if table.as_ref().is_some_and(|table| table.state.is_shared()) {
            self.expect_shards();
        }
        let fence = table.as_ref().and_then(|table| table.fence.clone());
        let before = self.table.send_replace(table.map(Arc::new));
        if let Some(Reply::Error(text)) = &fence
            && before.is_none_or(|before| before.fence != fence)
        {
            tracing::warn!("this cluster is fenced: {}", &text[FENCE_PREFIX.len()..]);
        }
    }

    fn update(&self, change: impl FnOnce(&mut Own)) {
        let mut own = self.own.locked();
        change(&mut own);
        self.publish(&own, self.table().map(|table| table.state.clone()));
    }

    /// Fences this node at once. `step` does so for the whole cluster, but needs a quorum.
    pub(crate) fn fence(&self, state: &ShardState, finding: Finding, step: Step) {
        self.update(|own| own.finding = Some((finding, state.own().generation, step)));
    }

    /// Lets requests on keys go on, now that every other shard has been asked.
    pub(crate) fn end_check(&self, unheard: Vec<ShardId>) {
        self.update(|own| own.unheard = Some(unheard.into_iter().collect()));
    }

    /// The shard's leader has answered, and its map has been judged.
    pub(crate) fn note_heard(&self, id: ShardId) {
        if let Some(unheard) = &mut self.own.locked().unheard {
            unheard.remove(&id);
        }
    }

    pub(crate) fn has_heard(&self, id: ShardId) -> bool {
        (self.own.locked().unheard.as_ref()).is_some_and(|unheard| !unheard.contains(&id))
    }

    pub(crate) fn has_heard_all(&self) -> bool {
        let table = self.table().filter(|table| table.fence.is_none());
        table.is_some_and(|it| it.state.others().all(|shard| self.has_heard(shard.id)))
    }

    /// Records whether the member's own shard has answered at its address, or another cluster.
    pub(crate) fn note_address(&self, member: u64, is_its_own: bool) {
        let mut displaced = self.displaced.locked();
        match is_its_own {
            true => displaced.remove(&member),
            false => displaced.insert(member),
        };
    }

    /// Where clients are sent for a member of another shard.
    pub(crate) fn client_addr<'m>(&self, member: &'m Member, tls: bool) -> Option<&'m str> {
        let displaced = self.displaced.locked();
        (member.client_addr(tls)).filter(|_| !displaced.contains(&member.id))
    }

    /// Records a shard's answer, or that it gave none.
    pub(crate) fn record(
        &self,
        shard: &Shard,
        report: Option<Report>,
        fence: Option<String>,
        digests: Option<Digests>,
    ) {
        let is_reachable = report.is_some();
        let report = report.or_else(|| Some(self.sighting(shard)?.report));
        let report = report.unwrap_or(Report {
            cluster: shard.cluster,
            ..Report::default()
        });
        let sighting = Sighting {
            report,
            is_reachable,
            fence,
            digests,
        };
        self.sightings.locked().insert(shard.id, sighting);
    }

    /// Whether the node has yet to ask one of the other shards for its leader.
    pub(crate) fn has_unseen_shard(&self) -> bool {
        let table = self.shared().filter(|table| table.fence.is_none());
        table.is_some_and(|it| {
            it.state
                .others()
                .any(|shard| self.sighting(shard).is_none())
        })
    }

    pub(crate) fn sighting(&self, shard: &Shard) -> Option<Sighting> {
        let sighting = self.sightings.locked().get(&shard.id).cloned();
        sighting.filter(|sighting| sighting.report.cluster == shard.cluster)
    }

    /// The members of another shard, the most likely to lead first.
    pub(crate) fn contacts<'s>(&self, shard: &'s Shard) -> Vec<&'s Member> {
        let report = self.sighting(shard).map(|it| it.report).unwrap_or_default();
        let mut members = Vec::from_iter(&shard.members);
        members.sort_by_key(|member| {
            let id = member.id;
            (
                report.leader != Some(id),
                report.reporter != id,
                report.down.contains(&id),
            )
        });
        members
    }

    /// The reply for a slot that this shard does not own.
    pub(crate) fn redirect(&self, state: &ShardState, slot: u16, tls: bool) -> Reply {
        let run = state.map.run_at(slot);
        let owner = state.map.shard(run.owner).filter(|_| !run.is_lost);
        let contacts = owner.map_or(Vec::new(), |owner| self.contacts(owner));
        let addr = contacts.iter().find_map(|it| self.client_addr(it, tls));
        // Clients split at the last colon and do not expect brackets around an IPv6 host.
        Reply::error(match addr.and_then(kvd_core::address::parse) {
            Some((host, port)) => format!("MOVED {slot} {}:{port}", kvd_core::address::bare(host)),
            None => "CLUSTERDOWN Hash slot not served".to_owned(),
        })
    }
}

impl Own {
    fn table(&self, state: ShardState) -> Table {
        let recorded = match state.divergence() {
            _ if state.is_superseded() => Some(Finding::Replaced),
            evidence => evidence.map(|it| Finding::Diverged(it.to_owned())),
        };
        let found = (self.finding.as_ref()).filter(|(_, generation, _)| {
            recorded.is_none() && *generation == state.own().generation
        });
        let finding = recorded.or(found.map(|(finding, ..)| finding.clone()));
        let (name, is_copy) = (&state.own().name, state.is_copy_in(self.cluster));
        let reason = match &finding {
            _ if !state.is_shared() => None,
            _ if state.is_stand_in() => Some(format!(
                "this cluster is in the place of {name}, but is not that shard; it serves after \
                 'kvd shard replace'"
            )),
            _ if is_copy => Some(format!(
                "this is a restored copy of {name}; it serves after 'kvd shard replace'"
            )),
            Some(Finding::Replaced) => Some(format!(
                "{name} has been replaced by another cluster; stop this one"
            )),
            Some(Finding::Diverged(evidence)) => Some(format!(
                "this is an earlier state of {name}: {evidence}; it serves after 'kvd shard replace'"
            )),
            None => None,
        };
        Table {
            is_replaced: reason.is_some() && !is_copy && matches!(finding, Some(Finding::Replaced)),
            fence: reason.map(|reason| Reply::error(format!("{FENCE_PREFIX}{reason}"))),
            pending: found.map(|(.., step)| step.clone()),
            has_asked: self.unheard.is_some(),
            fingerprint: state.map.fingerprint(),
            state,
        }
    }
}

/// The error for a request that has waited too long for [`Table::is_checking`] to end.
pub(crate) fn still_checking() -> Reply {
    Reply::error("CLUSTERDOWN this node has not yet compared its slots with the other shards")
}
