//! Provisional tracking for a transaction that may turn tracking on, and for scripts that may read.

use std::sync::Arc;

use bytes::Bytes;

use super::{KEY_BYTES, READER_BYTES, Reader, Table, Tracking};
use crate::push::{Inbox, Push};

/// Reader ids from here up belong to probes.
pub(super) const FIRST_ID: u64 = 1 << 63;

/// Collects the invalidations of some keys without sending them. Dropping it leaves no trace.
pub(crate) struct Probe<'t> {
    tracking: &'t Tracking,
    client: u64,
    keys: Vec<Bytes>,
    inbox: Arc<Inbox>,
}

impl<'t> Probe<'t> {
    /// The changes of `author` are not collected.
    pub(crate) fn start(
        tracking: &'t Tracking,
        client: u64,
        author: Option<u64>,
        keys: Vec<Bytes>,
    ) -> Self {
        let inbox = Arc::new(Inbox::new(Arc::default()));
        let reader = Reader {
            inbox: inbox.clone(),
            instead: None,
            prefixes: Vec::new(),
        };
        tracking.begin_as(FIRST_ID + client, reader, author);
        tracking.note(FIRST_ID + client, keys.iter().map(|key| &key[..]));
        Probe {
            tracking,
            client,
            keys,
            inbox,
        }
    }

    /// Makes the client track all of the keys, from the start of the probe on.
    pub(crate) fn adopt(self) {
        self.tracking
            .note(self.client, self.keys.iter().map(|key| &key[..]));
        self.commit();
    }

    /// Sends the client the collected invalidations of the keys that it tracks by now.
    pub(crate) fn commit(self) {
        let table = self.tracking.lock();
        let Ok(pushes) = self.inbox.take() else {
            return table.tell(self.client, None);
        };
        for push in pushes {
            let Push::Forget {
                keys: Some(mut keys),
                ..
            } = push
            else {
                return table.tell(self.client, None);
            };
            keys.retain(|key| table.tracks(self.client, key));
            if !keys.is_empty() {
                table.tell(self.client, Some(keys));
            }
        }
    }
}

impl Drop for Probe<'_> {
    fn drop(&mut self) {
        for key in &self.keys {
            self.tracking.lock().forget(FIRST_ID + self.client, key);
        }
        self.tracking.end(FIRST_ID + self.client);
    }
}

impl Table {
    fn tracks(&self, client: u64, key: &[u8]) -> bool {
        let by_prefix = |reader: &Reader| reader.prefixes.iter().any(|p| key.starts_with(p));
        self.keys.get(key).is_some_and(|ids| ids.contains(&client))
            || self.readers.get(&client).is_some_and(by_prefix)
    }

    fn forget(&mut self, client: u64, key: &[u8]) {
        let Some(readers) = self.keys.get_mut(key) else {
            return;
        };
        if !readers.remove(&client) {
            return;
        }
        self.items -= 1;
        if readers.is_empty() {
            self.keys.remove(key);
            self.bytes -= KEY_BYTES + key.len();
        } else {
            self.bytes -= READER_BYTES;
        }
    }
}
