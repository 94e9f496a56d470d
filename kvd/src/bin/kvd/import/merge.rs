//! Makes one dataset of the shards of a Redis Cluster.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};

use kvd::scripting::inspect_library;
use kvd_core::rdb::file::Key;
use kvd_core::rdb::{self, Value};

use super::Result;
use super::cluster::Shard;
use super::dataset::{Sink, discard, expires_by};
use super::indexes::Index;
use super::skip::Misfit;
use crate::client::SlotSet;

/// Stands for a database and a key's name. Finding keys that are in two files takes one for each key.
type Fingerprint = [u64; 2];

/// A sink that passes on each key and library of several sources once.
pub(super) struct Merge<'a> {
    sink: &'a mut dyn Sink,
    /// The name of the source that is being read.
    source: String,
    /// The slots that it serves.
    slots: SlotSet,
    /// Its keys so far, if another file follows.
    keys: Option<Vec<Fingerprint>>,
    /// The earlier files, with their sorted keys.
    files: Vec<(String, Vec<Fingerprint>)>,
    hasher: RandomState,
    /// The code of each library, and its first source.
    libraries: BTreeMap<String, (Vec<u8>, String)>,
}

impl<'a> Merge<'a> {
    pub(super) fn new(sink: &'a mut dyn Sink) -> Self {
        Merge {
            sink,
            source: String::new(),
            slots: SlotSet::all(),
            keys: None,
            files: Vec::new(),
            hasher: RandomState::new(),
            libraries: BTreeMap::new(),
        }
    }

    /// A file does not say which slots it has, so its keys are compared with those of the others.
    pub(super) fn next_file(&mut self, name: String, is_last: bool) {
        let previous = std::mem::replace(&mut self.source, name);
        if let Some(mut keys) = self.keys.take() {
            keys.sort_unstable();
            keys.shrink_to_fit();
            self.files.push((previous, keys));
        }
        self.keys = (!is_last).then(Vec::new);
    }

    pub(super) fn next_shard(&mut self, shard: &Shard) {
        (self.source, self.slots) = (shard.endpoint.to_string(), shard.slots.clone());
    }

    /// Whether a key is the current source's. Others are copies that a migration has made or left.
    pub(super) fn admits(&mut self, name: &[u8]) -> bool {
        let is_served = self.slots.has_key(name);
        if !is_served {
            self.sink.note(format!(
                "{} has keys in slots that it does not serve, which are left out",
                self.source
            ));
        }
        is_served
    }

    /// Notes the key, and returns the earlier file that has it.
    fn earlier_file(&mut self, key: &Key) -> Option<&str> {
        if self.keys.is_none() && self.files.is_empty() || expires_by(key, self.now_ms()) {
            return None;
        }
        let print = [0_u8, 1].map(|half| self.hasher.hash_one((half, key.db, &key.name)));
        if let Some(keys) = &mut self.keys {
            keys.push(print);
        }
        let mut files = self.files.iter();
        let (name, _) = files.find(|(_, keys)| keys.binary_search(&print).is_ok())?;
        Some(name)
    }
}

impl Sink for Merge<'_> {
    fn key(&mut self, key: &Key, value: Value<'_>) -> rdb::Result<Option<String>> {
        if !self.admits(&key.name) {
            return discard(value).map(|()| None);
        }
        match self.earlier_file(key) {
            Some(file) => discard(value).map(|()| {
                Some(format!(
                    "it is also in {file}, so the files come from the same shard or were saved during a migration"
                ))
            }),
            None => self.sink.key(key, value),
        }
    }

    fn library(&mut self, code: &[u8]) -> Option<String> {
        if self.libraries.values().any(|(known, _)| known == code) {
            return None;
        }
        if let Ok(library) = inspect_library(code) {
            if let Some((_, source)) = self.libraries.get(&library.name) {
                return Some(format!("{source} has other code under this name"));
            }
            self.libraries
                .insert(library.name, (code.to_vec(), self.source.clone()));
        }
        self.sink.library(code)
    }

    fn index(&mut self, index: &Index) -> Option<String> {
        self.sink.index(index)
    }

    fn misfit(&mut self, misfit: Misfit) -> Result<()> {
        self.sink.misfit(misfit)
    }

    fn note(&mut self, text: String) {
        self.sink.note(text);
    }

    fn now_ms(&self) -> u64 {
        self.sink.now_ms()
    }
}
