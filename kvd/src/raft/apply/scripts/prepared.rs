//! Entries whose scripts the leader has replaced by their results. Two commands occur only in them:
//!
//! ```text
//! SCRIPT.EFFECTS reply effects [ONCE token, sequence number]     in place of each script
//! META.PREPARED  index u64, expiry limit u64                     alone in the last batch
//! ```
//!
//! From feature level 4, a batch with an author ends with one more, empty `SCRIPT.EFFECTS` if none of
//! its scripts ran a read command. The surplus reply tells the client's node not to track their keys.
//! From level 10 it always ends with one. Its reply is null, the keys that the scripts have read, or -1
//! if those are too many.
//!
//! The results hold only for the state that they were computed from. That state was committed before
//! the append, so it is the same in every log, and the entry's index identifies it.

use std::ops::ControlFlow;

use bytes::Bytes;
use kvd_core::command::slots::is_about_ownership;
use kvd_core::command::{self, Attempt, Call, Failure};
use kvd_core::keyspace::Txn;
use kvd_core::resp::Reply;
use smallvec::SmallVec;

use super::messages;
use crate::raft::apply::entries::batch::{GroupError, known_row};
use crate::raft::codec::{Malformed, Reader};
use crate::raft::entry::{Group, GroupBuilder};
use crate::raft::reply_codec::{put_reply, read_reply};
use crate::scripting::ScriptEffect;

/// Not in the command table, so no client can send it.
pub(crate) const SCRIPT_EFFECTS: &[u8] = b"SCRIPT.EFFECTS";

const META_PREPARED: &[u8] = b"META.PREPARED";

const DEFERS: &[u8] = b"DEFERS";

/// The conditions under which an entry's scripts ran.
#[derive(Clone, Copy)]
pub(crate) struct ScriptGuard {
    /// At any other index none of its batches runs.
    pub(crate) index: u64,
    /// How many expired keys the entry removes at most. The usual limit depends on the number of
    /// commands, which is not known until the scripts have run.
    pub(crate) expiry_limit: usize,
    /// Whether apply may defer commands. Not in the log: the results of scripts depend on all commands
    /// before them. A restore sets it when it shortens an entry without scripts.
    pub(crate) defers: bool,
}

impl ScriptGuard {
    pub(crate) fn to_group(self) -> Group {
        let mut group = GroupBuilder::internal();
        let numbers = [self.index, self.expiry_limit as u64].map(u64::to_le_bytes);
        let args = [META_PREPARED, &numbers[0], &numbers[1], DEFERS];
        group.command(&args[..args.len() - usize::from(!self.defers)]);
        group.finish()
    }

    /// Whether an encoded entry ends with a guard. A client's data can look like one, so this serves
    /// only as a hint.
    pub(crate) fn ends(entry: &[u8]) -> bool {
        const NUMBERS_BYTES: usize = 2 * (4 + 8);
        entry[..entry.len().saturating_sub(NUMBERS_BYTES)].ends_with(META_PREPARED)
    }

    /// Removes the guard from an entry's batches, if there is one.
    pub(crate) fn take(groups: &mut Vec<Group>) -> Option<Self> {
        let (last, mut args) = (
            groups.last().filter(|group| group.is_internal())?,
            Vec::new(),
        );
        last.commands().next_into(&mut args).ok()?;
        let (index, expiry_limit, defers) = match args[..] {
            [META_PREPARED, index, limit] => (index, limit, false),
            [META_PREPARED, index, limit, DEFERS] => (index, limit, true),
            _ => return None,
        };
        let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_le_bytes);
        let guard = ScriptGuard {
            index: number(index)?,
            expiry_limit: number(expiry_limit)? as usize,
            defers,
        };
        groups.pop();
        Some(guard)
    }
}

/// `once` is empty, or the token and sequence number of the ONCE around the script.
pub(super) fn put_effects(group: &mut GroupBuilder, reply: &Reply, effects: &[u8], once: &[&[u8]]) {
    let mut encoded = Vec::with_capacity(reply.bytes());
    put_reply(&mut encoded, reply);
    let mut args = SmallVec::<&[u8], 5>::from(&[SCRIPT_EFFECTS, &encoded, effects]);
    args.extend_from_slice_copy(once);
    group.reserve(4 + args.iter().map(|arg| 4 + arg.len()).sum::<usize>());
    group.command(&args);
}

/// Calls `execute`, unless `once` names an execution that has happened or cannot be ruled out.
pub(super) fn within_once(
    once: &[&[u8]],
    txn: &mut Txn<'_>,
    execute: impl FnOnce(&mut Txn<'_>) -> Result<Reply, GroupError>,
) -> Result<Reply, GroupError> {
    let [token, sequence] = once else {
        return execute(txn);
    };
    match Attempt::begin(token, sequence, txn) {
        Ok(ControlFlow::Continue(attempt)) => {
            let is_shared = txn.slot_state().is_shared;
            let is_final = |reply: &&Reply| !(is_shared && is_about_ownership(reply));
            execute(txn).inspect(|reply| attempt.finish(Some(reply).filter(is_final), txn))
        }
        Ok(ControlFlow::Break(reply)) | Err(Failure::Answer(reply)) => Ok(reply),
        Err(Failure::Engine(error)) => Err(GroupError::Engine(error)),
    }
}

/// Executes one write of a script.
pub(crate) type Write<'a> = &'a mut dyn FnMut(&mut Txn<'_>) -> Result<Reply, GroupError>;

/// Applies a `SCRIPT.EFFECTS` command. `execute` must run each write that it is given.
pub(crate) fn apply_effects(
    args: &[&[u8]],
    txn: &mut Txn<'_>,
    mut execute: impl FnMut(&mut Txn<'_>, Write<'_>) -> Result<Reply, GroupError>,
) -> Result<Reply, GroupError> {
    const MALFORMED: Malformed = Malformed("script effects");
    let [_, reply, effects, once @ ..] = args else {
        return Err(MALFORMED.into());
    };
    // ONCE must not store the messages.
    let logged = read_reply(&mut Reader::new(Bytes::copy_from_slice(reply)))?;
    let (reply, returned) = messages::detach(logged);
    let reply = within_once(once, txn, |txn| {
        let (mut rest, mut savepoint) = (*effects, txn.long_savepoint());
        while !rest.is_empty() {
            match ScriptEffect::decode(&mut rest).ok_or(MALFORMED)? {
                ScriptEffect::System { name, value } => txn.set_system(name, value),
                ScriptEffect::Command { db, seed, args } => {
                    let (spec, call) = (known_row(&args)?, Call::new(&args, seed));
                    let reply = execute(txn, &mut |txn| {
                        txn.in_database(db, |txn| command::run_write(spec, &call, txn))
                            .map_err(GroupError::Engine)
                    })?;
                    debug_assert!(!reply.is_error(), "it succeeded on the leader: {reply:?}");
                }
            }
            txn.compact_undo(&mut savepoint);
        }
        Ok(reply)
    })?;
    Ok(messages::attach(reply, returned))
}
