//! The map of all shards and their slots. Each shard keeps a copy, and merges those of the others.

use xxhash_rust::xxh3::xxh3_64;

use crate::keyspace::{SlotRange, SlotSet};
use crate::wire::Wire;
use crate::wire_struct;

/// Identifies a shard. Unlike its cluster id, it stays when the shard is replaced.
pub type ShardId = u64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Map {
    /// Identifies the set of shards, so that maps of different sets are never merged.
    pub id: u128,
    /// In the order of their ids. A removed shard stays, so that an older map cannot bring it back.
    pub shards: Vec<Shard>,
    /// In order, and covering every slot.
    pub runs: Vec<Run>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shard {
    pub id: ShardId,
    pub name: String,
    pub cluster: u128,
    /// How often it was replaced.
    pub generation: u64,
    /// Rises when its members change. Only the shard itself raises it.
    pub version: u64,
    pub is_removed: bool,
    pub members: Vec<Member>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    pub name: String,
    pub raft_addr: String,
    pub plain_addr: Option<String>,
    pub tls_addr: Option<String>,
}

/// Consecutive slots with one owner and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    pub range: SlotRange,
    pub owner: ShardId,
    /// Only the owner raises it, so the higher one is the newer.
    pub epoch: u64,
    /// The owner was replaced by a cluster without these keys, and does not serve them.
    pub is_lost: bool,
}

wire_struct!(Shard {
    id,
    name,
    cluster,
    generation,
    version,
    is_removed,
    members
});
wire_struct!(Member {
    id,
    name,
    raft_addr,
    plain_addr,
    tls_addr
});
wire_struct!(Run {
    range,
    owner,
    epoch,
    is_lost
});

impl Wire for Map {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.shards.put(out);
        self.runs.put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let map = Map {
            id: Wire::take(input)?,
            shards: Wire::take(input)?,
            runs: Wire::take(input)?,
        };
        let end = map.runs.iter().try_fold(0, |next, run| {
            (run.range.first == next && map.shard(run.owner).is_some())
                .then_some(run.range.last + 1)
        });
        let is_sorted = map.shards.is_sorted_by(|a, b| a.id < b.id);
        (is_sorted && end == Some(SlotRange::ALL.last + 1)).then_some(map)
    }
}

/// The same slots in order, in as few ranges as possible.
pub fn joined(ranges: impl IntoIterator<Item = SlotRange>) -> Vec<SlotRange> {
    let mut ranges = Vec::from_iter(ranges);
    ranges.sort_unstable();
    ranges.dedup_by(|next, last| {
        let touches = next.first <= last.last + 1;
        if touches {
            last.last = last.last.max(next.last);
        }
        touches
    });
    ranges
}

pub(super) fn overlap(a: SlotRange, b: SlotRange) -> bool {
    a.first <= b.last && b.first <= a.last
}

impl Member {
    /// Where it serves TLS clients, or else plain ones.
    pub fn client_addr(&self, tls: bool) -> Option<&str> {
        if tls {
            &self.tls_addr
        } else {
            &self.plain_addr
        }
        .as_deref()
    }
}

impl Map {
    /// A set of one shard, which owns every slot.
    pub fn new(id: u128, first: Shard) -> Self {
        let all = Run {
            range: SlotRange::ALL,
            owner: first.id,
            epoch: 1,
            is_lost: false,
        };
        Map {
            id,
            shards: vec![first],
            runs: vec![all],
        }
    }

    pub fn shard(&self, id: ShardId) -> Option<&Shard> {
        self.shards.iter().find(|shard| shard.id == id)
    }

    /// The shards that are in use. One that gained slots while it was being removed still is.
    pub fn live(&self) -> impl Iterator<Item = &Shard> {
        let is_live = |shard: &&Shard| !shard.is_removed || self.has_slots(shard.id);
        self.shards.iter().filter(is_live)
    }

    pub fn named(&self, name: &str) -> Option<&Shard> {
        self.live().find(|shard| shard.name == name)
    }

    pub fn of_cluster(&self, cluster: u128) -> Option<&Shard> {
        self.live().find(|shard| shard.cluster == cluster)
    }

    /// Whether it has slots, lost or not.
    pub fn has_slots(&self, id: ShardId) -> bool {
        self.runs.iter().any(|run| run.owner == id)
    }

    pub fn run_at(&self, slot: u16) -> &Run {
        &self.runs[self.runs.partition_point(|run| run.range.last < slot)]
    }

    /// The slots that a shard serves, or else those that it has lost, in as few ranges as possible.
    pub fn ranges_of(&self, id: ShardId, lost: bool) -> Vec<SlotRange> {
        let runs = (self.runs.iter()).filter(|run| (run.owner, run.is_lost) == (id, lost));
        joined(runs.map(|run| run.range))
    }

