//! The applied position, stored in the engine's mark.
//!
//! ```text
//! mark data = format u8 | time ms u64 | feature level u16 | term u64
//!           | history hash u64        with format 3 only
//!           | membership
//! ```
//!
//! The index is stored in the mark's own index field. The mark is written atomically with the data,
//! so contents and position cannot diverge.

use bytes::Bytes;
use kvd_core::level::{FEATURE_LEVEL, FIRST_LEVEL, HISTORY_LEVEL};
use kvd_core::storage::Mark;

use super::entries::history::HistoryHash;
use crate::raft::codec::{self, Malformed, Reader};
use crate::raft::types::{LogId, NodeId, StoredMembership, log_id};

/// The format with a history hash.
const FORMAT_HASHED: u8 = 3;

/// The bytes of the format, the time, the level and the term.
const FIXED_BYTES: usize = 1 + 8 + 2 + 8;

/// The formats without a hash have the same fields. Version 0.1.0 ignores a mark's level but checks its format,
/// so the second keeps it from opening data of a later level.
fn format_of(level: u16) -> u8 {
    if level <= FIRST_LEVEL { 1 } else { 2 }
}

/// The log position of a state, with its membership, time and feature level.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Position {
    /// The last applied entry.
    pub log_id: Option<LogId>,
    /// The current membership, with its log id.
    pub membership: StoredMembership,
    /// Replicated time: the stamp of the last applied entry.
    pub time_ms: u64,
    /// The current feature level.
    pub level: u16,
}

impl Position {
    /// The index of the last applied entry; 0 before the first.
    pub fn index(&self) -> u64 {
        self.log_id.map_or(0, |id| id.index)
    }

    /// The index of the entry to apply next. A cluster's first entry, its membership, has index 0.
    pub(crate) fn next_index(&self) -> u64 {
        self.log_id.map_or(0, |id| id.index + 1)
    }

    /// Whether `node` is a member, voting or not.
    pub fn has_member(&self, node: NodeId) -> bool {
        self.membership.membership().get_node(&node).is_some()
    }

    /// The mark that an engine stores.
    pub fn to_mark(&self) -> Mark {
        self.to_mark_with(HistoryHash::NONE)
    }

    pub(super) fn to_mark_with(&self, history: HistoryHash) -> Mark {
        let Some(id) = &self.log_id else {
            return Mark::default();
        };
        let mut data = Vec::with_capacity(256);
        data.push(format_of(self.level));
        data.extend_from_slice(&self.time_ms.to_le_bytes());
        data.extend_from_slice(&self.level.to_le_bytes());
        data.extend_from_slice(&id.leader_id.term.to_le_bytes());
        if history != HistoryHash::NONE {
            data[0] = FORMAT_HASHED;
            data.extend_from_slice(&history.0.to_le_bytes());
        }
        codec::put_stored_membership(&mut data, &self.membership);
        Mark {
            index: id.index,
            data,
        }
    }

    /// Decodes a mark.
    ///
    /// # Errors
    ///
    /// The mark is malformed, or a newer version wrote it.
    pub fn from_mark(mark: &Mark) -> Result<Self, Malformed> {
        if mark.data.is_empty() {
            return Ok(Position::default());
        }
        let mut r = Reader::new(Bytes::copy_from_slice(&mark.data));
        let format = r.u8("mark")?;
        let (time_ms, level, term) = (r.u64("mark")?, r.u16("mark")?, r.u64("mark")?);
        let is_hashed = format == FORMAT_HASHED && level >= HISTORY_LEVEL;
        if level > FEATURE_LEVEL || !(is_hashed || format == format_of(level)) {
            return Err(Malformed(
                "mark: unknown format or feature level; a newer kvd wrote this data",
            ));
        }
        if is_hashed {
            r.u64("mark")?;
        }
        let membership = codec::read_stored_membership(&mut r)?;
        r.finish("mark")?;
        Ok(Position {
            log_id: Some(log_id(term, mark.index)),
            membership,
            time_ms,
            level,
        })
    }

    /// Replicated time alone, without reading the rest of the mark.
    pub fn time_of(mark: &Mark) -> u64 {
        mark.data.get(1..9).map_or(0, |bytes| {
            u64::from_le_bytes(bytes.try_into().expect("eight bytes"))
        })
    }

    /// The history hash alone.
    pub(crate) fn history_of(mark: &Mark) -> HistoryHash {
        let rest = mark.data.get(FIXED_BYTES..);
        match rest.and_then(<[u8]>::first_chunk) {
            Some(bytes) if mark.data[0] == FORMAT_HASHED => HistoryHash(u64::from_le_bytes(*bytes)),
            _ => HistoryHash::NONE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_survives_the_round_trip() {
        let position = Position {
            log_id: Some(log_id(3, 12)),
            membership: StoredMembership::default(),
            time_ms: 1_700_000_000_123,
            level: 1,
        };
        let mark = position.to_mark();
        assert_eq!(mark.index, 12);
        assert_eq!(Position::time_of(&mark), position.time_ms);
        assert_eq!(Position::from_mark(&mark), Ok(position));
    }

    #[test]
    fn the_format_follows_the_level_and_a_newer_level_is_refused() {
        let log_id = Some(log_id(1, 1));
        let mark = |level| {
            Position {
                log_id,
                level,
                ..Position::default()
            }
            .to_mark()
        };
        assert_eq!((mark(1).data[0], mark(2).data[0]), (1, 2));
        assert!(Position::from_mark(&mark(FEATURE_LEVEL)).is_ok());
        assert!(Position::from_mark(&mark(FEATURE_LEVEL + 1)).is_err());
    }

    #[test]
    fn a_mark_keeps_its_history_hash() {
        let position = Position {
            log_id: Some(log_id(3, 12)),
            level: HISTORY_LEVEL,
            ..Position::default()
        };
        for history in [HistoryHash::NONE, HistoryHash(u64::MAX - 1)] {
            let mark = position.to_mark_with(history);
            assert_eq!(Position::history_of(&mark), history);
            assert_eq!(Position::from_mark(&mark).as_ref(), Ok(&position));
        }
    }

    #[test]
    fn an_empty_mark_is_the_default_position() {
        assert_eq!(
            Position::from_mark(&Mark::default()),
            Ok(Position::default())
        );
        assert_eq!(Position::default().to_mark(), Mark::default());
    }
}
