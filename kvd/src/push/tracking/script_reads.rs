//! What scripts have read, for client tracking.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvd_core::resp::Reply;

/// The most bytes of keys that are listed for one batch, since the list may enter the log.
const LISTED_BYTES_MAX: usize = 1 << 20;

/// More than a listed key adds to a reply or an entry.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The reads of one or more scripts. The default is none.
#[derive(Debug, Default, PartialEq)]
pub struct ScriptReads {
    /// Some keys were not listed, so the declared ones stand for them, as in Redis 7.0.
    pub(crate) has_declared: bool,
    /// Some keys were too many to list.
    pub(crate) has_overflowed: bool,
    pub(crate) keys: BTreeSet<Bytes>,
    bytes: usize,
}

impl ScriptReads {
    pub(crate) fn add(&mut self, key: &[u8]) {
        if self.has_overflowed || self.keys.contains(key) {
            return;
        }
        self.bytes += key.len() + KEY_OVERHEAD_BYTES;
        self.has_overflowed = self.bytes > LISTED_BYTES_MAX;
        if !self.has_overflowed {
            self.keys.insert(Bytes::copy_from_slice(key));
        }
    }

    pub(crate) fn merge(&mut self, other: &ScriptReads) {
        self.has_declared |= other.has_declared;
        self.has_overflowed |= other.has_overflowed;
        other.keys.iter().for_each(|key| self.add(key));
    }

    /// The surplus reply of a logged batch, if the keys may take `room` bytes; see
    /// `raft::apply::scripts::prepared`.
    pub(crate) fn to_surplus(&self, room: usize) -> Option<Reply> {
        if self.has_declared {
            None
        } else if self.has_overflowed || self.bytes > room {
            Some(Reply::Int(-1))
        } else if self.keys.is_empty() {
            Some(Reply::Null)
        } else {
            Some(Reply::Array(
                self.keys.iter().cloned().map(Reply::Bulk).collect(),
            ))
        }
    }

    pub(crate) fn from_surplus(surplus: Option<&Reply>) -> Self {
        let mut reads = ScriptReads::default();
        match surplus {
            None => reads.has_declared = true,
            Some(Reply::Null) => {}
            Some(Reply::Array(keys)) => {
                for key in keys {
                    if let Reply::Bulk(key) = key {
                        reads.add(key);
                    }
                }
            }
            Some(_) => reads.has_overflowed = true,
        }
        reads
    }
}
