//! What each command does with its keys, in the terms of Redis's key specifications.

use std::ops::Range;

use super::columns::Hook;
use crate::command::{Keys, Spec};
use crate::resp::Reply;

const RO: u16 = 1;
const RW: u16 = 1 << 1;
const OW: u16 = 1 << 2;
const RM: u16 = 1 << 3;
const ACCESS: u16 = 1 << 4;
const UPDATE: u16 = 1 << 5;
const INSERT: u16 = 1 << 6;
const DELETE: u16 = 1 << 7;
const NOT_KEY: u16 = 1 << 8;
const VARIABLE: u16 = 1 << 9;

const NAMES: [(u16, &str); 10] = [
    (RO, "RO"),
    (RW, "RW"),
    (OW, "OW"),
    (RM, "RM"),
    (ACCESS, "access"),
    (UPDATE, "update"),
    (INSERT, "insert"),
    (DELETE, "delete"),
    (NOT_KEY, "not_key"),
    (VARIABLE, "variable_flags"),
];

/// The columns that say what a command does with its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyAccess {
    /// For the first key, and for the others.
    fixed: Option<[KeyFlags; 2]>,
    by_args: Option<Hook<fn(&[&[u8]]) -> KeyFlags>>,
    unrouted: Option<Hook<fn(&[&[u8]]) -> Range<usize>>>,
}

impl KeyAccess {
    pub(super) const DEFAULT: KeyAccess = KeyAccess {
        fixed: None,
        by_args: None,
        unrouted: None,
    };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyFlags(u16);

impl KeyFlags {
    /// Uses only the key's existence, type or size.
    pub(crate) const INSPECT: KeyFlags = KeyFlags(RO);
    /// Returns or copies the value.
    pub(crate) const READ: KeyFlags = KeyFlags(RO | ACCESS);
    /// The same, and Redis may update a cache inside the value.
    pub(crate) const READ_CACHED: KeyFlags = KeyFlags(RW | ACCESS);
    /// Sets a key that is absent.
    pub(crate) const CREATE: KeyFlags = KeyFlags(OW | INSERT);
    /// Replaces the value without reading it.
    pub(crate) const OVERWRITE: KeyFlags = KeyFlags(OW | UPDATE);
    /// Deletes the key.
    pub(crate) const REMOVE: KeyFlags = KeyFlags(RM | DELETE);
    /// Adds elements, and changes none.
    pub(crate) const ADD: KeyFlags = KeyFlags(RW | INSERT);
    /// Reads the value and adds to it.
    pub(crate) const MERGE: KeyFlags = KeyFlags(RW | ACCESS | INSERT);
    /// Changes a part of the value without returning it.
    pub(crate) const UPDATE: KeyFlags = KeyFlags(RW | UPDATE);
    /// Reads and changes the value.
    pub(crate) const MODIFY: KeyFlags = KeyFlags(RW | ACCESS | UPDATE);
    /// Removes elements without returning them.
    pub(crate) const TRIM: KeyFlags = KeyFlags(RW | DELETE);
    /// Removes elements and returns them.
    pub(crate) const POP: KeyFlags = KeyFlags(RW | ACCESS | DELETE);
    /// Removes elements and changes others, without returning them.
    pub(crate) const UPDATE_AND_TRIM: KeyFlags = KeyFlags(RW | UPDATE | DELETE);

    /// The same flags, marked as depending on the arguments.
    pub(crate) const fn variable(self) -> KeyFlags {
        KeyFlags(self.0 | VARIABLE)
    }

    /// Whether the value is returned or copied. Its type, size and existence do not count.
    pub(crate) fn reads(self) -> bool {
        self.0 & ACCESS != 0
    }

    pub(crate) fn writes(self) -> bool {
        self.0 & (UPDATE | INSERT | DELETE) != 0
    }

    pub(crate) fn overwrites(self) -> bool {
        self.0 & OW != 0
    }

    pub(crate) fn reply(self) -> Reply {
        let set = NAMES.iter().filter(|(bit, _)| self.0 & bit != 0);
        Reply::Set(set.map(|(_, name)| Reply::simple(*name)).collect())
    }
}

impl Spec {
    /// The same row with these flags for its keys. Without them a read needs the read permission,
    /// and any other command both permissions.
    pub(crate) const fn access(self, flags: KeyFlags) -> Spec {
        self.access_apart(flags, flags)
    }

    /// The same row with flags for its first key, and others for the rest.
    pub(crate) const fn access_apart(mut self, first: KeyFlags, rest: KeyFlags) -> Spec {
        self.flags.traits.access.fixed = Some([first, rest]);
        self
    }

    /// The same row with flags that depend on the arguments.
    pub(crate) const fn access_by(mut self, function: fn(&[&[u8]]) -> KeyFlags) -> Spec {
        self.flags.traits.access.by_args = Some(Hook(function));
        self.access(KeyFlags::MODIFY.variable())
    }

    /// The same row with further keys that only permissions concern.
    pub(crate) const fn unrouted_keys(mut self, function: fn(&[&[u8]]) -> Range<usize>) -> Spec {
        self.flags.traits.access.unrouted = Some(Hook(function));
        self
    }

    /// The flags of the first key and of the others, as COMMAND shows them.
    pub(crate) fn key_flags(&self) -> [KeyFlags; 2] {
        let usual = match self.keys {
            Keys::Routed(_) => KeyFlags(NOT_KEY),
            _ if self.is_read() => KeyFlags::READ,
            _ => KeyFlags::MODIFY,
        };
        self.flags.traits.access.fixed.unwrap_or([usual; 2])
    }

    /// The position and the flags of each key of a request.
    pub(crate) fn keys_with_flags(
        &self,
        args: &[&[u8]],
    ) -> impl Iterator<Item = (usize, KeyFlags)> + use<> {
        let access = self.flags.traits.access;
        let flags = match access.by_args {
            Some(Hook(function)) => [function(args); 2],
            None => self.key_flags(),
        };
        let unrouted = access
            .unrouted
            .map_or(0..0, |Hook(function)| function(args));
        let positions = self.all_key_positions(args).chain(unrouted);
        positions
            .enumerate()
            .map(move |(nth, position)| (position, flags[nth.min(1)]))
    }
}
