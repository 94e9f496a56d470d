//! Looks into entries for the tools that read a log: their time, their commands and their effects.

use kvd_core::command::replicated::eval::LIBRARY_PREFIX;
use kvd_core::command::{self, Call};
use kvd_core::eviction::Victim;
use kvd_core::keyspace::{Db, Txn};
use kvd_core::resp::Reply;
use kvd_core::shards::Step;
use kvd_core::wire::Wire as _;
use openraft::EntryPayload;

use super::batch::{GroupError, META_SHARD, resets_time, run_command, run_group, victims_of};
use super::executor::{Executor, Stop};
use crate::raft::apply::scripts::prepared::{SCRIPT_EFFECTS, ScriptGuard, Write, apply_effects};
use crate::raft::entry::{self, EntryHeader, Group, Rule};
use crate::raft::{Entry, Proposal};
use crate::scripting::ScriptEffect;

/// The name under which an eviction is shown. No client can send it.
pub(crate) const EVICT: &str = "EVICT";

/// In place of a write's ordinal: the command as a whole.
const WHOLE: usize = usize::MAX;

fn decode(entry: &Entry) -> Option<(EntryHeader, Vec<Group>, Option<ScriptGuard>)> {
    let EntryPayload::Normal(proposal) = &entry.payload else {
        return None;
    };
    let (header, mut groups) = entry::decode_with_header(proposal.bytes.clone()).ok()?;
    let guard = ScriptGuard::take(&mut groups);
    Some((header, groups, guard))
}

/// Replicated time after an entry, as applying it would give.
pub(crate) fn time_after(entry: &Entry, before_ms: u64) -> u64 {
    let Some((header, groups, guard)) = decode(entry) else {
        return before_ms;
    };
    let runs = guard.is_none_or(|guard| guard.index == entry.log_id.index);
    match runs && groups.iter().any(resets_time) {
        true => header.stamp.time_ms,
        false => header.stamp.time_ms.max(before_ms),
    }
}

/// The steps of the shard protocol in an entry.
pub(crate) fn shard_steps(entry: &Entry) -> impl Iterator<Item = Step> + use<> {
    let groups = decode(entry).into_iter().flat_map(|(_, groups, _)| groups);
    groups.filter(Group::is_internal).filter_map(|group| {
        let (mut commands, mut args) = (group.commands(), Vec::new());
        match (commands.next_into(&mut args), &args[..]) {
            (Ok(true), [META_SHARD, step]) => Step::decode(step),
            _ => None,
        }
    })
}

pub(crate) fn has_shard_step(entry: &Entry) -> bool {
    shard_steps(entry).next().is_some()
}

/// An entry with only its first `count` batches; `None` unless it has more.
pub(crate) fn first_batches(entry: &Entry, count: usize) -> Option<Entry> {
    let (header, mut groups, guard) = decode(entry).filter(|(_, all, _)| all.len() > count)?;
    // It must remove the same expired keys as the whole entry, and defer the same commands.
    let guard = guard.unwrap_or(ScriptGuard {
        index: entry.log_id.index,
        expiry_limit: super::executor::expiry_limit(groups.iter().map(Group::len).sum()),
        defers: true,
    });
    groups.truncate(count);
    groups.push(guard.to_group());
    Some(Entry {
        log_id: entry.log_id,
        payload: EntryPayload::Normal(Proposal::new(entry::encode_with_header(header, &groups))),
    })
}

/// A client's command in an entry, a write of a client's script, a change to a library, or an eviction.
pub(crate) struct Logged<'a> {
    /// The ordinal of its batch in the entry, its own in the batch, and its own in the script.
    pub(crate) place: [usize; 3],
    pub(crate) db: Db,
    pub(crate) is_in_script: bool,
    pub(crate) args: &'a [&'a [u8]],
}

