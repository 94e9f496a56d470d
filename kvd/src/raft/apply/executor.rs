//! Carries out entries: one layer of changes with one mark for a whole group of them.
//!
//! Everything that decides a reply comes from the entry and the contents; nothing here asks for
//! time or chance. An engine's failure is this node's and stops it; a command's failure is an
//! answer, the same on every node.

use std::sync::Arc;

use bytes::Bytes;
use openraft::EntryPayload;

use super::position::Position;
use crate::command::{self, Call, Kind, REPLY_BYTES_MAX, Spec};
use crate::keyspace::{Changes, Failure, State, Txn, encoding};
use crate::push::Audience;
use crate::raft::codec::Malformed;
use crate::raft::entry::{self, Group, Rule, Stamp};
use crate::raft::types::{Applied, Entry, StoredMembership};
use crate::resp::Reply;
use crate::storage::{self, Layer, Store};

/// How many due keys one entry removes, so that a wave of expiries cannot make an entry long.
pub const REMOVED_PER_ENTRY_MAX: usize = 256;

/// The most bytes of an unknown command's name in an error.
const NAME_BYTES_SHOWN: usize = 64;

/// kvd's own command that sets a value of the cluster's bookkeeping: name, value.
pub const META_SET: &[u8] = b"META.SET";

/// kvd's own command that removes a value of the cluster's bookkeeping: name.
pub const META_DELETE: &[u8] = b"META.DELETE";

/// kvd's own command that asks each node for the digest of its contents behind this entry.
pub const META_DIGEST: &[u8] = b"META.DIGEST";

/// The internal command that makes its entry's stamp the replicated time, even an earlier one.
pub(crate) const META_RESET_TIME: &[u8] = b"META.RESETTIME";

/// Takes the state as it is behind an entry that asked for it.
pub type OnAsked = Box<dyn FnMut(&Position, &Store) -> storage::Result<()> + Send>;

/// Why a node must stop applying.
#[derive(Debug, thiserror::Error)]
pub enum Stop {
    /// The engine failed.
    #[error("engine: {0}")]
    Engine(#[from] storage::Error),
    /// An entry is damaged, or from a version that this one does not understand.
    #[error("entry {index}: {reason}")]
    Entry {
        /// The entry's index.
        index: u64,
        /// What is wrong with it.
        reason: String,
    },
}

/// The one who applies to a store.
pub struct Executor {
    store: Arc<Store>,
    progress: Progress,
    /// The keyspace's state, once it is known.
    state: Option<State>,
    on_asked: OnAsked,
    /// Who is told of what happens to keys.
    audience: Arc<Audience>,
    /// What was applied since this was asked for.
    applied_bytes: usize,
}

/// How far entries were carried out.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    position: Position,
    /// The last group left keys behind that were due.
    due_left: bool,
    /// No key expires before this.
    expired_ms: u64,
    /// The last entry that carried a time; 0 before the first.
    stamped: u64,
    /// An entry has reset replicated time.
    pub(super) rewound: bool,
}

/// What one entry gave, and the groups it came from.
pub struct Outcome {
    /// One list of replies for each group.
    pub applied: Applied,
    /// Origin and sequence of each group.
    pub origins: Vec<(u64, u64)>,
    /// How many keys it removed because they were due.
    pub expired: usize,
    /// The state behind this entry was asked for.
    asked: bool,
}

impl Executor {
    /// Goes on from where the engine stands.
    ///
    /// # Errors
    ///
    /// The engine's failure, or a mark of a newer version.
    pub fn new(store: Arc<Store>) -> Result<Self, Stop> {
        let position = read_position(&store)?;
        Ok(Executor {
            store,
            progress: Progress {
                position,
                ..Progress::default()
            },
            state: None,
            on_asked: Box::new(|_, _| Ok(())),
            audience: Arc::default(),
            applied_bytes: 0,
        })
    }

    /// Shows the state that an entry asks for to `on_asked`, which must not wait for anything to be
    /// applied.
    #[must_use]
    pub fn with_on_asked(self, on_asked: OnAsked) -> Self {
        Executor { on_asked, ..self }
    }

    /// Tells `audience` what happens to keys, once that is visible; and that all may have changed, as
    /// the state begins here.
    #[must_use]
    pub fn with_audience(self, audience: Arc<Audience>) -> Self {
        audience.tracking.all_changed();
        Executor { audience, ..self }
    }

