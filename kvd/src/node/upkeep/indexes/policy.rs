//! Decides what the next step of the search indexes may do.
//!
//! No client has asked for a refill, so it must not be the reason that a write is refused. It goes on
//! only while its rest fits on every member, with a margin. Once half of that margin is gone, it gives
//! its space back.

use kvd_core::level::REFILL_CONTROL_LEVEL;
use kvd_core::search::{IndexBacklog, PendingRefill, StepScope};

use crate::metrics::status::IndexRefill;
use crate::node::disk::DiskRoom;

/// A refill begins only if this many times its pages fit. An engine pads them, and keeps old versions
/// of them for a while.
const START_FACTOR: u64 = 3;

/// While an engine is small, its reserve grows with its files: by this many times the pages.
const RESERVE_FACTOR: u64 = 2;
const RESERVE_GROWTH_MAX: u64 = 48 << 20;

/// What the decision depends on.
pub(super) struct Situation<'a> {
    pub(super) backlog: &'a IndexBacklog,
    pub(super) level: u16,
    /// By the members' names; `None` until they have been asked.
    pub(super) rooms: Option<Vec<(String, DiskRoom)>>,
    /// The leader refuses commands that grow the data.
    pub(super) is_leader_full: bool,
    /// A refill was discarded a short time ago.
    pub(super) is_resting: bool,
}

impl Situation<'_> {
    pub(super) fn scope(&self) -> StepScope {
        let has_control = self.level >= REFILL_CONTROL_LEVEL;
        let may_refill = self.keeps_margins() && self.shortage().is_none() && !self.is_resting;
        if has_control && self.must_discard() {
            StepScope::DiscardRefills
        } else if self.is_leader_full {
            StepScope::Removals
        } else if self.backlog.refills.is_empty() || may_refill {
            StepScope::All
        } else if has_control {
            StepScope::WithoutRefills
        } else if self.backlog.has_fill && self.keeps_margins() {
            // Queries wait for the fill, and this level has no step that leaves the refills out.
            StepScope::All
        } else {
            StepScope::Removals
        }
    }

    /// Describes the pending refills by the largest one.
    pub(super) fn refill(&self) -> Option<IndexRefill> {
        let largest = self
            .backlog
            .refills
            .iter()
            .max_by_key(|refill| refill.bytes_left)?;
        let shortage = self.shortage();
        Some(IndexRefill {
            index: largest.name.clone(),
            has_begun: largest.has_begun,
            waits_for: shortage.map(|(_, member)| member.to_owned()),
            holds_fills: self.backlog.has_fill
                && self.level < REFILL_CONTROL_LEVEL
                && !self.scope().has_fills(),
            missing_bytes: shortage.map_or(0, |(bytes, _)| bytes),
        })
    }

    /// The most bytes that a member lacks for the refills, and its name.
    fn shortage(&self) -> Option<(u64, &str)> {
        let needed: u64 = self.backlog.refills.iter().map(space_needed).sum();
        let shortages = self.rooms.iter().flatten().map(|(member, room)| {
            let wanted = needed.saturating_add(room.margin_bytes);
            (wanted.saturating_sub(room.spare_bytes), member.as_str())
        });
        shortages.max().filter(|(bytes, _)| *bytes > 0)
    }

    /// Whether every margin is still free once the earlier steps are flushed.
    fn keeps_margins(&self) -> bool {
        self.rooms.as_ref().is_some_and(|rooms| {
            rooms.iter().all(|(_, room)| {
                room.spare_bytes.saturating_sub(room.pending_bytes) >= room.margin_bytes
            })
        })
    }

    fn must_discard(&self) -> bool {
        let mut rooms = self.rooms.iter().flatten();
        self.backlog.refills.iter().any(|refill| refill.has_begun)
            && rooms
                .any(|(_, room)| room.spare_bytes < room.margin_bytes / 2 && !room.is_compacting)
    }
}

/// A running refill gets the lowest estimate, since its end frees the old index.
fn space_needed(refill: &PendingRefill) -> u64 {
    if refill.has_begun {
        refill.bytes_left
    } else {
        let reserve_growth = (RESERVE_FACTOR * refill.bytes_left).min(RESERVE_GROWTH_MAX);
        START_FACTOR * refill.bytes_left + reserve_growth
    }
}

#[cfg(test)]
mod tests {
    use super::StepScope::{All, DiscardRefills, Removals, WithoutRefills};
    use super::*;

    #[test]
    fn a_refill_goes_on_only_while_it_fits_on_every_member() {
        // The refill has 100 bytes left, and the margin is 20.
        for (has_begun, has_fill, spare_bytes, pending_bytes, at_level_11, at_level_12) in [
            (false, false, 520, 0, All, All),
            (false, false, 519, 0, Removals, WithoutRefills),
            (false, false, 0, 0, Removals, WithoutRefills),
            (true, false, 120, 100, All, All),
            (true, false, 120, 101, Removals, WithoutRefills),
            (true, false, 119, 0, Removals, WithoutRefills),
            (true, false, 9, 0, Removals, DiscardRefills),
            (true, true, 20, 0, All, WithoutRefills),
            (true, true, 19, 0, Removals, WithoutRefills),
        ] {
            let backlog = IndexBacklog {
                removal_ms: None,
                has_fill,
                refills: vec![PendingRefill {
                    name: "i".to_owned(),
                    has_begun,
                    bytes_left: 100,
                }],
            };
            let room = |spare_bytes| DiskRoom {
                spare_bytes,
                pending_bytes,
                margin_bytes: 20,
                is_compacting: false,
            };
            for (level, expected) in [(11, at_level_11), (12, at_level_12)] {
                let situation = Situation {
                    backlog: &backlog,
                    level,
                    rooms: Some(vec![
                        ("a".into(), room(9000)),
                        ("b".into(), room(spare_bytes)),
                    ]),
                    is_leader_full: false,
                    is_resting: false,
                };
                assert_eq!(situation.scope(), expected, "{spare_bytes} at {level}");
                let holds_fills = situation.refill().unwrap().holds_fills;
                assert_eq!(holds_fills, has_fill && expected == Removals);
            }
        }
    }
}
