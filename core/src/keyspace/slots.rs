//! Which slots this cluster serves, once it is one of several shards.
//!
//! The keyspace knows only its own part: the owned slots, and the range that is moving. The other
//! shards and the steps of a move are in `shards`.

use std::fmt;

use super::encoding::SLOTS;
use super::{Failure, View};

/// The system key of the owned slots, as a [`SlotSet`].
pub(super) const OWNED_KEY: &str = "shards:owned";

/// The system key of the slots whose records stay although the shard does not own them.
pub(super) const KEPT_KEY: &str = "shards:kept";

/// While the slots are watched, a system key with this prefix names each range that was written.
pub(super) const WRITTEN_PREFIX: &str = "shards:written:";

const SET_BYTES: usize = SLOTS as usize / 8;

/// Consecutive slots; at least one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotRange {
    pub first: u16,
    pub last: u16,
}

impl SlotRange {
    pub const ALL: SlotRange = SlotRange {
        first: 0,
        last: SLOTS - 1,
    };

    /// `None` unless both are slots, in order.
    pub fn new(first: impl TryInto<u16>, last: impl TryInto<u16>) -> Option<Self> {
        let (first, last) = (first.try_into().ok()?, last.try_into().ok()?);
        (first <= last && last < SLOTS).then_some(SlotRange { first, last })
    }

    pub fn contains(self, slot: u16) -> bool {
        (self.first..=self.last).contains(&slot)
    }

    pub fn slots(self) -> std::ops::RangeInclusive<u16> {
        self.first..=self.last
    }

    /// The number of slots.
    pub fn count(self) -> usize {
        usize::from(self.last - self.first) + 1
    }
}

/// As CLUSTER NODES writes it: `5-9`, or `5`.
impl fmt::Display for SlotRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => write!(f, "{}", self.first),
            false => write!(f, "{}-{}", self.first, self.last),
        }
    }
}

/// One bit for each slot, the lowest bit of a byte first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotSet(Box<[u8; SET_BYTES]>);

impl Default for SlotSet {
    fn default() -> Self {
        SlotSet(Box::new([0; SET_BYTES]))
    }
}

impl SlotSet {
    pub fn of(ranges: impl IntoIterator<Item = SlotRange>) -> Self {
        let mut set = SlotSet::default();
        ranges.into_iter().for_each(|range| set.insert(range));
        set
    }

    pub fn insert(&mut self, range: SlotRange) {
        let mut slot = usize::from(range.first);
        while slot <= range.last.into() {
            let is_whole_byte = slot % 8 == 0 && slot + 7 <= range.last.into();
            self.0[slot / 8] |= if is_whole_byte { 0xff } else { 1 << (slot % 8) };
            slot += if is_whole_byte { 8 } else { 1 };
        }
    }

    #[inline]
    pub fn contains(&self, slot: u16) -> bool {
        self.0[usize::from(slot / 8)] >> (slot % 8) & 1 == 1
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(SlotSet(Box::<[u8]>::from(bytes).try_into().ok()?))
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0[..]
    }

    fn add(&mut self, other: &SlotSet) {
        (self.0.iter_mut().zip(&*other.0)).for_each(|(own, other)| *own |= other);
    }

    /// The parts of `within` that are not in the set.
    fn gaps(&self, within: SlotRange) -> Vec<SlotRange> {
        let mut gaps: Vec<SlotRange> = Vec::new();
        for slot in within.slots().filter(|slot| !self.contains(*slot)) {
            match gaps.last_mut() {
                Some(gap) if gap.last + 1 == slot => gap.last = slot,
                _ => gaps.extend(SlotRange::new(slot, slot)),
            }
        }
        gaps
    }
}

/// How far this shard's move has come. The first four are phases of a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The target is being asked.
    Preparing = 1,
    /// Writes are held, and expired keys are not removed.
    Frozen,
    /// A decision, which is kept until the target has acknowledged it.
    Moved,
    Aborted,
    /// The copy is arriving.
    Importing,
    /// The copy is complete. Only the source's decision ends this phase.
    Ready,
}