    /// The last entry that carried a time; 0 while none was applied.
    pub fn stamped(&self) -> u64 {
        self.progress.stamped
    }

    /// How many bytes were given to the store since this was asked for last.
    pub fn take_applied_bytes(&mut self) -> usize {
        std::mem::take(&mut self.applied_bytes)
    }

    /// Where the state stands.
    pub fn position(&self) -> &Position {
        &self.progress.position
    }

    /// The store, for reads.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Whether the last group left keys behind that were due.
    pub fn due_left(&self) -> bool {
        self.progress.due_left
    }

    /// Whether some keys may have an expiry.
    pub fn expiring(&self) -> bool {
        self.state.is_none_or(|state| state.expiring > 0)
    }

    /// Reads the position again, after the whole contents were replaced.
    ///
    /// # Errors
    ///
    /// As for [`new`](Self::new).
    pub fn reload(&mut self) -> Result<(), Stop> {
        let position = read_position(&self.store)?;
        self.progress = Progress {
            stamped: position.index(),
            position,
            ..Progress::default()
        };
        self.state = None;
        self.audience.tracking.all_changed();
        Ok(())
    }

    /// Carries out `entries` in order and makes their changes visible as one layer, or as several
    /// where the state in between is asked for.
    ///
    /// The replies may be given out once this has returned.
    ///
    /// # Errors
    ///
    /// See [`Stop`]; nothing of the last layer is then visible.
    pub fn apply<'e>(
        &mut self,
        entries: impl Iterator<Item = &'e Entry>,
    ) -> Result<Vec<Outcome>, Stop> {
        let mut entries = entries.peekable();
        let mut outcomes = Vec::new();
        while entries.peek().is_some() {
            self.apply_batch(&mut entries, &mut outcomes)?;
        }
        Ok(outcomes)
    }

    fn apply_batch<'e>(
        &mut self,
        entries: &mut impl Iterator<Item = &'e Entry>,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), Stop> {
        let state = self.state()?;
        let base = self.store.latest();
        let mut progress = self.progress.clone();
        let mut txn = Txn::with_state(
            &base,
            state,
            progress.position.index(),
            progress.position.time_ms,
        );
        if self.audience.topics.hear_events() {
            txn.note_events();
        }
        let asked = progress.carry_out(entries, &mut txn, outcomes)?;
        let changes = txn.finish();
        self.show(changes, progress)?;
        if asked {
            (self.on_asked)(&self.progress.position, &self.store)?;
        }
        Ok(())
    }

    /// The keyspace's state behind the last entry.
    ///
    /// # Errors
    ///
    /// The engine's failure.
    pub fn state(&mut self) -> Result<State, Stop> {
        let state = match self.state {
            Some(state) => state,
            None => State::read(&self.store.latest()).map_err(stop)?,
        };
        self.state = Some(state);
        Ok(state)
    }

    /// Makes visible what the next entries change; `later` is how far they lead from the beginning.
    ///
    /// # Errors
    ///
    /// The engine's failure; nothing is visible then.
    pub(super) fn follow(&mut self, changes: Changes, later: Progress) -> Result<(), Stop> {
        let progress = self.progress.clone().followed_by(later);
        self.show(changes, progress)
    }

    fn show(&mut self, changes: Changes, progress: Progress) -> Result<(), Stop> {
        let mark = progress.position.to_mark();
        let epoch = self.state.map(|state| state.epoch);
        let Audience { topics, tracking } = &*self.audience;
        let changed = tracking.any().then(|| keys_of(&changes.layer));
        self.applied_bytes += self.store.apply(changes.layer, mark)?;
        (self.progress, self.state) = (progress, Some(changes.state));
        match changed {
            None if !tracking.any() => {}
            Some(keys) if epoch == Some(changes.state.epoch) => {
                tracking.changed(keys.iter().map(|key| &key[..]));
            }
            // FLUSHALL, or somebody has begun to cache meanwhile and may have read what was before.
            _ => tracking.all_changed(),
        }
        for (event, key) in &changes.events {
            topics.tell(event, key);
        }
        Ok(())
    }
}

impl Progress {
    /// Nothing applied yet, in a cluster at this feature level.
    pub(super) fn at_level(level: u16) -> Self {
        let position = Position {
            level,
            ..Position::default()
        };
        Progress {
            position,
            ..Progress::default()
        }
    }

