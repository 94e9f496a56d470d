//! Provisional tracking for a transaction that may turn tracking on, and for scripts that may read.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::{KEY_BYTES, READER_BYTES, Reader, Table, Tracking};
use crate::push::{Inbox, Push};

/// Reader ids from here up belong to probes.
pub(super) const FIRST_ID: u64 = 1 << 63;

/// The first id of the probes for scripts. A transaction may have one of each kind.
const FIRST_SCRIPT_ID: u64 = 3 << 62;

/// Collects the invalidations of some keys without sending them. Dropping it leaves no trace.
pub(crate) struct Probe<'t> {
    tracking: &'t Tracking,
    id: u64,
    client: u64,
    keys: Vec<Bytes>,
    inbox: Arc<Inbox>,
}

impl<'t> Probe<'t> {
    pub(crate) fn of_keys(tracking: &'t Tracking, client: u64, keys: Vec<Bytes>) -> Self {
        let mut probe = Probe::start(tracking, FIRST_ID + client, client, None, Vec::new());
        tracking.note(probe.id, keys.iter().map(|key| &key[..]));
        probe.keys = keys;
        probe
    }

    /// Of all keys, since a script may read any. The changes of `author` are not collected.
    pub(crate) fn of_scripts(tracking: &'t Tracking, client: u64, author: Option<u64>) -> Self {
        let id = FIRST_SCRIPT_ID + client;
        Probe::start(tracking, id, client, author, vec![Bytes::new()])
    }

    fn start(
        tracking: &'t Tracking,
        id: u64,
        client: u64,
        author: Option<u64>,
        prefixes: Vec<Bytes>,
    ) -> Self {
        let inbox = Arc::new(Inbox::new(Arc::default()));
        let reader = Reader {
            inbox: inbox.clone(),
            instead: None,
            prefixes,
        };
        tracking.begin_as(id, reader, author);
        Probe {
            tracking,
            id,
            client,
            keys: Vec::new(),
            inbox,
        }
    }

    /// Makes the client track `keys`, from the start of the probe on.
    pub(crate) fn adopt(self, mut keys: BTreeSet<Bytes>) {
        if !keys.is_empty() {
            (self.tracking).note(self.client, keys.iter().map(|key| &key[..]));
            self.send(|_, key| keys.remove(key));
        }
    }

    /// Invalidates everything for a client whose reads cannot be tracked.
    pub(crate) fn give_up(self) {
        self.tracking.lock().tell(self.client, None);
    }

    /// Sends the client the collected invalidations of the keys that it tracks by now.
    pub(crate) fn commit(self) {
        self.send(|table, key| table.tracks(self.client, key));
    }

    fn send(&self, mut is_wanted: impl FnMut(&Table, &[u8]) -> bool) {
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
            keys.retain(|key| is_wanted(&table, key));
            if !keys.is_empty() {
                table.tell(self.client, Some(keys));
            }
        }
    }
}

impl Drop for Probe<'_> {
    fn drop(&mut self) {
        for key in &self.keys {
            self.tracking.lock().forget(self.id, key);
        }
        self.tracking.end(self.id);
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
