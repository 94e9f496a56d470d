//! The point entries of a memtable: a hash table whose keys are sorted only when a scan needs them.
//!
//! Most transactions never scan their own changes, so a write costs one probe and no allocation for
//! its key. A scan lists the keys that are new since the last one as a sorted run.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::Range;
use super::runs::{self, Run};
use super::table::spread;
use crate::lock::Locked as _;

/// A value, or `None` for a tombstone.
type Value = Option<Bytes>;

#[derive(Debug, Default)]
pub(super) struct Points {
    /// The keys of `slots`, one after another.
    keys: Vec<u8>,
    /// In the order of their first writes.
    slots: Vec<Slot>,
    /// The hash and the number of each slot.
    index: HashTable<(u32, u32)>,
    /// Keeps clients from choosing keys that collide.
    seed: u64,
    /// A bit for each byte that a key begins with. It spares most scans the sorting.
    first_bytes: [u64; 4],
    /// The number of entries, and the size of their keys and values.
    len: usize,
    bytes: usize,
    order: Mutex<Order>,
}

#[derive(Debug, Clone)]
struct Slot {
    key_end: usize,
    /// `None` if the entry was taken out.
    value: Option<Value>,
}

/// Sorted runs that hold the keys of the first `slots`, and maybe keys that have no entry any more.
#[derive(Debug, Default)]
struct Order {
    runs: Vec<Arc<Run>>,
    slots: usize,
}

/// Takes back one change of a memtable, once all later ones are taken back.
#[derive(Debug)]
pub(crate) struct Undo {
    slot: u32,
    old: Option<Value>,
    is_first: bool,
}

impl Undo {
    /// The number of the changed key. A memtable numbers its keys in the order of their first writes.
    pub(crate) fn key_number(&self) -> usize {
        self.slot as usize
    }

    /// Whether the change gave the key its number.
    pub(crate) fn is_first(&self) -> bool {
        self.is_first
    }
}

impl Clone for Points {
    fn clone(&self) -> Self {
        Points {
            keys: self.keys.clone(),
            slots: self.slots.clone(),
            index: self.index.clone(),
            order: Mutex::default(),
            ..*self
        }
    }
}

fn key_of<'k>(keys: &'k [u8], slots: &[Slot], slot: usize) -> &'k [u8] {
    let start = slot.checked_sub(1).map_or(0, |last| slots[last].key_end);
    &keys[start..slots[slot].key_end]
}

fn first_byte(key: &[u8]) -> usize {
    key.first().map_or(0, |byte| usize::from(*byte))
}

impl Points {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number that the next new key gets.
    pub(super) fn next_number(&self) -> usize {
        self.slots.len()
    }

    fn key(&self, slot: usize) -> &[u8] {
        key_of(&self.keys, &self.slots, slot)
    }

    fn hash(&self, key: &[u8]) -> u32 {
        xxhash_rust::xxh3::xxh3_64_with_seed(key, self.seed) as u32
    }

    fn find(&self, key: &[u8]) -> Option<u32> {
        if !self.has_first_byte(first_byte(key)) {
            return None;
        }
        let hash = self.hash(key);
        let is_it = |&(other, slot): &(u32, u32)| other == hash && self.key(slot as usize) == key;
        self.index.find(spread(hash), is_it).map(|(_, slot)| *slot)
    }

    fn has_first_byte(&self, byte: usize) -> bool {
        self.first_bytes[byte / 64] >> (byte % 64) & 1 == 1
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&Bytes>> {
        let slot = &self.slots[self.find(key)? as usize];
        slot.value.as_ref().map(Option::as_ref)
    }

    pub(super) fn set(&mut self, key: &[u8], value: Value) -> Undo {
        if self.slots.is_empty() {
            self.seed = RandomState::new().hash_one(());
        }
        let hash = self.hash(key);
        let Points { keys, slots, .. } = self;
        let is_it = |&(other, slot): &(u32, u32)| {
            other == hash && key_of(keys, slots, slot as usize) == key
        };
        let (slot, is_first) = match self.index.entry(spread(hash), is_it, |of| spread(of.0)) {
            Entry::Occupied(entry) => (entry.get().1, false),
            Entry::Vacant(entry) => {
                let slot = u32::try_from(slots.len()).expect("a memtable has fewer than 2^32 keys");
                entry.insert((hash, slot));
                keys.extend_from_slice(key);
                slots.push(Slot {
                    key_end: keys.len(),
                    value: None,
                });
                self.first_bytes[first_byte(key) / 64] |= 1 << (first_byte(key) % 64);
                (slot, true)
            }
        };
        Undo {
            slot,
            old: self.replace(slot, key.len(), Some(value)),
            is_first,
        }
    }

    /// Takes out the entry of `key`, if there is one.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Undo> {
        let slot = self.find(key)?;
        let old = self.replace(slot, key.len(), None)?;
        Some(Undo {
            slot,
            old: Some(old),
            is_first: false,
        })
    }

    pub(super) fn undo(&mut self, undo: Undo) {
        let key = self.key(undo.key_number());
        let (hash, key_bytes) = (self.hash(key), key.len());
        self.replace(undo.slot, key_bytes, undo.old);
        if undo.is_first && undo.slot as usize + 1 == self.slots.len() {
            let entry = self.index.find_entry(spread(hash), |of| of.1 == undo.slot);
            entry.expect("every slot is indexed").remove();
            self.slots.pop();
            self.keys.truncate(self.keys.len() - key_bytes);
            let order = self.order.get_mut().expect("no panic while held");
            order.slots = order.slots.min(self.slots.len());
        }
    }

    fn replace(&mut self, slot: u32, key_bytes: usize, new: Option<Value>) -> Option<Value> {
        let bytes = |value: &Value| key_bytes + value.as_ref().map_or(0, Bytes::len);
        self.bytes += new.as_ref().map_or(0, bytes);
        self.len += usize::from(new.is_some());
        let old = std::mem::replace(&mut self.slots[slot as usize].value, new);
        self.bytes -= old.as_ref().map_or(0, bytes);
        self.len -= usize::from(old.is_some());
        old
    }

    /// The entries in the order of their first writes.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&Bytes>)> {
        let mut start = 0;
        self.slots.iter().filter_map(move |slot| {
            let key = &self.keys[std::mem::replace(&mut start, slot.key_end)..slot.key_end];
            Some((key, slot.value.as_ref()?.as_ref()))
        })
    }

    /// As [`Self::iter`], for a caller that frees the values. [`Self::bytes`] still counts them.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&[u8], Option<&mut Bytes>)> {
        let keys = &self.keys;
        let mut start = 0;
        self.slots.iter_mut().filter_map(move |slot| {
            let key = &keys[std::mem::replace(&mut start, slot.key_end)..slot.key_end];
            Some((key, slot.value.as_mut()?.as_mut()))
        })
    }

    /// Adds sorted runs to `out` that hold at least the keys of the entries in `range`.
    pub(super) fn add_runs(&self, range: Range<'_>, out: &mut Vec<Arc<Run>>) {
        let mut first_bytes = first_byte(range.from)..=range.to.map_or(255, first_byte);
        if !first_bytes.any(|byte| self.has_first_byte(byte)) {
            return;
        }
        let mut order = self.order.locked();
        if order.slots < self.slots.len() {
            let new = (order.slots..self.slots.len()).map(|slot| self.key(slot));
            order.runs.push(Arc::new(Run::sorted(new)));
            order.slots = self.slots.len();
            runs::merge_newest(&mut order.runs);
        }
        out.extend_from_slice(&order.runs);
    }
}
