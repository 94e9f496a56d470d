//! The invalidation table for client tracking.
//!
//! A key is registered before it is read, and invalidated after a change is visible. A client that
//! read the old value therefore always gets an invalidation, and gets it after the value. Only
//! changes that this node has applied cause invalidations, so a partitioned node sends none.

pub(super) mod probe;
pub(super) mod script_reads;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;
use kvd_core::lock::Locked as _;

use super::inbox::{Inbox, Push};

/// The approximate memory limit of the table. Beyond it, keys are evicted by invalidating them.
const NOTED_BYTES_MAX: usize = 128 << 20;

/// The memory overhead of a key with one reader.
const KEY_BYTES: usize = 192;

/// The memory overhead of each further reader.
const READER_BYTES: usize = 24;

/// Keys registered per lock acquisition.
const NOTED_STEP: usize = 256;

/// A client with tracking enabled.
pub struct Reader {
    /// Its own inbox.
    pub inbox: Arc<Inbox>,
    /// The client id and inbox that its invalidations are redirected to.
    pub instead: Option<(u64, Weak<Inbox>)>,
    /// Its prefixes in broadcast mode. When empty, only the keys that it reads are tracked.
    pub prefixes: Vec<Bytes>,
}

impl Reader {
    /// Whether an invalidation could overtake a reply that has the new value. The key must then stay
    /// tracked.
    fn is_racing(&self) -> bool {
        self.instead.is_some() && self.inbox.is_reading.load(SeqCst)
    }
}

/// The size of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Noted {
    /// Clients with tracking enabled.
    pub clients: usize,
    /// Tracked keys.
    pub keys: usize,
    /// Pairs of a key and a client.
    pub items: usize,
    /// Broadcast prefixes.
    pub prefixes: usize,
}

/// The keys and prefixes that each client may have cached.
#[derive(Default)]
pub struct Tracking {
    /// Checked for every applied batch, so it avoids the lock.
    any: AtomicBool,
    table: Mutex<Table>,
    /// 0 means no limit.
    keys_max: AtomicUsize,
    /// Kept here because the public [`Audience`](super::Audience) cannot gain a field.
    pub(super) awaited: super::AwaitedKeys,
}

#[derive(Default)]
struct Table {
    readers: BTreeMap<u64, Reader>,
    /// The number that marks the writes of each client with NOLOOP.
    authors: BTreeMap<u64, u64>,
    /// Client ids by broadcast prefix.
    prefixes: BTreeMap<Bytes, BTreeSet<u64>>,
    /// The number of prefixes of each length. A changed key is looked up once per length.
    lengths: BTreeMap<usize, usize>,
    /// Client ids by key. May include clients that have disconnected.
    keys: BTreeMap<Bytes, BTreeSet<u64>>,
    items: usize,
    bytes: usize,
    /// The key that was evicted last.
    given_up: Bytes,
}

impl Tracking {
    /// Whether any client has tracking enabled.
    pub fn any(&self) -> bool {
        self.any.load(SeqCst)
    }

    /// Enables tracking for a client, or replaces its options.
    pub fn begin(&self, client: u64, reader: Reader) {
        self.begin_as(client, reader, None);
    }

    /// Whether any client uses NOLOOP.
    pub(crate) fn needs_authors(&self) -> bool {
        self.any() && !self.lock().authors.is_empty()
    }

    /// As [`Self::begin`]. The client gets no invalidation for the changes of `author`.
    pub(crate) fn begin_as(&self, client: u64, reader: Reader, author: Option<u64>) {
        let mut table = self.lock();
        table.leave(client);
        for prefix in &reader.prefixes {
            table.tell_of(prefix, client);
        }
        table.readers.insert(client, reader);
        table.authors.extend(author.map(|author| (client, author)));
        self.any.store(true, SeqCst);
    }

    /// Disables tracking for a client. It gets no invalidation after this returns.
    pub fn end(&self, client: u64) {
        let mut table = self.lock();
        table.leave(client);
        if table.readers.is_empty() {
            self.any.store(false, SeqCst);
            let all = std::mem::take(&mut *table);
            // Free a large table outside the lock.
            drop(table);
            drop(all);
        }
    }

