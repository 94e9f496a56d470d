//! Speculative execution: entries are carried out before their turn, by another thread, on the chance
//! that they do not depend on what comes before them.
//!
//! Whoever sets keys while none expires looks at nothing, so whole stretches of a log can be carried
//! out beside each other. What was found is taken over in the log's order, and only where the entries
//! before have left true what was supposed of them.

use super::executor::{Executor, Progress, Stop};
use crate::keyspace::{Changes, State, Txn};
use crate::raft::entry::{FIRST_LEVEL, decode};
use crate::raft::types::Entry;
use crate::storage::{Error, ErrorKind, Flow, Range, Read, Result};

/// Short commands may write long values: of more than this there is only one stretch in memory at a
/// time, which is carried out in its turn.
const BYTES_MAX: usize = 16 << 20;

/// What entries come to, without a look at the contents before them.
pub struct Speculation {
    changes: Changes,
    /// How far they lead from the beginning.
    progress: Progress,
    /// What the keyspace's state was taken to be before them.
    state: State,
    /// The first time that they carry, if they carry any.
    time_ms: Option<u64>,
    /// The feature level that was assumed: the first that they carry.
    level: Option<u16>,
}

impl Speculation {
    /// Carries out `entries` where `state` is the keyspace's before them. Nothing, where they look at
    /// what was there before, ask for the state behind one of them, write much more than they say, or
    /// cannot be carried out.
    pub fn new(state: State, entries: &[Entry]) -> Option<Self> {
        let mut txn = Txn::with_state(&Unseen, state, 0, 0);
        let level = entries.iter().find_map(|entry| match &entry.payload {
            openraft::EntryPayload::Normal(proposal) => {
                Some(decode(proposal.bytes.clone()).ok()?.0.level)
            }
            _ => None,
        });
        let (mut progress, mut time_ms) = (Progress::at_level(level.unwrap_or(0)), None);
        for entry in entries {
            // Nobody waits for the replies.
            let asked = progress.carry_out(&mut [entry].into_iter(), &mut txn, &mut Vec::new());
            if asked.ok()? || progress.rewound || txn.bytes() > BYTES_MAX {
                return None;
            }
            time_ms = time_ms.or(progress.time_ms());
        }
        Some(Speculation {
            changes: txn.finish(),
            progress,
            state,
            time_ms,
            level,
        })
    }

    /// Makes these changes visible as those of the next entries, if all that was supposed is true;
    /// says whether.
    ///
    /// # Errors
    ///
    /// The engine's failure; nothing is visible then.
    pub fn adopt(self, executor: &mut Executor) -> std::result::Result<bool, Stop> {
        let now_ms = executor.position().time_ms;
        let level = executor.position().level.max(FIRST_LEVEL);
        if executor.state()? != self.state
            || self.level.is_some_and(|assumed| assumed != level)
            || self.time_ms.is_some_and(|first| first < now_ms)
        {
            return Ok(false);
        }
        executor.follow(self.changes, self.progress)?;
        Ok(true)
    }
}

/// Contents that nobody may look at.
struct Unseen;

impl Unseen {
    fn refused<T>() -> Result<T> {
        Err(Error::new(ErrorKind::Other, "not known yet"))
    }
}

impl Read for Unseen {
    fn get(&self, _key: &[u8], _out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        Self::refused()
    }

