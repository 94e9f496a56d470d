//! The keys that blocked clients wait for, their queues, and which of them have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use kvd_core::command::data::wait_queue::{Interest, Queue};
use kvd_core::keyspace::Db;
use kvd_core::lock::Locked as _;
use tokio::sync::Notify;

/// A waiter's entry in a queue.
#[derive(Clone, Copy)]
pub(crate) struct Queued {
    /// Orders the waiters by arrival.
    pub(crate) ticket: u64,
    /// The position of this queue among those of the waiter.
    pub(crate) position: usize,
}

/// A key is registered before it is read and signalled after a change is visible, so no wake-up is
/// lost. A client joins the queues only once it has found nothing.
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
    keys: BTreeMap<Db, BTreeMap<Bytes, Key>>,
    /// Counts the signals.
    clock: u64,
    signalled: BTreeSet<Queue>,
}

#[derive(Default)]
struct Key {
    registrations: usize,
    signalled_at: u64,
    /// The position for each ticket. None is empty.
    queues: BTreeMap<Interest, BTreeMap<u64, usize>>,
}

impl Key {
    fn signal(&mut self, db: Db, key: &[u8], now: u64, signalled: &mut BTreeSet<Queue>) -> bool {
        self.signalled_at = now;
        if self.queues.is_empty() {
            return false;
        }
        let key = Bytes::copy_from_slice(key);
        signalled.extend(self.queues.keys().map(|interest| Queue {
            db,
            key: key.clone(),
            interest: interest.clone(),
        }));
        true
    }
}

impl Table {
    fn key(&mut self, db: Db, key: &[u8]) -> Option<&mut Key> {
        self.keys.get_mut(&db)?.get_mut(key)
    }

    fn waiters(&mut self, queue: &Queue) -> Option<&mut BTreeMap<u64, usize>> {
        self.key(queue.db, &queue.key)?
            .queues
            .get_mut(&queue.interest)
    }
}

// A client may name very many keys, so the lock is taken for each.
impl AwaitedKeys {
    pub(crate) fn any(&self) -> bool {
        self.any.load(SeqCst)
    }

    /// Returns the time of registration, for [`Self::enqueue`].
    pub(crate) fn register(&self, keys: &[(Db, Bytes)]) -> u64 {
        for (db, key) in keys {
            let mut table = self.table.locked();
            let by_key = table.keys.entry(*db).or_default();
            by_key.entry(key.clone()).or_default().registrations += 1;
            self.any.store(true, SeqCst);
        }
        self.table.locked().clock
    }

    pub(crate) fn unregister(&self, keys: &[(Db, Bytes)]) {
        for (db, key) in keys {
            let mut table = self.table.locked();
            let state = table.key(*db, key).expect("the key is registered");
            state.registrations -= 1;
            if state.registrations == 0 {
                table.keys.entry(*db).or_default().remove(key);
                self.any
                    .store(!table.keys.values().all(BTreeMap::is_empty), SeqCst);
            }
        }
    }

    /// Adds a waiter to its queues, and signals those whose keys have changed since it registered.
    pub(crate) fn enqueue(&self, ticket: u64, queues: impl Iterator<Item = Queue>, since: u64) {
        for (position, queue) in queues.enumerate() {
            let mut table = self.table.locked();
            let state = table
                .key(queue.db, &queue.key)
                .expect("the key is registered");
            let waiters = state.queues.entry(queue.interest.clone()).or_default();
            waiters.entry(ticket).or_insert(position);
            if state.signalled_at > since {
                table.signalled.insert(queue);
                self.wake.notify_one();
            }
        }
    }

    pub(crate) fn dequeue(&self, ticket: u64, queues: impl Iterator<Item = Queue>) {
        for queue in queues {
            let mut table = self.table.locked();
            if let Some(state) = table.key(queue.db, &queue.key)
                && let Some(waiters) = state.queues.get_mut(&queue.interest)
                && waiters.remove(&ticket).is_some()
                && waiters.is_empty()
            {
                state.queues.remove(&queue.interest);
            }
        }
    }