impl Phase {
    const ALL: [Phase; 6] = [
        Phase::Preparing,
        Phase::Frozen,
        Phase::Moved,
        Phase::Aborted,
        Phase::Importing,
        Phase::Ready,
    ];

    pub fn is_outgoing(self) -> bool {
        !matches!(self, Phase::Importing | Phase::Ready)
    }

    pub fn name(self) -> &'static str {
        match self {
            Phase::Preparing => "preparing",
            Phase::Frozen => "frozen",
            Phase::Moved => "moved",
            Phase::Aborted => "aborted",
            Phase::Importing => "importing",
            Phase::Ready => "ready",
        }
    }

    pub(crate) fn from_code(code: u64) -> Option<Phase> {
        Phase::ALL.into_iter().find(|phase| *phase as u64 == code)
    }
}

/// The part of the table of databases that is about slots. The default is a cluster without shards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SlotState {
    /// Rises with each change of the shard's state, other than its keys.
    pub version: u64,
    /// There are other shards, so commands are checked against the owned slots.
    pub is_shared: bool,
    /// No write is applied, whatever the slot.
    pub is_fenced: bool,
    /// The slots that clients write to are noted; see [`View::written_slots`].
    pub is_watched: bool,
    pub moving: Option<(Phase, SlotRange)>,
    /// The slots in this range that are not owned may have records, which no command sees.
    pub hidden: Option<SlotRange>,
}

impl SlotState {
    pub(super) fn encode(&self) -> [u64; 5] {
        let range = |range: Option<SlotRange>| {
            range.map_or(0, |it| 1 + (u64::from(it.first) << 14 | u64::from(it.last)))
        };
        [
            self.version,
            u64::from(self.is_shared)
                | u64::from(self.is_fenced) << 1
                | u64::from(self.is_watched) << 2,
            self.moving.map_or(0, |(phase, _)| phase as u64),
            range(self.moving.map(|(_, range)| range)),
            range(self.hidden),
        ]
    }

    pub(super) fn decode([version, flags, phase, moving, hidden]: [u64; 5]) -> Option<Self> {
        let range = |number: u64| SlotRange::new((number - 1) >> 14, (number - 1) % (1 << 14));
        Some(SlotState {
            version,
            is_shared: flags & 1 != 0,
            is_fenced: flags & 2 != 0,
            is_watched: flags & 4 != 0,
            moving: match moving {
                0 => None,
                _ => Some((Phase::from_code(phase)?, range(moving)?)),
            },
            hidden: match hidden {
                0 => None,
                _ => Some(range(hidden)?),
            },
        })
    }

    /// The moving range, if the move is in this phase.
    pub fn range_in(&self, phase: Phase) -> Option<SlotRange> {
        self.moving.filter(|(now, _)| *now == phase).map(|it| it.1)
    }
}

/// What a request needs of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotUse {
    None,
    Read(u16),
    Write(u16),
    /// Removes the keys of every owned slot.
    Flush,
}

/// Whether a shard may execute a request now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Serve,
    /// Not before the move is decided.
    Hold,
    /// The shard does not own this slot.
    Elsewhere(u16),
}

/// The slots of a shard in one state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ownership {
    pub owned: SlotSet,
    pub state: SlotState,
}

