//! The keys that the leader has chosen, and their removal at apply.

use bytes::Bytes;

use super::{Pause, StoredRule};
use crate::keyspace::{Db, Failure, RecordMeta, Txn};
use crate::{search, wire_struct};

/// A key, with the version that it had when it was chosen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Victim {
    pub db: Db,
    pub key: Bytes,
    /// The log index of its last write, and the ordinal of that write in the entry.
    pub index: u64,
    pub ordinal: u64,
}

wire_struct!(Victim {
    db,
    key,
    index,
    ordinal
});

impl Victim {
    fn is_unchanged(&self, meta: &RecordMeta) -> bool {
        (meta.modified, u64::from(meta.ordinal)) == (self.index, self.ordinal)
            || planted!("evicted_stale_victim")
    }
}

/// Removes the victims that are unchanged and that the stored rule allows to go.
///
/// Returns how many it has dealt with, removed or not. It stops early if the search indexes cause much
/// work, and the leader may then log the others again.
pub fn evict(txn: &mut Txn<'_>, victims: &[Victim]) -> Result<usize, Failure> {
    let databases = txn.view().databases()?;
    let rule = StoredRule::read(&txn.view())?.filter(|rule| {
        rule.limit_bytes.is_some()
            && rule.imports == StoredRule::imports_in(&databases)
            && Pause::of(&databases).is_none()
    });
    let Some(rule) = rule else {
        return Ok(victims.len());
    };
    for of_database in victims.chunk_by(|a, b| a.db == b.db) {
        let keys = of_database.iter().map(|victim| &victim.key[..]);
        txn.in_database(of_database[0].db, |txn| txn.view().prefetch(keys));
    }
    let mut work = 0;
    for (done, victim) in victims.iter().enumerate() {
        if work >= search::EXPIRY_WORK {
            return Ok(done);
        }
        let may_go =
            |meta: &RecordMeta| victim.is_unchanged(meta) && rule.scope.includes(&victim.key, meta);
        txn.in_database(victim.db, |txn| txn.evict(&victim.key, may_go))?;
        work += search::follow(txn)?;
    }
    Ok(victims.len())
}