    /// Signals keys that may have changed. Returns whether any of them has a waiter.
    pub(crate) fn signal(&self, keys: impl IntoIterator<Item = (Db, impl AsRef<[u8]>)>) -> bool {
        let (table, mut found) = (&mut *self.table.locked(), false);
        table.clock += 1;
        for (db, key) in keys {
            let (by_key, key) = (table.keys.get_mut(&db), key.as_ref());
            if let Some(state) = by_key.and_then(|by_key| by_key.get_mut(key)) {
                found |= state.signal(db, key, table.clock, &mut table.signalled);
            }
        }
        if found {
            self.wake.notify_one();
        }
        found
    }

    pub(crate) fn signal_all(&self) {
        let table = &mut *self.table.locked();
        table.clock += 1;
        for (db, by_key) in &mut table.keys {
            for (key, state) in by_key {
                state.signal(*db, key, table.clock, &mut table.signalled);
            }
        }
        self.wake.notify_one();
    }

    /// Signals those of the queues that have a ticket below `limit`. Returns whether there are any.
    pub(crate) fn signal_queues(&self, queues: impl Iterator<Item = Queue>, limit: u64) -> bool {
        let mut found = false;
        for queue in queues {
            let mut table = self.table.locked();
            let waiters = table.waiters(&queue);
            if waiters.is_some_and(|waiters| waiters.range(..limit).next().is_some()) {
                table.signalled.insert(queue);
                found = true;
            }
        }
        if found {
            self.wake.notify_one();
        }
        found
    }

    /// The queues of a key that have waiters.
    pub(crate) fn queues_of(&self, db: Db, key: &[u8]) -> Vec<Queue> {
        let mut table = self.table.locked();
        let Some(state) = table.key(db, key) else {
            return Vec::new();
        };
        let queue = |interest: &Interest| Queue {
            db,
            key: Bytes::copy_from_slice(key),
            interest: interest.clone(),
        };
        state.queues.keys().map(queue).collect()
    }

    /// The databases in which a key of this name is registered.
    pub(crate) fn databases_of(&self, key: &[u8]) -> Vec<Db> {
        let table = self.table.locked();
        let with_key = table
            .keys
            .iter()
            .filter(|(_, by_key)| by_key.contains_key(key));
        with_key.map(|(db, _)| *db).collect()
    }

    /// Whether a key has waiters.
    pub(crate) fn is_awaited(&self, db: Db, key: &[u8]) -> bool {
        let mut table = self.table.locked();
        table
            .key(db, key)
            .is_some_and(|state| !state.queues.is_empty())
    }

    /// The oldest waiter of a queue that has a higher ticket than `after`.
    pub(crate) fn next_in(&self, queue: &Queue, after: u64) -> Option<Queued> {
        let mut table = self.table.locked();
        let (&ticket, &position) = table.waiters(queue)?.range(after + 1..).next()?;
        Some(Queued { ticket, position })
    }

    pub(crate) fn take_signalled(&self) -> BTreeSet<Queue> {
        std::mem::take(&mut self.table.locked().signalled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_between_registering_and_waiting_is_not_lost() {
        let awaited = AwaitedKeys::default();
        let keys = ["a", "b"].map(|key| (Db::FIRST, Bytes::from(key)));
        let queues = keys.clone().map(|(db, key)| Queue {
            db,
            key,
            interest: Interest::List,
        });
        let since = awaited.register(&keys);
        assert!(!awaited.signal([(Db::FIRST, "b")]));
        awaited.enqueue(1, queues.iter().cloned(), since);
        assert!(awaited.take_signalled().iter().eq(&queues[1..]));
        awaited.dequeue(1, queues.into_iter());
        awaited.unregister(&keys);
        assert!(!awaited.any());
    }
}
