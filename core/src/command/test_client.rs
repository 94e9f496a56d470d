//! Runs commands on a memory engine, for tests of what replies alone do not show.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Call, REPLY_BYTES_MAX, lookup, run_write};
use crate::command_limit::CommandLimit;
use crate::keyspace::{Event, Limits, Txn, snapshot};
use crate::level::DATA_TYPES_LEVEL;
use crate::resp::Reply;
use crate::storage::fixtures::{Meter, Metered, mark};

use crate::storage::{MemoryEngine, Store};

pub(crate) fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

/// Each command gets its own entry and seed. Expired data is never removed.
pub(crate) struct TestClient {
    pub(crate) store: Store,
    index: u64,
    pub(crate) now_ms: u64,
    pub(crate) room: usize,
    pub(crate) level: u16,
    pub(crate) limits: Limits,
    pub(crate) command_limit: CommandLimit,
    /// The size of the results that each entry has stored before its command.
    pub(crate) derived_bytes: u64,
    /// The size of the last command's changes.
    pub(crate) changed_bytes: usize,
    /// The size of the stored values that the last command looked up.
    pub(crate) read_bytes: usize,
    pub(crate) events: Vec<String>,
}

impl TestClient {
    pub(crate) fn new() -> Self {
        TestClient {
            store: Store::new(Arc::new(MemoryEngine::new())),
            index: 0,
            now_ms: 1_000_000,
            room: REPLY_BYTES_MAX,
            level: DATA_TYPES_LEVEL,
            limits: Limits::default(),
            command_limit: CommandLimit::FIXED,
            derived_bytes: 0,
            changed_bytes: 0,
            read_bytes: 0,
            events: Vec::new(),
        }
    }

    pub(crate) fn at_level(level: u16) -> Self {
        TestClient {
            level,
            ..TestClient::new()
        }
    }

    pub(crate) fn run(&mut self, line: &str) -> Reply {
        let args: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
        self.run_args(&args)
    }

    pub(crate) fn run_args(&mut self, args: &[&[u8]]) -> Reply {
        let call = Call {
            room: self.room,
            ..Call::new(args, self.index + 1)
        };
        self.transact(|txn| run_write(lookup(args).unwrap(), &call, txn).unwrap())
    }

    /// The units of work that a command counts.
    pub(crate) fn work_of(&mut self, line: &str) -> u64 {
        let args = words(line);
        let (spec, call) = (lookup(&args).unwrap(), Call::new(&args, 0));
        let (reply, units) =
            self.transact(|txn| crate::work::measure(|| super::execute(spec, &call, txn)));
        assert!(!reply.unwrap().is_error(), "{line}");
        units
    }

    /// Runs `work` as one entry.
    pub(crate) fn transact<T>(&mut self, work: impl FnOnce(&mut Txn<'_>) -> T) -> T {
        self.index += 1;
        let (read, meter) = (self.store.read().unwrap(), Meter::default());
        let base = Metered(&read, &meter);
        let mut txn = Txn::new(&base, self.index, self.now_ms, 0, self.limits).unwrap();
        txn.set_level(self.level);
        txn.set_command_limit(self.command_limit);
        txn.count_derived(self.derived_bytes);
        txn.note_events();
        let result = work(&mut txn);
        self.changed_bytes = txn.bytes();
        let changes = txn.end();
        self.read_bytes = meter.value_bytes.get();
        drop(read);
        let events = changes.events.iter();
        self.events = events
            .map(|Event { name, key, .. }| format!("{name}:{}", key.escape_ascii()))
            .collect();
        self.store
            .write(changes.memtable, &mark(self.index))
            .unwrap();
        result
    }

    /// Goes on with a copy of the state, made through a snapshot that has been verified.
    pub(crate) fn reload_from_snapshot(&mut self) {
        let (mut bytes, mark) = (Vec::new(), mark(self.index));
        snapshot::write(&self.store.read().unwrap(), &mark, &mut bytes).unwrap();
        snapshot::verify(&mut &bytes[..]).unwrap();
        let mut entries = snapshot::Entries::open(&bytes[..]).unwrap();
        self.store.replace(&mut entries, &mark).unwrap();
    }

    /// Runs `command` with the further arguments that `words` makes of each number below `count`.
    pub(crate) fn fill(&mut self, command: &str, count: usize, words: impl Fn(usize) -> String) {
        let words: Vec<String> = (0..count).map(words).collect();
        let reply = self.run(&format!("{command} {}", words.join(" ")));
        assert!(!reply.is_error(), "{reply:?}");
    }

    /// The strings in a command's reply, at any depth.
    pub(super) fn strings(&mut self, line: &str) -> Vec<String> {
        fn flatten(reply: Reply) -> Vec<String> {
            match reply {
                Reply::Bulk(bytes) => vec![bytes.escape_ascii().to_string()],
                Reply::Array(parts) | Reply::Set(parts) => {
                    parts.into_iter().flat_map(flatten).collect()
                }
                other => panic!("not a string: {other:?}"),
            }
        }
        flatten(self.run(line))
    }

    /// Runs each command and compares its events, written as `name:key`.
    pub(super) fn assert_events(&mut self, steps: &[(&str, &str)]) {
        for (line, events) in steps {
            self.run(line);
            assert_eq!(self.events.join(" "), *events, "{line}");
        }
    }

    pub(super) fn assert_too_large(&mut self, line: &str) {
        let reply = self.run(line);
        let refused = matches!(&reply, Reply::Error(text) if text.contains("result is too large"));
        assert!(refused && self.changed_bytes == 0, "{line}: {reply:?}");
    }
}

/// Checks that `picks` has `choices` distinct values, each within 4 sigma of its share.
pub(super) fn assert_uniform(picks: impl IntoIterator<Item = String>, choices: usize) {
    let mut counts = BTreeMap::new();
    for pick in picks {
        *counts.entry(pick).or_insert(0.0) += 1.0;
    }
    assert_eq!(counts.len(), choices, "{counts:?}");
    let mean = counts.values().sum::<f64>() / choices as f64;
    let is_near = |count: &f64| (count - mean).abs() < 4.0 * mean.sqrt();
    assert!(counts.values().all(is_near), "{counts:?}");
}
