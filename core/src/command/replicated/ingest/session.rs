//! The replicated record of the running import: one system key of varints and sized strings.

use bytes::Bytes;

use super::{Answer, refusal};
use crate::command::Failure;
use crate::keyspace::collection::{put_sized, put_varint, sized, varint};
use crate::keyspace::{self, ImportPhase, Txn, View};
use crate::level::REDIS_8_LEVEL;
use crate::resp::Reply;

const KEY: &str = "import";

/// The smallest limit on values that a cluster can have.
const BYTES_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Session {
    /// Identifies the importer's process.
    pub(super) token: Bytes,
    pub(super) source: Bytes,
    /// The place in the source that the visible data corresponds to. Only the importer interprets it.
    pub(super) position: Bytes,
    /// The number of the last step.
    pub(super) sequence: u64,
    pub(super) wants_cutover: bool,
}

impl Session {
    pub(super) fn read(view: &View<'_>) -> Result<Option<Self>, Failure> {
        let damaged =
            || keyspace::Failure::corrupt("the state of the import is not readable").into();
        view.system(KEY)?
            .map(|bytes| Self::decode(&bytes).ok_or_else(damaged))
            .transpose()
    }

    pub(super) fn owned_by(view: &View<'_>, token: &[u8]) -> Result<Self, Failure> {
        match Self::read(view)? {
            Some(session) if session.token == token => Ok(session),
            _ => refusal("the import was aborted or taken over"),
        }
    }

    pub(super) fn write(&self, txn: &mut Txn<'_>) -> Answer {
        let mut bytes = Vec::new();
        for text in [&self.token, &self.source, &self.position] {
            put_sized(&mut bytes, text);
        }
        put_varint(&mut bytes, self.sequence);
        put_varint(&mut bytes, self.wants_cutover.into());
        // The position in a Redis Cluster grows with its shards.
        let bytes_max = match txn.level() >= REDIS_8_LEVEL {
            true => BYTES_MAX.max(txn.limits().value_bytes_max as usize),
            false => BYTES_MAX,
        };
        if bytes.len() > bytes_max {
            return refusal("the token, source or position is too long");
        }
        txn.set_system(KEY, Some(&bytes));
        Ok(Reply::Ok)
    }

    pub(super) fn end(txn: &mut Txn<'_>, outcome: ImportPhase) {
        txn.set_system(KEY, None);
        txn.end_import(outcome);
    }

    fn decode(bytes: &Bytes) -> Option<Self> {
        let at = &mut 0;
        Some(Session {
            token: bytes.slice_ref(sized(bytes, at)?),
            source: bytes.slice_ref(sized(bytes, at)?),
            position: bytes.slice_ref(sized(bytes, at)?),
            sequence: varint(bytes, at)?,
            wants_cutover: varint(bytes, at)? == 1,
        })
    }
}
