//! Released methods of [`Txn`]. Those that begin and end it know only database 0.

use crate::keyspace::{Changes, Databases, Db, Limits, State, Txn};
use crate::storage::{Error, ErrorKind, Flow, Range, Read, Result};

impl<'a> Txn<'a> {
    /// As [`Self::new`] before an entry begins. `state` must be the one that `base` holds. If `base`
    /// cannot be read, the transaction's reads fail.
    pub fn with_state(base: &'a dyn Read, state: State, index: u64, replicated_ms: u64) -> Self {
        match Databases::read_rest(base, state) {
            Ok(databases) => Txn::begin(base, databases, index, replicated_ms),
            Err(_) => Txn::begin(&Unreadable, Databases::only(state), index, replicated_ms),
        }
    }

    /// From here on writes obey these limits.
    pub fn obey(&mut self, limits: Limits) {
        self.set_limits(limits);
    }

    /// All changes, as one, with the state and the events of database 0.
    pub fn finish(self) -> Changes {
        let finished = self.end();
        let events = finished
            .events
            .into_iter()
            .filter(|event| event.db == Db::FIRST && !matches!(event.name, "new" | "keymiss"));
        Changes {
            layer: finished.memtable,
            state: finished.databases.state(Db::FIRST),
            events: events.map(|event| (event.name, event.key)).collect(),
        }
    }
}

struct Unreadable;

impl Read for Unreadable {
    fn get(&self, _: &[u8], _: &mut dyn FnMut(&[u8])) -> Result<bool> {
        Err(unreadable())
    }

    fn scan(&self, _: Range<'_>, _: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        Err(unreadable())
    }
}

fn unreadable() -> Error {
    Error::new(ErrorKind::Other, "the table of databases could not be read")
}
