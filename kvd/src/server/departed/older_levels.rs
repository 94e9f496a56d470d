//! Decides which writes may form a chain below feature level 14.
//!
//! There a batch has one user, and its commands between two possible cuts share its limits. Below
//! [`STEPS_LEVEL`] it cannot mark its steps either, and chains are therefore shorter.

use std::sync::Arc;

use kvd_core::level::{DOCUMENTS_LEVEL, STEPS_LEVEL};

use crate::access::Caller;
use crate::admission::limits::LARGE_BYTES;
use crate::raft::apply::scripts::rehearsal::has_scripts;
use crate::raft::entry::Group;

/// The most writes in a chain that may have to execute whole.
const UNCUT_WRITES_MAX: usize = 8;

/// As many as a connection's own batch has.
const COMMANDS_MAX: usize = 1024;

/// What all writes of a chain have in common.
pub(super) struct SharedFields {
    level: u16,
    writes: usize,
    commands: usize,
    bytes: usize,
    /// The first write means the same as a part of a longer batch.
    is_open: bool,
    /// It can be cut after any command, without step marks.
    is_divisible: bool,
    grant: Option<u64>,
    has_scripts: bool,
    /// That of the first script. All others have the same user.
    caller: Option<Arc<Caller>>,
}

impl SharedFields {
    pub(super) fn new(level: u16) -> Self {
        SharedFields {
            level,
            writes: 0,
            commands: 0,
            bytes: 0,
            is_open: true,
            is_divisible: level >= DOCUMENTS_LEVEL,
            grant: None,
            has_scripts: false,
            caller: None,
        }
    }

    /// Whether `group` may follow the writes so far, of which there is at least one.
    pub(super) fn admits(&self, group: &Group, needs_select: bool) -> bool {
        let adds_scripts = has_scripts([group]);
        let user = |caller: &Option<Arc<Caller>>| caller.as_ref().map(|caller| caller.user.clone());
        if self.has_scripts && adds_scripts && user(&self.caller) != user(&group.caller) {
            return false;
        }
        self.is_open
            && self.may_be_part(group)
            && (self.level >= STEPS_LEVEL
                || self.admits_unmarked(group, adds_scripts, needs_select))
            && self.grant == group.grant
            && self.commands + group.len() <= COMMANDS_MAX
            && self.bytes + group.bytes() < LARGE_BYTES
    }

    fn may_be_part(&self, group: &Group) -> bool {
        // A connection may have seen the level rise first.
        let has_early_marks = self.level < STEPS_LEVEL && group.steps.is_some();
        !group.is_heavy && group.author.is_none() && !group.has_preconditions() && !has_early_marks
    }

    fn admits_unmarked(&self, group: &Group, adds_scripts: bool, needs_select: bool) -> bool {
        let is_short = self.writes < UNCUT_WRITES_MAX;
        let stays_divisible = self.stays_divisible(group, needs_select);
        if self.has_scripts || adds_scripts {
            // A leader before release 0.7.0 does not cut a batch for the time of its scripts.
            is_short && stays_divisible
        } else {
            is_short || stays_divisible
        }
    }

    fn stays_divisible(&self, group: &Group, needs_select: bool) -> bool {
        self.is_divisible && !needs_select && (group.len() == 1 || group.is_divisible())
    }

    pub(super) fn add(&mut self, group: &Group, needs_select: bool) {
        self.is_open &= self.may_be_part(group);
        self.is_divisible = self.stays_divisible(group, needs_select);
        self.grant = group.grant;
        if !self.has_scripts && has_scripts([group]) {
            self.has_scripts = true;
            self.caller = group.caller.clone();
        }
        self.writes += 1;
        self.commands += group.len() + usize::from(needs_select);
        self.bytes += group.bytes();
    }

    /// Completes the batch of the chain.
    pub(super) fn give_to(&self, batch: &mut Group) {
        batch.grant = self.grant;
        batch.caller = self.caller.clone();
        if self.is_divisible {
            batch.set_divisible();
        }
    }
}