    /// Carries out `entries` up to one that asks for the state behind it; says whether one did.
    pub(super) fn carry_out<'e>(
        &mut self,
        entries: &mut impl Iterator<Item = &'e Entry>,
        txn: &mut Txn<'_>,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<bool, Stop> {
        for entry in entries {
            let outcome = apply(entry, txn, self)?;
            self.position.log_id = Some(entry.log_id);
            if matches!(entry.payload, EntryPayload::Normal(_)) {
                self.stamped = entry.log_id.index;
            }
            let asked = outcome.asked;
            outcomes.push(outcome);
            if asked {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The time that holds behind the last entry, if any carried one.
    pub(super) fn time_ms(&self) -> Option<u64> {
        (self.stamped > 0).then_some(self.position.time_ms)
    }

    /// This, and then entries that lead to `later` from the beginning.
    fn followed_by(self, later: Progress) -> Progress {
        let membership = match later.position.membership.log_id() {
            Some(_) => later.position.membership,
            None => self.position.membership,
        };
        let (stamped, due_left) = match later.stamped {
            0 => (self.stamped, self.due_left),
            stamped => (stamped, later.due_left),
        };
        Progress {
            position: Position {
                log_id: later.position.log_id.or(self.position.log_id),
                membership,
                time_ms: self.position.time_ms.max(later.position.time_ms),
                level: self.position.level.max(later.position.level),
            },
            due_left,
            expired_ms: self.expired_ms.max(later.expired_ms),
            stamped,
            rewound: self.rewound,
        }
    }
}

/// The keys whose records a layer changes.
fn keys_of(layer: &Layer) -> Vec<Bytes> {
    let records = layer
        .points()
        .filter_map(|(key, _)| encoding::split_record(key));
    records
        .map(|(_, _, key)| Bytes::copy_from_slice(key))
        .collect()
}

fn read_position(store: &Store) -> Result<Position, Stop> {
    let mark = store.mark()?;
    Position::from_mark(&mark).map_err(|error| Stop::Entry {
        index: mark.index,
        reason: error.to_string(),
    })
}

fn apply(entry: &Entry, txn: &mut Txn<'_>, progress: &mut Progress) -> Result<Outcome, Stop> {
    let position = &mut progress.position;
    let index = entry.log_id.index;
    let damaged = |reason: String| Stop::Entry { index, reason };
    match &entry.payload {
        EntryPayload::Blank => {}
        EntryPayload::Membership(membership) => {
            crash_point!("apply_membership");
            position.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
        }
        EntryPayload::Normal(proposal) => {
            let (stamp, groups) = entry::decode(proposal.bytes.clone())
                .map_err(|error| damaged(error.to_string()))?;
            let Stamp {
                level,
                time_ms,
                seed,
                limits,
            } = stamp;
            if groups.iter().any(resets_time) {
                txn.rewind_time();
                (position.time_ms, progress.expired_ms, progress.rewound) = (0, 0, true);
            }
            // A deposed leader's clock may have been ahead; only a reset makes time fall.
            position.time_ms = position.time_ms.max(time_ms);
            if position.level < entry::REMOVAL_HISTORY_LEVEL
                && level >= entry::REMOVAL_HISTORY_LEVEL
            {
                txn.create_removal_history();
            }
            // A leader may stamp an entry before it has applied the raise.
            position.level = position.level.max(level);
            if position.level >= entry::REMOVAL_HISTORY_LEVEL {
                txn.collect_removals();
            }
            txn.begin_entry(index, position.time_ms, seed);
            txn.obey(limits);
            // More than the entry may add, or much of what has expired would stay while much is written.
            let commands: usize = groups.iter().map(Group::len).sum();
            let max = REMOVED_PER_ENTRY_MAX.max(2 * commands);
            let removed;
            (removed, progress.expired_ms) =
                txn.remove_due(progress.expired_ms, max).map_err(stop)?;
            txn.record_removals().map_err(stop)?;
            progress.due_left = removed == max;
            let mut outcome = Outcome {
                applied: Applied::default(),
                origins: Vec::new(),
                expired: removed,
                asked: false,
            };
            for (ordinal, group) in groups.iter().enumerate() {
                // Each group has its own random numbers, whatever else shares the entry.
                let seed = seed.wrapping_add((ordinal as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
                let replies = run_group(group, txn, position.level, seed, &mut outcome.asked)
                    .map_err(|error| match error {
                        GroupError::Engine(error) => Stop::Engine(error),
                        GroupError::Malformed(reason) => damaged(reason),
                    })?;
                outcome.applied.groups.push(replies);
                outcome.origins.push((group.origin, group.sequence));
            }
            return Ok(outcome);
        }
    }
    Ok(Outcome {
        applied: Applied::default(),
        origins: Vec::new(),
        expired: 0,
        asked: false,
    })
}

enum GroupError {
    Engine(storage::Error),
    Malformed(String),
}

impl From<Malformed> for GroupError {
    fn from(error: Malformed) -> Self {
        GroupError::Malformed(error.to_string())
    }
}

impl From<Failure> for GroupError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Engine(error) => GroupError::Engine(error),
            other => GroupError::Malformed(other.to_string()),
        }
    }
}

fn run_group(
    group: &Group,
    txn: &mut Txn<'_>,
    level: u16,
    seed: u64,
    asked: &mut bool,
) -> Result<Vec<Reply>, GroupError> {
    let mut watched = Vec::new();
    group.preconditions(|key, token| watched.push((key.to_vec(), token)))?;
    if !watched.is_empty() && !txn.view().unchanged(watched)? {
        return Ok(vec![Reply::NullArray]);
    }
    if !group.is_empty() {
        txn.set_used();
    }
    let start = txn.savepoint();
    let mut replies = Vec::with_capacity(group.len());
    let mut commands = group.commands();
    let mut args = Vec::new();
    let (mut ordinal, mut room) = (0u64, REPLY_BYTES_MAX);
    while commands.next_into(&mut args)? {
        let seed = seed ^ ordinal;
        ordinal += 1;
        let reply = if group.is_internal() {
            run_internal(&args, txn, asked)?
        } else {
            let call = Call {
                args: &args,
                seed,
                room,
            };
            run_command(&call, level, txn)?
        };
        room = room.saturating_sub(reply.bytes());
        let failed = reply.is_error();
        replies.push(reply);
        match group.rule() {
            Rule::Each => txn.release_savepoints(),
            Rule::All if failed => {
                txn.rollback(start);
                break;
            }
            Rule::All => {}
        }
    }
    txn.record_removals()?;
    Ok(replies)
}

/// Whether `group` is the command that resets replicated time.
pub(crate) fn resets_time(group: &Group) -> bool {
    let mut args = Vec::new();
    group.is_internal()
        && group.commands().next_into(&mut args).is_ok()
        && args == [META_RESET_TIME]
}

/// The row of a command that may be in the log.
pub(crate) fn logged_row(args: &[&[u8]]) -> Result<&'static Spec, Reply> {
    if args.is_empty() {
        return Err(Reply::error("ERR empty command"));
    }
    let spec = command::lookup(args)?;
    match spec.kind {
        Kind::Read(_) | Kind::Write(_) => Ok(spec),
        Kind::Session(_) => Err(Reply::error(format!(
            "ERR '{}' cannot be replicated",
            spec.name
        ))),
    }
}