impl Ownership {
    pub fn verdict(&self, wanted: SlotUse) -> Verdict {
        let is_in = |phase, slot| {
            self.state
                .range_in(phase)
                .is_some_and(|it| it.contains(slot))
        };
        match wanted {
            // The connection then answers with the reason.
            SlotUse::Write(_) | SlotUse::Flush if self.state.is_fenced => Verdict::Hold,
            SlotUse::Flush if self.state.range_in(Phase::Ready).is_some() => Verdict::Hold,
            SlotUse::None | SlotUse::Flush => Verdict::Serve,
            SlotUse::Write(slot) if is_in(Phase::Frozen, slot) && !planted!("written_frozen") => {
                Verdict::Hold
            }
            SlotUse::Read(slot) | SlotUse::Write(slot) => match self.owned.contains(slot) {
                true => Verdict::Serve,
                false if !is_in(Phase::Ready, slot) => Verdict::Elsewhere(slot),
                false if planted!("served_undecided") => Verdict::Serve,
                // The source may already redirect here.
                false => Verdict::Hold,
            },
        }
    }

    pub fn serves(&self, wanted: SlotUse) -> bool {
        self.verdict(wanted) == Verdict::Serve
    }
}

impl View<'_> {
    #[doc(hidden)]
    pub fn slot_state(&self) -> Result<SlotState, Failure> {
        match self.known_databases() {
            Some(databases) => Ok(databases.slots),
            None => Ok(self.databases()?.slots),
        }
    }

    /// `None` unless there are other shards.
    #[doc(hidden)]
    pub fn ownership(&self) -> Result<Option<Ownership>, Failure> {
        let state = self.slot_state()?;
        if !state.is_shared {
            return Ok(None);
        }
        let mut owned = None;
        let key = super::encoding::system_key(OWNED_KEY);
        self.read().get(key.as_slice(), &mut |bytes| {
            owned = SlotSet::from_bytes(bytes)
        })?;
        let owned = owned.ok_or_else(|| Failure::corrupt("the owned slots are not readable"))?;
        Ok(Some(Ownership { owned, state }))
    }

    /// The ranges whose records belong to another shard: an arriving copy, or one that has left.
    pub(crate) fn hidden_ranges(&self) -> Result<Vec<SlotRange>, Failure> {
        let Some(hidden) = self.slot_state()?.hidden else {
            return Ok(Vec::new());
        };
        let Some(Ownership { mut owned, .. }) = self.ownership()? else {
            return Ok(Vec::new());
        };
        if let Some(kept) = self.system(KEPT_KEY)? {
            let kept = SlotSet::from_bytes(&kept);
            owned.add(&kept.ok_or_else(|| Failure::corrupt("the kept slots are not readable"))?);
        }
        Ok(owned.gaps(hidden))
    }

    /// The slots that clients have written to since they are watched. The ranges may overlap.
    pub(crate) fn written_slots(&self) -> Result<Vec<SlotRange>, Failure> {
        let range = |name: &str| {
            let (first, last) = name.strip_prefix(WRITTEN_PREFIX)?.split_once('-')?;
            SlotRange::new(first.parse::<u16>().ok()?, last.parse::<u16>().ok()?)
        };
        let notes = self.systems(WRITTEN_PREFIX)?;
        let ranges = Option::from_iter(notes.iter().map(|(name, _)| range(name)));
        ranges.ok_or_else(|| Failure::corrupt("the written slots are not readable"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_holds_exactly_its_ranges() {
        for (first, last) in [(0, 0), (3, 4), (7, 8), (8, 15), (5, 16383), (0, 16383)] {
            let range = SlotRange { first, last };
            let set = SlotSet::of([range]);
            assert!((0..SLOTS).all(|slot| set.contains(slot) == range.contains(slot)));
            let missing: usize = set.gaps(SlotRange::ALL).iter().map(|gap| gap.count()).sum();
            assert_eq!(missing + range.count(), usize::from(SLOTS));
        }
    }

    #[test]
    fn the_state_survives_the_round_trip() {
        for phase in Phase::ALL {
            let state = SlotState {
                version: 7,
                is_shared: true,
                is_fenced: phase.is_outgoing(),
                is_watched: phase == Phase::Frozen,
                moving: Some((phase, SlotRange { first: 0, last: 0 })),
                hidden: Some(SlotRange::ALL),
            };
            assert_eq!(SlotState::decode(state.encode()), Some(state));
        }
    }
}