    fn scan(&self, _range: Range<'_>, _out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        Self::refused()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openraft::EntryPayload;
    use proptest::prelude::*;

    use super::*;
    use crate::keyspace::Limits;
    use crate::raft::entry::{self, GroupBuilder, Rule, Stamp};
    use crate::raft::types::{Proposal, log_id};
    use crate::storage::{Mark, MemoryEngine, Store};

    const TIME_MS: u64 = 1_700_000_000_000;

    fn entry(index: u64, time_ms: u64, command: &[&str]) -> Entry {
        let mut group = GroupBuilder::new(Rule::Each);
        group.command(command);
        let stamp = Stamp {
            level: 1,
            time_ms,
            seed: index,
            limits: Limits::default(),
        };
        let bytes = entry::encode(stamp, &[group.finish()]);
        Entry {
            log_id: log_id(1, index),
            payload: EntryPayload::Normal(Proposal::new(bytes)),
        }
    }

    fn executor() -> Executor {
        let store = Arc::new(Store::new(Arc::new(MemoryEngine::new())));
        Executor::new(store).unwrap()
    }

    /// All that the engine gets.
    fn contents(executor: &Executor) -> (Mark, Vec<(Vec<u8>, Vec<u8>)>) {
        let store = executor.store();
        store.store_all().unwrap();
        let all = Range {
            from: b"",
            to: None,
            reverse: false,
        };
        let mut entries = Vec::new();
        let mut note = |key: &[u8], value: &[u8]| {
            entries.push((key.to_vec(), value.to_vec()));
            Flow::Continue
        };
        store.engine().scan(all, &mut note).unwrap();
        (store.engine().mark().unwrap(), entries)
    }

    /// Mostly what looks at nothing.
    fn command() -> impl Strategy<Value = Vec<String>> {
        let key = || (0..8).prop_map(|n| format!("key:{n}"));
        let command = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        prop_oneof![
            20 => (key(), 0..9_u8).prop_map(move |(key, n)| command(&["SET", &key, &n.to_string()])),
            2 => (key(), 1..4_u8).prop_map(move |(key, n)| {
                command(&["SET", &key, "1", "PX", &n.to_string()])
            }),
            1 => key().prop_map(move |key| command(&["INCR", &key])),
            1 => key().prop_map(move |key| command(&["DEL", &key])),
            1 => Just(command(&["FLUSHALL"])),
        ]
    }

    proptest! {
        /// Clocks may stand still, and go back where the leader changes.
        #[test]
        fn what_was_carried_out_ahead_of_its_turn_is_what_the_log_says(
            commands in prop::collection::vec((command(), 0_u64..4), 1..60),
            length in 1_usize..8,
        ) {
            let entries: Vec<Entry> = (1..)
                .zip(&commands)
                .map(|(index, (command, time_ms))| {
                    let command: Vec<&str> = command.iter().map(String::as_str).collect();
                    entry(index, TIME_MS + time_ms, &command)
                })
                .collect();
            let mut ordinary = executor();
            ordinary.apply(entries.iter()).unwrap();
            let mut ahead = executor();
            // Each stretch is looked at before the one in front of it is there.
            let mut state = ahead.state().unwrap();
            for stretch in entries.chunks(length) {
                let found = Speculation::new(state, stretch);
                state = ahead.state().unwrap();
                if !found.is_some_and(|found| found.adopt(&mut ahead).unwrap()) {
                    ahead.apply(stretch.iter()).unwrap();
                }
            }
            prop_assert_eq!(contents(&ahead), contents(&ordinary));
            prop_assert_eq!(ahead.position(), ordinary.position());
            prop_assert_eq!(ahead.stamped(), ordinary.stamped());
            prop_assert_eq!(ahead.due_left(), ordinary.due_left());
        }
    }

    #[test]
    fn what_looks_at_nothing_is_carried_out_ahead_and_nothing_else() {
        let mut executor = executor();
        executor
            .apply([entry(1, TIME_MS, &["SET", "a", "1"])].iter())
            .unwrap();
        let state = executor.state().unwrap();
        let ahead = |time_ms, command: &[&str]| {
            let entries = [entry(2, time_ms, command)];
            Speculation::new(state, &entries)
        };
        assert!(ahead(TIME_MS, &["INCR", "a"]).is_none());
        assert!(ahead(TIME_MS, &["DEL", "a"]).is_none());
        let long = "x".repeat(BYTES_MAX + 1);
        assert!(ahead(TIME_MS, &["SET", "a", &long]).is_none());
        let earlier = ahead(TIME_MS - 1, &["SET", "a", "2"]).unwrap();
        assert!(!earlier.adopt(&mut executor).unwrap());
        let found = ahead(TIME_MS, &["SET", "a", "2"]).unwrap();
        assert!(found.adopt(&mut executor).unwrap());
        assert_eq!(executor.position().index(), 2);
    }
}