pub(crate) fn for_each_command(entry: &Entry, mut visit: impl FnMut(Logged<'_>)) {
    let groups = decode(entry)
        .map(|(_, groups, _)| groups)
        .unwrap_or_default();
    for (batch, group) in groups.iter().enumerate() {
        if group.is_internal() {
            for (ordinal, victim) in victims_of(group).iter().enumerate() {
                let written = victim.index.to_string();
                visit(Logged {
                    place: [batch, 0, ordinal],
                    db: victim.db,
                    is_in_script: false,
                    args: &[
                        EVICT.as_bytes(),
                        &victim.key,
                        b"WRITTEN",
                        written.as_bytes(),
                    ],
                });
            }
            continue;
        }
        let (mut commands, mut args, mut db) = (group.commands(), Vec::new(), group.db);
        for ordinal in 0..group.len() {
            if commands.next_into(&mut args) != Ok(true) {
                break;
            }
            let mut tell = |write, db, is_in_script, args: &[&[u8]]| {
                visit(Logged {
                    place: [batch, ordinal, write],
                    db,
                    is_in_script,
                    args,
                });
            };
            if let [SCRIPT_EFFECTS, _, mut effects, ..] = args[..] {
                let mut write = 0;
                while let Some(effect) = ScriptEffect::decode(&mut effects) {
                    match effect {
                        ScriptEffect::Command { db, args, .. } => {
                            tell(write, db, true, &args);
                            write += 1;
                        }
                        ScriptEffect::System { name, value } => {
                            if let Some(library) = name.strip_prefix(LIBRARY_PREFIX) {
                                let verb: &[u8] = if value.is_some() { b"LOAD" } else { b"DELETE" };
                                tell(WHOLE, db, false, &[b"FUNCTION", verb, library.as_bytes()]);
                            }
                        }
                    }
                }
                continue;
            }
            match command::lookup(&args)
                .ok()
                .and_then(|spec| command::selected(spec, &args))
            {
                Some(selected) => db = selected,
                None => tell(0, db, false, &args),
            }
        }
    }
}

impl Executor {
    /// The [places](Logged::place) of the commands that would change something if `entry` were
    /// applied next, in order. Nothing is applied.
    pub(crate) fn effective_commands(&mut self, entry: &Entry) -> Result<Vec<[usize; 3]>, Stop> {
        let (mut places, mut batch) = (Vec::new(), 0);
        self.try_out(entry, |group, txn, seed, asked| {
            let (start, mut ordinal) = (places.len(), 0);
            let victims = victims_of(group);
            let existed = existing(&victims, txn)?;
            let mut execute = |call: &Call<'_>, txn: &mut Txn<'_>| {
                let reply = run_noting(call, txn, |write| places.push([batch, ordinal, write]));
                ordinal += 1;
                reply
            };
            let (outcome, times) = run_group(group, txn, seed, asked, Some(&mut execute))?;
            let exists = existing(&victims, txn)?;
            let evicted = (0..victims.len()).filter(|n| existed[*n] && !exists[*n]);
            places.extend(evicted.map(|n| [batch, 0, n]));
            if group.rule() == Rule::All && outcome.replies().last().is_some_and(Reply::is_error) {
                places.truncate(start);
            }
            // A step that was left out has been undone.
            places.retain(|[of, ordinal, _]| *of < batch || *ordinal < outcome.replies().len());
            batch += 1;
            Ok((outcome, times))
        })?;
        Ok(places)
    }
}

/// Whether the key of each victim exists.
fn existing(victims: &[Victim], txn: &mut Txn<'_>) -> Result<Vec<bool>, GroupError> {
    let exists = |victim: &Victim| txn.in_database(victim.db, |txn| txn.view().exists(&victim.key));
    Ok(victims.iter().map(exists).collect::<Result<_, _>>()?)
}

/// Runs a command, and passes the ordinal of each write that changed something to `changed`.
fn run_noting(
    call: &Call<'_>,
    txn: &mut Txn<'_>,
    mut changed: impl FnMut(usize),
) -> Result<Reply, GroupError> {
    let (mut write, start) = (0, txn.savepoint());
    let mut observe = |txn: &mut Txn<'_>, run: Write<'_>| {
        let before = txn.savepoint();
        let reply = run(txn);
        if txn.has_changed_since(before) {
            changed(write);
        }
        write += 1;
        reply
    };
    let [SCRIPT_EFFECTS, ..] = call.args else {
        return observe(txn, &mut |txn| run_command(call, txn));
    };
    let reply = apply_effects(call.args, txn, observe);
    if txn.has_changed_since(start) {
        changed(WHOLE);
    }
    reply
}