fn run_command(call: &Call<'_>, level: u16, txn: &mut Txn<'_>) -> Result<Reply, GroupError> {
    // The proposing node knew the command. Skipping it would make this replica diverge.
    let spec = logged_row(call.args).map_err(|_| {
        let name = call.args.first().copied().unwrap_or_default();
        let name = name[..name.len().min(NAME_BYTES_SHOWN)].escape_ascii();
        GroupError::Malformed(format!(
            "this version of kvd cannot apply the command '{name}'; upgrade this node"
        ))
    })?;
    // Older members fail such a command, so it fails here too, also when the log is replayed.
    let required = command::required_level(spec, call.args);
    if required > level.max(entry::FIRST_LEVEL) {
        return Ok(Reply::error(format!(
            "ERR this command needs feature level {required}"
        )));
    }
    command::run_write(spec, call, txn).map_err(GroupError::Engine)
}

fn run_internal(args: &[&[u8]], txn: &mut Txn<'_>, asked: &mut bool) -> Result<Reply, GroupError> {
    let name = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match args {
        [command, key, value] if *command == META_SET => txn.set_system(&name(key), Some(value)),
        [command, key] if *command == META_DELETE => txn.set_system(&name(key), None),
        // It has taken effect at the start of the entry.
        [command] if *command == META_RESET_TIME => {}
        [command] if *command == META_DIGEST => *asked = true,
        _ => return Err(GroupError::Malformed("unknown internal command".to_owned())),
    }
    Ok(Reply::Ok)
}

fn stop(failure: Failure) -> Stop {
    match failure {
        Failure::Engine(error) => Stop::Engine(error),
        other => unreachable!("no command is running: {other}"),
    }
}
