//! Which shard a timeline's cluster was, and which other clusters it knew as shards.
//!
//! This needs no replay. A base begins with the shard's map, and each step that brings another
//! cluster into the map names it.

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;

use kvd_core::keyspace::snapshot::StreamError;
use kvd_core::shards::{Map, Shard, ShardId, ShardState, Step};

use super::piece::{Piece, is_damage};
use super::{Archive, Point, Timeline};
use crate::progress::Bars;
use crate::raft::apply::entries::inspect::shard_steps;

/// The time of something that the archive does not show to have happened.
pub(super) const NEVER: u64 = u64::MAX;

/// A cluster's time as one shard. A cluster that is removed and added again has several.
#[derive(Debug, Default)]
pub(super) struct Tenure {
    pub(super) timeline: u128,
    pub(super) cluster: u128,
    pub(super) set: u128,
    pub(super) shard: ShardId,
    /// It did not serve before this time; 0 if nothing proves that for any time.
    pub(super) from_ms: u64,
    /// The start of the cluster's next tenure.
    pub(super) until_ms: u64,
    /// No shard had been replaced in one of the maps with which it served.
    pub(super) is_original: bool,
    /// The client address of a member, by which an operator can recognise it.
    pub(super) addr: Option<String>,
    /// Every shard and cluster that its map has had.
    pub(super) known: BTreeSet<(ShardId, u128)>,
}

impl Tenure {
    pub(super) fn knows(&self, other: &Tenure) -> bool {
        self.set == other.set && self.known.contains(&(other.shard, other.cluster))
    }

    /// `None` is the end of the archive.
    pub(super) fn covers(&self, time_ms: Option<u64>) -> bool {
        (self.from_ms..self.until_ms).contains(&time_ms.unwrap_or(NEVER - 1))
    }
}

impl Archive {
    /// The tenures of a timeline, oldest first. There is at least one. Damaged pieces are passed
    /// over, so a cluster may have known more.
    pub(super) fn tenures(&self, timeline: &Timeline, bars: Bars) -> io::Result<Vec<Tenure>> {
        let mut reader = TenureReader {
            archive: self,
            timeline,
            bars,
            tenures: Vec::new(),
        };
        let (mut next, mut previous_ms, mut previous) = (0, 0, None);
        for base in &timeline.bases {
            let Some(state) = self.shard_state_in(base)? else {
                continue;
            };
            // Generations only rise, so no cluster came and went between two equal lists.
            let shards = state.map.shards.iter();
            let clusters: Vec<_> = shards.map(|it| (it.cluster, it.generation)).collect();
            if previous.as_ref() != Some(&clusters) {
                reader.read_steps(next..=base.last)?;
            }
            let is_copy = state.is_copy_in(timeline.folder.cluster);
            let from_ms = if is_copy { NEVER } else { previous_ms };
            reader.enter(state.own().id, &state.map, from_ms);
            (next, previous_ms, previous) = (base.last + 1, base.end_ms, Some(clusters));
        }
        reader.read_steps(next..=u64::MAX)?;
        if reader.tenures.is_empty() {
            return Ok(vec![reader.unknown()]);
        }
        Ok(reader.tenures)
    }

    /// `None` if the base is damaged, or is not that of a shard.
    pub(super) fn shard_state_in(&self, base: &Piece) -> io::Result<Option<ShardState>> {
        let body = base.open(&self.store).map_err(StreamError::Io);
        match body.and_then(|mut body| ShardState::of_snapshot(&mut body)) {
            Ok(state) => Ok(state.filter(|state| !state.is_stand_in())),
            Err(StreamError::Io(error)) if !is_damage(&error) => Err(error),
            Err(_) => Ok(None),
        }
    }
}

struct TenureReader<'a> {
    archive: &'a Archive,
    timeline: &'a Timeline,
    bars: Bars,
    tenures: Vec<Tenure>,
}

impl TenureReader<'_> {
    fn unknown(&self) -> Tenure {
        Tenure {
            timeline: self.timeline.id,
            cluster: self.timeline.folder.cluster,
            until_ms: NEVER,
            ..Tenure::default()
        }
    }

    fn read_steps(&mut self, indexes: RangeInclusive<u64>) -> io::Result<()> {
        let (mut next, last) = indexes.into_inner();
        let mut pieces = self.timeline.logs.clone();
        pieces.retain(|piece| piece.last >= next && piece.first <= last);
        let bytes = pieces.iter().map(|piece| piece.bytes).sum();
        let bar = (self.bars)("tracing the shards", Some(bytes));
        for (piece, entries) in self.archive.read_logs(&pieces) {
            bar.inc(piece.bytes);
            let entries = match entries {
                Err(error) if is_damage(&error) => continue,
                entries => entries?,
            };
            for (entry, time_ms) in entries.iter().zip(piece.times(&entries)) {
                let index = entry.log_id.index;
                if (next..=last).contains(&index) {
                    next = index + 1;
                    for step in shard_steps(entry) {
                        self.follow(&step, Point { index, time_ms });
                    }
                }
            }
        }
        Ok(())
    }

    fn follow(&mut self, step: &Step, at: Point) {
        match step {
            // Each addition of a shard repeats it. The first shard had all keys before it, too.
            Step::Found(set, first) if self.tenures.iter().all(|it| it.from_ms == NEVER) => {
                self.enter(first.id, &Map::new(*set, first.clone()), 0);
            }
            Step::Enlist(id, map, _) | Step::Rejoin(id, map) | Step::ReplaceEmpty(id, map, _) => {
                self.enter(*id, map, self.earliest_from(at));
            }
            Step::Resume(resumption) => {
                let (id, map) = resumption.place();
                self.enter(id, map, self.earliest_from(at));
            }
            Step::Learn(map) | Step::Witness(_, map, _) => self.learn(&map.shards),
            Step::Replace(shard, _) => self.learn([shard]),
            Step::Admit(admission) => self.learn(admission.shards()),
            _ => {}
        }
    }

    /// The time of `point`, unless time was reset below it afterwards.
    fn earliest_from(&self, point: Point) -> u64 {
        let later = (self.timeline.logs.iter()).filter(|log| log.first > point.index);
        later.map(|log| log.begin_ms).fold(point.time_ms, u64::min)
    }

    /// Notes that the cluster is this shard of the map, or a copy of it if `from_ms` is [`NEVER`].
    fn enter(&mut self, shard: ShardId, map: &Map, from_ms: u64) {
        let new = Tenure {
            set: map.id,
            shard,
            from_ms,
            ..self.unknown()
        };
        let tenure = match self.tenures.last_mut() {
            Some(last) if (last.set, last.shard) == (map.id, shard) => last,
            Some(last) => {
                last.until_ms = from_ms;
                self.tenures.push_mut(new)
            }
            None => self.tenures.push_mut(new),
        };
        if tenure.from_ms == NEVER {
            tenure.from_ms = from_ms;
        }
        tenure.is_original |= from_ms != NEVER && map.shards.iter().all(|it| it.generation == 0);
        self.learn(&map.shards);
    }

    fn learn<'s>(&mut self, shards: impl IntoIterator<Item = &'s Shard>) {
        let Some(tenure) = self.tenures.last_mut() else {
            return;
        };
        for shard in shards {
            tenure.known.insert((shard.id, shard.cluster));
            if shard.cluster == tenure.cluster
                && let Some(member) = shard.members.first()
            {
                tenure.addr = member.plain_addr.clone().or(member.tls_addr.clone());
            }
        }
    }
}