    pub(crate) fn limit_keys(&self, keys_max: usize) {
        self.keys_max.store(keys_max, SeqCst);
        self.lock().evict(keys_max);
    }

    /// Registers keys that a client is about to read.
    pub fn note<'k>(&self, client: u64, keys: impl Iterator<Item = &'k [u8]>) {
        let mut keys = keys.peekable();
        // Release the lock between steps, so that the apply worker is not held up.
        while keys.peek().is_some() {
            let mut table = self.lock();
            if let Some(reader) = table.readers.get(&client) {
                reader.inbox.is_reading.store(true, SeqCst);
            }
            for key in keys.by_ref().take(NOTED_STEP) {
                table.note(client, key);
            }
            table.evict(self.keys_max.load(SeqCst));
        }
    }

    /// Invalidates keys whose changes are already visible.
    pub fn changed<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.changed_by(keys.map(|key| (key, None)));
    }

    /// As [`Self::changed`], with the author of each change.
    pub(crate) fn changed_by<'k>(&self, keys: impl Iterator<Item = (&'k [u8], Option<u64>)>) {
        let table = &mut *self.lock();
        // One message for each client and prefix.
        let mut messages: BTreeMap<(u64, &[u8]), Vec<Bytes>> = BTreeMap::new();
        for (key, author) in keys {
            let mut known = table.invalidate(key, author);
            for prefix in table.lengths.keys().map_while(|length| key.get(..*length)) {
                for &client in table.prefixes.get(prefix).into_iter().flatten() {
                    if !table.is_author(client, author) {
                        let key = known.get_or_insert_with(|| Bytes::copy_from_slice(key));
                        messages
                            .entry((client, prefix))
                            .or_default()
                            .push(key.clone());
                    }
                }
            }
        }
        for ((client, _), mut keys) in messages {
            if let Some(reader) = table.readers.get(&client) {
                reader.inbox.filter_keys(&mut keys);
            }
            if !keys.is_empty() {
                table.tell(client, Some(keys));
            }
        }
    }

    /// Invalidates all keys for all clients.
    pub fn all_changed(&self) {
        let mut table = self.lock();
        if !table.readers.values().any(Reader::is_racing) {
            (table.keys, table.items, table.bytes) = (BTreeMap::new(), 0, 0);
        }
        for client in table.readers.keys() {
            table.tell(*client, None);
        }
    }

    /// The size of the table.
    pub fn noted(&self) -> Noted {
        let table = self.lock();
        Noted {
            clients: table.readers.range(..probe::FIRST_ID).count(),
            keys: table.keys.len(),
            items: table.items,
            prefixes: table.prefixes.len(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.locked()
    }
}

impl Table {
    /// Invalidates `key` for the clients that have read it, and returns it if it was tracked.
    fn invalidate(&mut self, key: &[u8], author: Option<u64>) -> Option<Bytes> {
        let (key, clients) = self.take(key)?;
        for client in clients {
            let Some(reader) = self
                .readers
                .get(&client)
                .filter(|reader| reader.prefixes.is_empty())
            else {
                continue;
            };
            // The author may cache the value that it wrote.
            let is_author = self.is_author(client, author);
            if is_author || reader.is_racing() {
                self.note(client, &key);
            }
            if !is_author {
                self.tell(client, Some(vec![key.clone()]));
            }
        }
        Some(key)
    }

    fn is_author(&self, client: u64, author: Option<u64>) -> bool {
        author.is_some() && self.authors.get(&client) == author.as_ref()
    }

    /// Removes a client and its prefixes.
    fn leave(&mut self, client: u64) {
        self.authors.remove(&client);
        let Some(reader) = self.readers.remove(&client) else {
            return;
        };
        for prefix in reader.prefixes {
            let Some(clients) = self.prefixes.get_mut(&prefix) else {
                continue;
            };
            clients.remove(&client);
            if clients.is_empty() {
                self.prefixes.remove(&prefix);
                let count = self.lengths.entry(prefix.len()).or_default();
                *count -= 1;
                if *count == 0 {
                    self.lengths.remove(&prefix.len());
                }
            }
        }
    }

    fn tell_of(&mut self, prefix: &Bytes, client: u64) {
        let clients = self.prefixes.entry(prefix.clone()).or_default();
        if clients.is_empty() {
            *self.lengths.entry(prefix.len()).or_default() += 1;
        }
        clients.insert(client);
    }

    fn note(&mut self, client: u64, key: &[u8]) {
        let bytes = match self.keys.get_mut(key) {
            Some(readers) => match readers.insert(client) {
                true => READER_BYTES,
                false => return,
            },
            None => {
                let key = Bytes::copy_from_slice(key);
                let bytes = KEY_BYTES + key.len();
                self.keys.insert(key, BTreeSet::from([client]));
                bytes
            }
        };
        self.items += 1;
        self.bytes += bytes;
    }

    fn take(&mut self, key: &[u8]) -> Option<(Bytes, BTreeSet<u64>)> {
        let (key, readers) = self.keys.remove_entry(key)?;
        self.items -= readers.len();
        self.bytes -= bytes_of(&key, &readers);
        Some((key, readers))
    }

    fn evict(&mut self, keys_max: usize) {
        while self.bytes > NOTED_BYTES_MAX || (keys_max > 0 && self.keys.len() > keys_max) {
            self.give_up_one();
        }
    }

    /// Evicts the next key in order by invalidating it.
    fn give_up_one(&mut self) {
        let behind = (Bound::Excluded(&self.given_up), Bound::Unbounded);
        let next = self.keys.range::<Bytes, _>(behind).next();
        let next = next.or_else(|| self.keys.iter().next());
        let Some(key) = next.map(|(key, _)| key.clone()) else {
            return;
        };
        if let Some((key, readers)) = self.take(&key) {
            for client in readers {
                self.tell(client, Some(vec![key.clone()]));
            }
        }
        self.given_up = key;
    }

    fn tell(&self, client: u64, keys: Option<Vec<Bytes>>) {
        let Some(reader) = self.readers.get(&client) else {
            return;
        };
        let Some((number, instead)) = &reader.instead else {
            return reader.inbox.put(Push::Forget {
                keys,
                redirected: false,
            });
        };
        match instead.upgrade() {
            Some(inbox) => inbox.put(Push::Forget {
                keys,
                redirected: true,
            }),
            None => reader.inbox.put(Push::Orphaned { client: *number }),
        }
    }
}

fn bytes_of(key: &Bytes, readers: &BTreeSet<u64>) -> usize {
    KEY_BYTES + key.len() + READER_BYTES * (readers.len() - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inbox() -> Arc<Inbox> {
        Arc::new(Inbox::new(Arc::default()))
    }

    fn reader(inbox: &Arc<Inbox>, prefixes: &[&'static str]) -> Reader {
        let prefixes = prefixes
            .iter()
            .map(|prefix| Bytes::from_static(prefix.as_bytes()));
        Reader {
            inbox: inbox.clone(),
            instead: None,
            prefixes: prefixes.collect(),
        }
    }

    /// An invalidation for a client: all keys, or the listed ones.
    fn forgets(inbox: &Inbox) -> Vec<String> {
        let told = inbox
            .take()
            .unwrap()
            .into_iter()
            .flat_map(|push| match push {
                Push::Forget { keys: None, .. } => vec!["all".to_owned()],
                Push::Forget {
                    keys: Some(keys), ..
                } => {
                    let text = |key: Bytes| String::from_utf8(key.to_vec()).unwrap();
                    keys.into_iter().map(text).collect()
                }
                other => panic!("{other:?}"),
            });
        told.collect()
    }

    fn keys(keys: &'static [&'static str]) -> impl Iterator<Item = &'static [u8]> {
        keys.iter().map(|key| key.as_bytes())
    }

    #[test]
    fn a_read_key_is_invalidated_once() {
        let tracking = Tracking::default();
        let (a, b) = (inbox(), inbox());
        assert!(!tracking.any());
        tracking.begin(1, reader(&a, &[]));
        tracking.begin(2, reader(&b, &[]));
        assert!(tracking.any());
        tracking.note(1, keys(&["x", "y"]));
        tracking.note(2, keys(&["x"]));
        tracking.changed(keys(&["w", "x"]));
        assert_eq!(
            (forgets(&a), forgets(&b)),
            (vec!["x".to_owned()], vec!["x".to_owned()])
        );
        tracking.changed(keys(&["x", "y"]));
        assert_eq!((forgets(&a), forgets(&b)), (vec!["y".to_owned()], vec![]));
        tracking.all_changed();
        assert_eq!(
            (forgets(&a), forgets(&b)),
            (vec!["all".to_owned()], vec!["all".to_owned()])
        );
        tracking.note(1, keys(&["x"]));
        tracking.end(1);
        tracking.changed(keys(&["x"]));
        assert_eq!((forgets(&a), forgets(&b)), (vec![], vec![]));
        tracking.end(2);
        assert!(!tracking.any());
        assert_eq!(tracking.noted(), Noted::default());
    }

    #[test]
    fn prefix_tracking_invalidates_keys_without_a_read() {
        let tracking = Tracking::default();
        let a = inbox();
        tracking.begin(1, reader(&a, &["user:", "x"]));
        tracking.changed(keys(&["other", "user:1", "user:2"]));
        assert_eq!(forgets(&a), ["user:1", "user:2"]);
        assert_eq!(tracking.noted().prefixes, 2);
        let b = inbox();
        tracking.begin(2, reader(&b, &["user:1", ""]));
        tracking.begin(1, reader(&a, &["user:"]));
        tracking.changed(keys(&["x", "user:1"]));
        assert_eq!(forgets(&a), ["user:1"]);
        assert_eq!(forgets(&b), ["x", "user:1", "user:1"]);
        tracking.end(2);
        assert_eq!(tracking.noted().prefixes, 1);
    }

    #[test]
    fn invalidations_are_redirected_until_the_target_closes() {
        let tracking = Tracking::default();
        let (own, other) = (inbox(), inbox());
        let instead = Some((7, Arc::downgrade(&other)));
        tracking.begin(
            1,
            Reader {
                instead,
                ..reader(&own, &[])
            },
        );
        tracking.note(1, keys(&["x"]));
        tracking.changed(keys(&["x"]));
        assert!(!own.any());
        let told = other.take().unwrap();
        assert!(matches!(
            told[0],
            Push::Forget {
                redirected: true,
                ..
            }
        ));
        // The invalidation may have arrived before the value, so the next change is reported too.
        tracking.changed(keys(&["x"]));
        assert_eq!(other.take().unwrap().len(), 1);
        drop(other);
        tracking.changed(keys(&["x"]));
        assert_eq!(own.take().unwrap(), [Push::Orphaned { client: 7 }]);
    }

    #[test]
    fn a_full_tracking_table_evicts_and_invalidates_keys() {
        let tracking = Tracking::default();
        let a = inbox();
        tracking.begin(1, reader(&a, &[]));
        let long = |n: u32| [&n.to_be_bytes()[..], &[0; 64 << 10]].concat();
        let count = (NOTED_BYTES_MAX / (64 << 10)) as u32 + 100;
        for n in 0..count {
            tracking.note(1, [&long(n)[..]].into_iter());
        }
        let told = a.take().unwrap().len() as u32;
        let kept = tracking.noted().keys as u32;
        assert_eq!(told + kept, count);
        assert!(told >= 100);
        // Evicted keys are no longer tracked.
        tracking.changed([&long(0)[..]].into_iter());
        assert!(!a.any());
        tracking.changed([&long(count - 1)[..]].into_iter());
        assert!(a.any());
    }
}
