//! An in-memory engine for tests and simulations. A simulated crash restores the last synced state.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kvd_plugin_api::space::DELTA_CHANGES_MIN;

use super::{
    Caps, Engine, EngineView, Error, ErrorKind, Feed, Flow, Limits, Mark, Op, Range, Read, Result,
    between, scan_map,
};
use crate::lock::Locked as _;

type Map = BTreeMap<Bytes, Bytes>;

/// An in-memory engine that loses unsynced writes on [`crash`](Self::crash).
///
/// A write copies the map while a view is open, so it suits only small data sets.
pub struct MemoryEngine {
    caps: Caps,
    delta_changes_min: Option<usize>,
    is_slow: bool,
    state: Mutex<State>,
}

struct State {
    map: Arc<Map>,
    mark: Mark,
    synced: Mark,
    /// Before-images of the keys written since the last sync, in order.
    /// Without `DURABLE` nothing is kept: a crash leaves nothing.
    undo: Option<Vec<(Bytes, Option<Bytes>)>>,
}

impl Default for MemoryEngine {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryEngine {
    /// An empty engine with `DURABLE`, `VIEW` and `FAST_READ`.
    pub fn new() -> Self {
        Self::with_caps(Caps::DURABLE.with(Caps::VIEW).with(Caps::FAST_READ))
    }

    /// An empty engine with these capabilities. Without `DURABLE` a crash loses everything.
    pub fn with_caps(caps: Caps) -> Self {
        MemoryEngine {
            caps,
            delta_changes_min: None,
            is_slow: false,
            state: Mutex::new(State {
                map: Arc::default(),
                mark: Mark::default(),
                synced: Mark::default(),
                undo: caps.contains(Caps::DURABLE).then(Vec::new),
            }),
        }
    }

    /// Asks for a delta for each flush of at least this many changes.
    #[doc(hidden)]
    #[must_use]
    pub fn with_deltas(mut self, changes_min: usize) -> Self {
        self.delta_changes_min = Some(changes_min);
        self
    }

    /// Claims that its reads wait for a disk, so that the node fetches ahead.
    #[doc(hidden)]
    #[must_use]
    pub fn with_slow_reads(mut self) -> Self {
        self.is_slow = true;
        self
    }

    /// Simulates a power failure: reverts to the state of the last sync.
    pub fn crash(&self) {
        let mut state = self.state.locked();
        let state = &mut *state;
        match &mut state.undo {
            None => state.map = Arc::default(),
            Some(undo) => {
                let map = Arc::make_mut(&mut state.map);
                for (key, old) in undo.drain(..).rev() {
                    match old {
                        Some(old) => map.insert(key, old),
                        None => map.remove(&key),
                    };
                }
            }
        }
        state.mark = state.synced.clone();
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.state.locked().map.len()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl State {
    fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        let map = Arc::make_mut(&mut self.map);
        let old = match value {
            Some(value) => map.insert(key.clone(), value),
            None => map.remove(&key),
        };
        if let Some(undo) = &mut self.undo {
            undo.push((key, old));
        }
    }
}

impl Read for MemoryEngine {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let value = self.state.locked().map.get(key).cloned();
        Ok(value.is_some_and(|value| {
            out(&value);
            true
        }))
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        let map = self.state.locked().map.clone();
        scan_map(&map, range, out);
        Ok(())
    }
}

impl Engine for MemoryEngine {
    fn name(&self) -> &str {
        "memory"
    }

    fn version(&self) -> &str {
        env!("CARGO_PKG_VERSION")
    }

    fn is_slow(&self) -> bool {
        self.is_slow
    }

    fn caps(&self) -> Caps {
        self.caps
    }

    fn limits(&self) -> Limits {
        Limits::UNBOUNDED
    }

    fn mark(&self) -> Result<Mark> {
        Ok(self.state.locked().mark.clone())
    }

    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        let mut state = self.state.locked();
        for op in batch {
            match *op {
                Op::Put(key, value) => state.set(
                    Bytes::copy_from_slice(key),
                    Some(Bytes::copy_from_slice(value)),
                ),
                Op::Delete(key) => state.set(Bytes::copy_from_slice(key), None),
                Op::DeleteRange(from, to) => {
                    let mut keys = Vec::new();
                    let range = between(from, to);
                    scan_map(&state.map, range, &mut |key, _| {
                        keys.push(Bytes::copy_from_slice(key));
                        Flow::Continue
                    });
                    for key in keys {
                        state.set(key, None);
                    }
                }
            }
        }
        state.mark = mark.clone();
        Ok(())
    }

    fn sync(&self) -> Result<Mark> {
        let mut state = self.state.locked();
        if let Some(undo) = &mut state.undo {
            undo.clear();
            state.synced = state.mark.clone();
        }
        Ok(state.synced.clone())
    }

    fn view(&self) -> Result<Box<dyn EngineView>> {
        if !self.caps.contains(Caps::VIEW) {
            return Err(Error::unsupported("view"));
        }
        let state = self.state.locked();
        Ok(Box::new(MemoryView {
            map: state.map.clone(),
            mark: state.mark.clone(),
        }))
    }

    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        let mut map = Map::new();
        let mut in_order = true;
        while feed.next(&mut |key, value| {
            in_order &= map.last_key_value().is_none_or(|(last, _)| *last < *key);
            map.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        })? {}
        if !in_order {
            return Err(Error::new(
                ErrorKind::Other,
                "entries of a replacement are not in ascending order",
            ));
        }
        let mut state = self.state.locked();
        let old = std::mem::replace(&mut state.map, Arc::new(map));
        state.mark = mark.clone();
        if let Some(undo) = &mut state.undo {
            undo.clear();
            state.synced = mark.clone();
        }
        drop(state);
        drop(old);
        Ok(())
    }

    fn property(&self, name: &str) -> Option<String> {
        match name {
            "kvd.entries" => Some(self.len().to_string()),
            DELTA_CHANGES_MIN => Some(self.delta_changes_min?.to_string()),
            _ => None,
        }
    }

    fn properties(&self) -> Vec<String> {
        let mut names = vec!["kvd.entries".to_owned()];
        names.extend(self.delta_changes_min.map(|_| DELTA_CHANGES_MIN.to_owned()));
        names
    }

    fn compact(&self) -> Result<()> {
        Err(Error::unsupported("compact"))
    }

    fn verify(&self) -> Result<()> {
        Ok(())
    }

    fn close(&self) -> Result<()> {
        self.sync().map(drop)
    }
}

/// A view of a [`MemoryEngine`].
struct MemoryView {
    map: Arc<Map>,
    mark: Mark,
}

impl Read for MemoryView {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        Ok(self.map.get(key).is_some_and(|value| {
            out(value);
            true
        }))
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        scan_map(&self.map, range, out);
        Ok(())
    }
}

impl EngineView for MemoryView {
    fn mark(&self) -> &Mark {
        &self.mark
    }
}
