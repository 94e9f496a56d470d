//! The hidden spaces that an import fills, and their exchange for the visible ones.
//!
//! Their counters form a second [`Databases`] under an engine key of its own, because every savepoint
//! copies the first.

use std::ops::Range;

use super::{DATABASES, Databases, Db, INITIAL_SPACES, Space};
use crate::keyspace::collection::{put_sized, sized};
use crate::keyspace::{Failure, State, encoding};
use crate::storage::Read;

/// The state of the latest import.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ImportPhase {
    /// There was none, or it was aborted.
    #[default]
    Absent = 0,
    Finished = 1,
    /// Clients cannot write, and expired keys are not removed.
    Open = 2,
    /// As `Open`, with hidden spaces.
    Staging = 3,
}

impl ImportPhase {
    pub(crate) fn is_running(self) -> bool {
        matches!(self, ImportPhase::Open | ImportPhase::Staging)
    }
}

/// The import state in the table of databases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Imports {
    pub(crate) phase: ImportPhase,
    /// How often an import was begun or taken over.
    pub(crate) begun: u64,
    /// The last id that was given to a hidden space.
    pub(super) last_space: u32,
}

impl Imports {
    pub(super) fn encode(&self) -> [u64; 3] {
        [self.phase as u64, self.begun, self.last_space.into()]
    }

    pub(super) fn decode([phase, begun, last_space]: [u64; 3]) -> Option<Self> {
        use ImportPhase::{Absent, Finished, Open, Staging};
        Some(Imports {
            phase: [Absent, Finished, Open, Staging]
                .into_iter()
                .find(|known| *known as u64 == phase)?,
            begun,
            last_space: last_space
                .try_into()
                .ok()
                .filter(|id| *id < INITIAL_SPACES)?,
        })
    }

    pub(super) fn hidden_spaces(&self) -> Range<u32> {
        let end = self.last_space + 1;
        match self.phase {
            ImportPhase::Staging => end.saturating_sub(DATABASES as u32)..end,
            _ => end..end,
        }
    }
}

impl Databases {
    /// Reserves a hidden space for each database, and returns their table. Earlier ones become garbage.
    pub(in crate::keyspace) fn stage(&mut self) -> Databases {
        let first = self.newest_space() + 1;
        self.imports.last_space = first + DATABASES as u32 - 1;
        assert!(
            self.imports.last_space < INITIAL_SPACES,
            "space ids are exhausted"
        );
        self.imports.phase = ImportPhase::Staging;
        Databases {
            spaces: std::array::from_fn(|db| Space::new(first + db as u32)),
            in_use: u16::MAX,
            ..Databases::only(State::default())
        }
    }

    /// Enters a phase without hidden spaces. Those that were not adopted become garbage.
    pub(in crate::keyspace) fn unstage(&mut self, phase: ImportPhase) {
        // A new generation starts the sweep.
        self.swaps += u64::from(self.imports.phase == ImportPhase::Staging);
        self.imports.phase = phase;
    }

    /// Replaces a database by its hidden space, which counts as a write to every key.
    pub(in crate::keyspace) fn adopt(&mut self, staged: &Databases, db: Db, swapped_at: u64) {
        self.set_indexed(db, false);
        self.assign(
            db,
            Space {
                swapped_at,
                ..staged[db]
            },
        );
    }

    /// Exchanges the spaces of two tables. The counters that all spaces share stay.
    pub(in crate::keyspace) fn exchange_spaces(&mut self, other: &mut Databases) {
        std::mem::swap(&mut self.spaces, &mut other.spaces);
        std::mem::swap(&mut self.in_use, &mut other.in_use);
        std::mem::swap(&mut self.indexed, &mut other.indexed);
    }

    /// The table of the hidden spaces, if there are any.
    pub(in crate::keyspace) fn read_staged(read: &dyn Read) -> Result<Option<Self>, Failure> {
        let mut staged = None;
        read.get(encoding::STAGED_KEY, &mut |bytes| {
            let unknown = || Failure::corrupt("the table of hidden spaces has an unknown format");
            staged = Some(Self::decode_staged(bytes).ok_or_else(unknown));
        })?;
        staged.transpose()
    }

    pub(in crate::keyspace) fn encode_staged(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_sized(&mut bytes, &self.state(Db::FIRST).encode());
        bytes.extend(self.encode());
        bytes
    }

    pub(in crate::keyspace) fn decode_staged(bytes: &[u8]) -> Option<Self> {
        let mut at = 0;
        let first = State::decode(sized(bytes, &mut at)?)?;
        Self::decode(first, &bytes[at..])
    }
}
