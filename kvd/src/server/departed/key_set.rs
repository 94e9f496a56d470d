//! The keys that some writes use.

use std::collections::BTreeSet;

use kvd_core::command::data::wait_queue::may_use_any_key;
use kvd_core::command::{self, Role, Spec};
use kvd_core::resp::{Limits, Parsed, RequestParser};
use xxhash_rust::xxh3::xxh3_64;

/// More keys count as all keys, which bounds the memory and the time of a comparison.
const KEYS_MAX: usize = 16_384;

/// An idle connection keeps memory for this many keys.
const KEYS_KEPT: usize = 64;

/// Hashes of key names, whatever their database. A false match only makes a write wait.
#[derive(Clone, Default)]
pub(crate) struct KeySet {
    is_all: bool,
    hashes: Vec<u64>,
}

impl KeySet {
    pub(crate) const ALL: KeySet = KeySet {
        is_all: true,
        hashes: Vec::new(),
    };

    /// The keys of the complete writes in a connection's unparsed input.
    pub(crate) fn of_input(mut input: &[u8]) -> Self {
        let mut keys = KeySet::default();
        let mut parser = RequestParser::new(Limits::default());
        let mut has_multi = false;
        while !input.is_empty() && !keys.is_all {
            let consumed = match parser.parse(input) {
                Parsed::Command { args, consumed } => {
                    let args: Vec<&[u8]> = args.iter().collect();
                    has_multi |= args[0].eq_ignore_ascii_case(b"MULTI");
                    match command::lookup(&args) {
                        // Its transaction began before this input.
                        Ok(spec) if spec.is(Role::Exec) && !has_multi => return KeySet::ALL,
                        Ok(spec) if spec.is_write() => keys.add(spec, &args),
                        Ok(_) => {}
                        // It may be a renamed command.
                        Err(_) => return KeySet::ALL,
                    }
                    consumed
                }
                Parsed::Nothing { consumed } => consumed,
                Parsed::Incomplete { .. } | Parsed::Error(_) => break,
            };
            input = &input[consumed..];
        }
        keys
    }

    /// Adds the keys of a write.
    #[inline]
    pub(super) fn add(&mut self, spec: &Spec, args: &[&[u8]]) {
        let (spec, args) = command::unwrapped(spec, args);
        if self.is_all || !spec.accepts(args.len()) {
            return;
        }
        for key in spec.keys_of(args).take(KEYS_MAX) {
            self.hashes.push(xxh3_64(key));
        }
        if may_use_any_key(spec, args) || self.hashes.len() >= KEYS_MAX {
            *self = KeySet::ALL;
        }
    }

    pub(super) fn clear(&mut self) {
        self.is_all = false;
        self.hashes.clear();
        self.hashes.shrink_to(KEYS_KEPT);
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.is_all && self.hashes.is_empty()
    }
}

/// Several [`KeySet`]s together, ready for look-ups.
#[derive(Default)]
pub(super) struct KeyUnion {
    is_all: bool,
    hashes: BTreeSet<u64>,
}

impl KeyUnion {
    pub(super) fn add(&mut self, keys: &KeySet) {
        self.is_all |= keys.is_all;
        if !self.is_all {
            self.hashes.extend(&keys.hashes);
        }
    }

    pub(super) fn overlaps(&self, keys: &KeySet) -> bool {
        if self.is_all {
            return !keys.is_empty();
        }
        if keys.is_all {
            return !self.hashes.is_empty();
        }
        keys.hashes.iter().any(|hash| self.hashes.contains(hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_writes_that_may_use_a_key_overlap_with_it() {
        let mut later = KeyUnion::default();
        later.add(&KeySet::of_input(b"SET k 1\r\n"));
        for (input, overlaps) in [
            ("GET k;SET other k;KEYS *;SET;SET k incomplete", false),
            (
                "MULTI;INCR other;EXEC;ONCE t 1 LMPOP;ZUNIONSTORE a 9 b;",
                false,
            ),
            ("PING;;MSET a 1 k 2;", true),
            ("ONCE t 1 RENAME a k;", true),
            ("EVAL s 1 other;", true),
            ("FLUSHDB;", true),
            ("SWAPDB 0 1;", true),
            ("EXEC;", true),
        ] {
            let keys = KeySet::of_input(input.replace(';', "\r\n").as_bytes());
            assert_eq!(later.overlaps(&keys), overlaps, "{input}");
        }
    }
}
