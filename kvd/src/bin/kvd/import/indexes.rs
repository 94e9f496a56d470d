//! The search indexes of a running source. Redis's own format for them is private, so each is created
//! again from FT.INFO.

use bytes::Bytes;
use kvd_core::keyspace::{DATABASES, Db};
use kvd_core::level::DOCUMENTS_LEVEL;
use kvd_core::rdb::quoted;
use kvd_core::resp::Reply;
use kvd_core::search::create_args;

use super::Result;
use super::redis::{Redis, field};
use super::session::Batch;
use crate::client::{Cause, bytes, items, text};

/// The warning for a source that has indexes and cannot be asked for them.
pub(super) const LEFT_OUT: &str = "search indexes are left out; create them again with FT.CREATE";

pub(super) const ALIASES_LEFT_OUT: &str =
    "FT.INFO does not list the aliases of search indexes; add any again with FT.ALIASADD";

pub(super) const NOT_LISTED: &str =
    "the source refuses FT._LIST, so any search indexes are left out";

pub(super) struct Index {
    db: Db,
    name: Vec<u8>,
    /// The arguments of FT.CREATE after the name, or why kvd cannot have it.
    args: std::result::Result<Vec<Bytes>, String>,
}

/// What a source says about its indexes.
pub(super) enum Listing {
    /// It does not know FT._LIST.
    Unknown,
    Forbidden,
    Indexes(Vec<Index>),
}

impl Index {
    /// Why a cluster with this feature level and so many shards cannot have it.
    pub(super) fn misfit(&self, level: u16, shards: usize) -> Option<String> {
        if shards > 1 {
            return Some("search indexes need a cluster without shards".to_owned());
        }
        if level < DOCUMENTS_LEVEL {
            return Some(format!(
                "search indexes need feature level {DOCUMENTS_LEVEL}, and the cluster has {level}"
            ));
        }
        self.args.as_ref().err().cloned()
    }

    pub(super) fn named(&self) -> String {
        let (name, db) = (quoted(&self.name), self.db.number());
        format!("index {name} in database {db}")
    }

    /// Adds the commands that create it, in place of the cluster's index of the same name.
    pub(super) fn write(&self, now_ms: u64, batch: &mut Batch) {
        let Ok(args) = &self.args else {
            return;
        };
        batch.command(self.db, now_ms, &[b"FT._DROPINDEXIFX", &self.name]);
        let mut create = vec![&b"FT.CREATE"[..], &self.name[..]];
        create.extend(args.iter().map(|arg| &arg[..]));
        batch.command(self.db, now_ms, &create);
    }
}

/// Asks a new connection to the source.
pub(super) fn list(source: &mut Redis) -> Result<Listing> {
    match Cause::of(&source.try_call(&["FT._LIST"])?) {
        None => {}
        Some(Cause::UnknownCommand) => return Ok(Listing::Unknown),
        Some(_) => return Ok(Listing::Forbidden),
    }
    // Redis indexes only database 0, but lists those indexes in every database.
    let raft = source.info("raft")?.unwrap_or_default();
    let databases = field(&raft, "raft_role").map_or(1, |_| DATABASES);
    let mut indexes = Vec::new();
    for db in (0..databases).filter_map(Db::new) {
        if !source.select(db.number().into())? {
            continue;
        }
        for name in items(&source.call(&["FT._LIST"])?).iter().map(bytes) {
            let args = match source.try_call(&[&b"FT.INFO"[..], name])? {
                error @ Reply::Error(_) => Err(format!("FT.INFO is refused: {}", text(&error))),
                info => create_args(&info),
            };
            let name = name.to_vec();
            indexes.push(Index { db, name, args });
        }
    }
    Ok(Listing::Indexes(indexes))
}
