//! This node's copy of its shard's state, and what it has last heard of the other shards.
//!
//! Connections use it to hold or redirect requests. It may be stale, so it never allows anything:
//! apply and every read check the ownership in their own state.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};

use kvd_core::keyspace::{Phase, SlotRange};
use kvd_core::resp::Reply;
use kvd_core::shards::{Member, Shard, ShardId, State};
use kvd_core::wire_struct;
use tokio::sync::watch;

use crate::env::Watched as _;

/// Set before the first state with other shards is visible, and never cleared.
const WAS_SHARED: u8 = 1;
const REPLACING: u8 = 2;

#[derive(Default)]
pub struct Routing {
    /// [`WAS_SHARED`] and [`REPLACING`].
    doubts: AtomicU8,
    /// The id of the cluster that the node is in.
    cluster: Mutex<u128>,
    table: watch::Sender<Option<Arc<Table>>>,
    sightings: Mutex<BTreeMap<ShardId, Sighting>>,
    pub(crate) counters: Counters,
    /// The server has `cluster-enabled no`, so cluster clients cannot use it.
    pub(crate) is_standalone: AtomicBool,
}

/// A shard's state after some applied entry.
pub struct Table {
    pub state: State,
    /// Of its map.
    pub(crate) fingerprint: u64,
    /// The error for requests on keys, if this cluster must not serve as that shard.
    pub(crate) fence: Option<Reply>,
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

#[derive(Debug, Clone)]
pub(crate) struct Sighting {
    pub(crate) report: Report,
    /// Whether the latest attempt got an answer. Otherwise the report is an earlier one.
    pub(crate) is_reachable: bool,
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
        *self.cluster.lock().expect("no panic while held") = cluster;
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

    pub(crate) fn install(&self, state: Option<State>) {
        let cluster = *self.cluster.lock().expect("no panic while held");
        let table = state.map(|state| Table {
            fence: fence(&state, cluster),
            fingerprint: state.map.fingerprint(),
            state,
        });
        if table.as_ref().is_some_and(|table| table.state.is_shared()) {
            self.expect_shards();
        }
        self.table.send_replace(table.map(Arc::new));
    }

    /// Records a shard's answer, or that it gave none.
    pub(crate) fn record(&self, shard: &Shard, report: Option<Report>) {
        let is_reachable = report.is_some();
        let report = report.or_else(|| Some(self.sighting(shard)?.report));
        let report = report.unwrap_or(Report {
            cluster: shard.cluster,
            ..Report::default()
        });
        let sighting = Sighting {
            report,
            is_reachable,
        };
        self.sightings().insert(shard.id, sighting);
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
        let sighting = self.sightings().get(&shard.id).cloned();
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
    pub(crate) fn redirect(&self, state: &State, slot: u16, tls: bool) -> Reply {
        let run = state.map.run_at(slot);
        let owner = state.map.shard(run.owner).filter(|_| !run.is_lost);
        let contacts = owner.map_or(Vec::new(), |owner| self.contacts(owner));
        let addr = contacts.iter().find_map(|member| member.client_addr(tls));
        // Clients split at the last colon and do not expect brackets around an IPv6 host.
        Reply::error(match addr.and_then(kvd_core::address::parse) {
            Some((host, port)) => format!("MOVED {slot} {}:{port}", kvd_core::address::bare(host)),
            None => "CLUSTERDOWN Hash slot not served".to_owned(),
        })
    }

    fn sightings(&self) -> MutexGuard<'_, BTreeMap<ShardId, Sighting>> {
        self.sightings.lock().expect("no panic while held")
    }
}

fn fence(state: &State, cluster: u128) -> Option<Reply> {
    let name = &state.own().name;
    let reason = if !state.is_shared() {
        return None;
    } else if state.is_copy_in(cluster) {
        format!("this is a restored copy of {name}; it serves after 'kvd shard replace'")
    } else if state.is_superseded() {
        format!("{name} has been replaced by another cluster; stop this one")
    } else {
        return None;
    };
    Some(Reply::error(format!("CLUSTERDOWN {reason}")))
}