    pub fn slots_of(&self, id: ShardId) -> SlotSet {
        SlotSet::of(self.ranges_of(id, false))
    }

    /// All slots, cut wherever a run of this map or one of `others` begins or ends.
    pub(super) fn pieces(&self, others: impl IntoIterator<Item = SlotRange>) -> Vec<SlotRange> {
        let ranges = self.runs.iter().map(|run| run.range).chain(others);
        let mut cuts = Vec::from_iter(ranges.flat_map(|range| [range.first, range.last + 1]));
        cuts.sort_unstable();
        cuts.dedup();
        let piece = |&[first, end]: &[u16; 2]| SlotRange {
            first,
            last: end - 1,
        };
        cuts.array_windows().map(piece).collect()
    }

    /// The runs that have slots in `range`.
    pub fn runs_in(&self, range: SlotRange) -> impl Iterator<Item = &Run> {
        (self.runs.iter()).filter(move |run| overlap(run.range, range))
    }

    /// An epoch above that of every slot in `range`.
    pub fn next_epoch(&self, range: SlotRange) -> u64 {
        self.runs_in(range).map(|run| run.epoch).fold(0, u64::max) + 1
    }

    /// The config epoch that cluster clients see for a shard. No two shards have the same.
    ///
    /// Clients take an unchanged one as proof that the shard has gained no slots. A map does not tell
    /// which slots a shard had before, so every move and claim raises the epochs of all shards.
    pub fn config_epoch(&self, id: ShardId) -> u64 {
        let of_run = |run: &Run| run.epoch.saturating_mul(run.range.count() as u64);
        let generations = self.shards.iter().map(|shard| shard.generation);
        let changes =
            (self.runs.iter().map(of_run).chain(generations)).fold(0, u64::saturating_add);
        let rank = self.shards.iter().filter(|shard| shard.id < id).count();
        (changes.saturating_mul(self.shards.len() as u64)).saturating_add(rank as u64)
    }

    /// Whether it says nothing about the slots; see [`stand_in_map`](super::stand_in_map).
    pub fn is_of_stand_in(&self) -> bool {
        self.runs.iter().all(|run| run.epoch == 0)
    }

    /// Equal for equal maps.
    pub fn fingerprint(&self) -> u64 {
        xxh3_64(&self.encode())
    }

    pub(super) fn assign(&mut self, new: Run) {
        let cuts = [new.range.first, new.range.last + 1];
        self.rebuild(
            cuts,
            |slot, old| if new.range.contains(slot) { new } else { old },
        );
    }

    /// Adds a shard, or takes what is newer in this description of it.
    pub fn learn_shard(&mut self, new: &Shard) {
        let age = |shard: &Shard| (shard.generation, shard.cluster, shard.version);
        match self.shards.binary_search_by_key(&new.id, |shard| shard.id) {
            Ok(at) => {
                let old = &mut self.shards[at];
                let is_removed = old.is_removed || new.is_removed;
                if age(new) > age(old) {
                    old.clone_from(new);
                }
                old.is_removed = is_removed;
            }
            Err(at) => self.shards.insert(at, new.clone()),
        }
    }

    /// Takes what is newer in `other`. The shard `own` gains and loses slots only by its own steps.
    pub fn merge(&mut self, other: &Map, own: Option<ShardId>) {
        other
            .shards
            .iter()
            .for_each(|shard| self.learn_shard(shard));
        let cuts = other.runs.iter().map(|run| run.range.first);
        self.rebuild(cuts, |slot, old| {
            let new = *other.run_at(slot);
            let is_own = own.is_some_and(|own| own == old.owner || own == new.owner);
            if new.epoch > old.epoch && !is_own {
                new
            } else {
                old
            }
        });
    }

    /// Cuts the runs before the slots in `cuts`, and replaces each piece by what `change` makes of
    /// its first slot and its old run.
    pub(super) fn rebuild(
        &mut self,
        cuts: impl IntoIterator<Item = u16>,
        change: impl Fn(u16, Run) -> Run,
    ) {
        let mut cuts: Vec<u16> = (self.runs.iter().map(|run| run.range.first))
            .chain(cuts)
            .chain([SlotRange::ALL.last + 1])
            .collect();
        cuts.sort_unstable();
        cuts.dedup();
        let mut runs: Vec<Run> = Vec::new();
        for &[first, end] in cuts.array_windows() {
            let (new, last) = (change(first, *self.run_at(first)), end - 1);
            match runs.last_mut() {
                Some(run)
                    if *run
                        == (Run {
                            range: run.range,
                            ..new
                        }) =>
                {
                    run.range.last = last
                }
                _ => runs.push(Run {
                    range: SlotRange { first, last },
                    ..new
                }),
            }
        }
        self.runs = runs;
    }
}
