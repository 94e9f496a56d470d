//! The keys that blocked clients wait for, and which of them have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::keyspace::Db;

/// A key is registered before it is read and signalled after a change is visible, so no wake-up is
/// lost. A waiter is known by its ticket, which orders it by arrival.
#[derive(Default)]
pub(crate) struct AwaitedKeys {
    /// Checked for every applied batch, so it avoids the lock.
    any: AtomicBool,
    table: Mutex<Table>,
    /// Notified when there is something to take.
    pub(crate) wake: Notify,
}

#[derive(Default)]
struct Table {
    tickets: BTreeMap<Db, BTreeMap<Bytes, BTreeSet<u64>>>,
    signalled: BTreeSet<(Db, Bytes)>,
}

impl AwaitedKeys {
    pub(crate) fn any(&self) -> bool {
        self.any.load(SeqCst)
    }

    pub(crate) fn register(&self, ticket: u64, db: Db, keys: &[Bytes]) {
        for key in keys {
            let mut table = self.lock();
            table
                .tickets
                .entry(db)
                .or_default()
                .entry(key.clone())
                .or_default()
                .insert(ticket);
            self.any.store(true, SeqCst);
        }
    }

    pub(crate) fn unregister(&self, ticket: u64, db: Db, keys: &[Bytes]) {
        for key in keys {
            let mut table = self.lock();
            let by_key = table.tickets.entry(db).or_default();
            if by_key
                .get_mut(key)
                .is_some_and(|tickets| tickets.remove(&ticket) && tickets.is_empty())
            {
                by_key.remove(key);
                self.any
                    .store(!table.tickets.values().all(BTreeMap::is_empty), SeqCst);
            }
        }
    }

    /// Signals keys that may have changed. Returns whether any of them is awaited.
    pub(crate) fn signal(&self, keys: impl IntoIterator<Item = (Db, impl AsRef<[u8]>)>) -> bool {
        let (table, mut found) = (&mut *self.lock(), false);
        for (db, key) in keys {
            if let Some((key, _)) = table
                .tickets
                .get(&db)
                .and_then(|by_key| by_key.get_key_value(key.as_ref()))
            {
                table.signalled.insert((db, key.clone()));
                found = true;
            }
        }
        if found {
            self.wake.notify_one();
        }
        found
    }

    pub(crate) fn signal_all(&self) {
        let table = &mut *self.lock();
        for (db, by_key) in &table.tickets {
            table
                .signalled
                .extend(by_key.keys().map(|key| (*db, key.clone())));
        }
        self.wake.notify_one();
    }

    /// The oldest ticket of each of these keys.
    pub(crate) fn oldest(&self, db: Db, keys: &[Bytes]) -> Vec<u64> {
        keys.iter()
            .filter_map(|key| self.lock().tickets.get(&db)?.get(key)?.first().copied())
            .collect()
    }

    /// Clears the signals and returns the tickets of their keys.
    pub(crate) fn take_signalled(&self) -> BTreeSet<u64> {
        let mut table = self.lock();
        let keys = std::mem::take(&mut table.signalled);
        keys.iter()
            .filter_map(|(db, key)| table.tickets.get(db)?.get(key))
            .flatten()
            .copied()
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().expect("no panic while held")
    }
}
