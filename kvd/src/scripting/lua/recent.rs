//! A cache of the programs that an interpreter has used recently.
//!
//! It must be small. Lua hashes at most 32 bytes of a string, so the texts and constants of generated
//! scripts collide, and each new one is compared with all that are left. Their garbage counts too,
//! and the collector leaves more of it in a larger heap.

use std::collections::HashMap;

/// The entries of one generation.
const GENERATION_MAX: usize = 256;

/// Approximates LRU with two generations: an entry is dropped if a whole one passes without its use.
pub(super) struct Recent<V> {
    young: HashMap<String, V>,
    old: HashMap<String, V>,
}

impl<V> Recent<V> {
    pub(super) fn new() -> Self {
        Recent {
            young: HashMap::new(),
            old: HashMap::new(),
        }
    }

    pub(super) fn get(&mut self, name: &str) -> Option<&V> {
        if let Some((name, value)) = self.old.remove_entry(name) {
            self.insert(name, value);
        }
        self.young.get(name)
    }

    pub(super) fn insert(&mut self, name: String, value: V) {
        self.old.remove(&name);
        if self.young.len() == GENERATION_MAX && !self.young.contains_key(&name) {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(name, value);
    }
}
