//! The format of a proposal: a list of command batches ([`Group`]), each a list of commands.
//!
//! ```text
//! entry   = format u8 | feature level u16 | time ms u64 | seed u64
//!         | longest key u64 | longest value u64        from format 2 on
//!         | max-command-bytes u64                      with format 3 only
//!         | groups u32 | group*
//! group   = length u32 | flags u8 | origin u64 | sequence u64
//!         | database u8                                with flag 4 only
//!         | author u64                                 with flag 16 only
//!         | length u32 | user | length u32 | client    with flag 32 only
//!         | grant u64                                  with flag 64 only
//!         | length u32 | step mark u8* | details       with flag 8 only; see `steps`
//!         | preconditions u32 | (key length u32 | key | WATCH token u64)*
//!         | commands u32 | command*
//! command = arguments u32 | (length u32 | bytes)*
//! ```
//!
//! Format 1 means the default limits. All integers are little-endian. A node that meets a format or feature level above its own stops
//! before it applies the entry.

use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use kvd_core::command_limit::CommandLimit;
use kvd_core::keyspace::{Db, Limits};
pub use kvd_core::level::FEATURE_LEVEL;
use smallvec::SmallVec;

use super::codec::{Malformed, Reader};
use super::steps::{Sender, StepMarks};
use super::types::NodeId;
use crate::access::Caller;
use crate::admission::Ticket;

/// The highest format that this version reads.
pub const FORMAT: u8 = 3;

/// The format written while the limits are the defaults.
const FORMAT_PLAIN: u8 = 1;

/// The format with other limits on keys and values, below feature level 12.
const FORMAT_SIZES: u8 = 2;

/// Bytes of an entry before its first batch.
const HEADER_BYTES: usize = 1 + 2 + 8 + 8 + 24 + 4;

/// All commands of the batch succeed, or none of them changes anything.
const FLAG_ALL: u8 = 1;

/// kvd's own metadata rather than a client's commands.
const FLAG_INTERNAL: u8 = 2;

/// The batch starts in a database other than 0. Written from feature level 3 on.
const FLAG_DATABASE: u8 = 4;

/// The batch marks its steps. Written from feature level 12 on.
const FLAG_STEPS: u8 = 8;
/// The batch names its author. Written from feature level 3 on.
const FLAG_AUTHOR: u8 = 16;

/// A forwarded batch names the caller of its scripts. Sent from feature level 4 on, and never logged.
const FLAG_CALLER: u8 = 32;

/// A forwarded batch names the user that allowed it. Sent from feature level 5 on, and never logged.
const FLAG_GRANT: u8 = 64;

/// Apply may stop between the batch's steps; see `deferral`. Written from feature level 10 on.
const FLAG_DIVISIBLE: u8 = 128;

/// The flags that only announce a field.
const FIELD_FLAGS: u8 = FLAG_DATABASE | FLAG_STEPS | FLAG_AUTHOR | FLAG_CALLER | FLAG_GRANT;

/// How much a failed command rolls back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Each command has its own outcome: a pipeline, or the body of an `EXEC`.
    Each,
    /// The first failure undoes the whole batch.
    All,
}

/// Builds the bytes of one batch, command by command.
#[derive(Debug)]
pub struct GroupBuilder {
    preconditions: Vec<u8>,
    precondition_count: u32,
    commands: Vec<u8>,
    command_count: u32,
    flags: u8,
}

impl GroupBuilder {
    /// An empty batch of a client's commands.
    pub fn new(rule: Rule) -> Self {
        let flags = match rule {
            Rule::Each => 0,
            Rule::All => FLAG_ALL,
        };
        GroupBuilder {
            preconditions: Vec::new(),
            precondition_count: 0,
            commands: Vec::new(),
            command_count: 0,
            flags,
        }
    }

    /// An empty batch of kvd's own commands.
    pub fn internal() -> Self {
        GroupBuilder {
            flags: FLAG_ALL | FLAG_INTERNAL,
            ..Self::new(Rule::All)
        }
    }

    /// Makes room for commands of this many bytes.
    pub fn reserve(&mut self, bytes: usize) {
        self.commands.reserve(bytes);
    }

    /// Adds a precondition: the batch runs only if `key` is unchanged since WATCH took the token
    /// `modified`.
    pub fn require(&mut self, key: &[u8], modified: u64) {
        put_bytes(&mut self.preconditions, key);
        self.preconditions
            .extend_from_slice(&modified.to_le_bytes());
        self.precondition_count += 1;
    }

    /// Adds a command: its name and arguments.
    pub fn command<A: AsRef<[u8]>>(&mut self, args: &[A]) {
        self.commands
            .extend_from_slice(&(args.len() as u32).to_le_bytes());
        for arg in args {
            put_bytes(&mut self.commands, arg.as_ref());
        }
        self.command_count += 1;
    }

    /// How many commands were added.
    pub fn len(&self) -> usize {
        self.command_count as usize
    }

    /// Whether no command was added.
    pub fn is_empty(&self) -> bool {
        self.command_count == 0
    }

    /// How many bytes the commands take.
    pub fn bytes(&self) -> usize {
        self.commands.len()
    }

    /// The finished batch, not yet marked with where it comes from.
    pub fn finish(self) -> Group {
        Group {
            flags: self.flags,
            db: Db::FIRST,
            author: None,
            caller: None,
            grant: None,
            steps: None,
            is_heavy: false,
            ticket: None,
            is_attempt: false,
            origin: 0,
            sequence: 0,
            precondition_count: self.precondition_count,
            preconditions: self.preconditions.into(),
            command_count: self.command_count,
            commands: self.commands.into(),
        }
    }
}

#[inline]
fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    let len = u32::try_from(bytes.len()).expect("limits keep arguments below 4 GiB");
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(bytes);
}

/// One batch: the commands of a pipeline or of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    flags: u8,
    /// The database that the batch starts in.
    pub(crate) db: Db,
    /// A random number by which the node of a client that tracks with NOLOOP recognizes its writes.
    /// Other tracking clients send 0 with their scripts; see `apply::scripts::prepared`.
    pub(crate) author: Option<u64>,
    /// The client whose permissions limit the scripts, until the leader has run them.
    pub(crate) caller: Option<Arc<Caller>>,
    /// The fingerprint of the user as the client's node knew it. The leader refuses the batch if it
    /// has no such user.
    pub(crate) grant: Option<u64>,
    /// Without marks, each command of a divisible batch is a step, and any other batch is one step.
    pub(crate) steps: Option<StepMarks>,
    /// Apply has deferred it, or earlier commands of its client. Neither logged nor forwarded.
    pub(crate) is_heavy: bool,
    /// From its connection to the proposer. Neither logged nor forwarded.
    pub(crate) ticket: Option<Ticket>,
    /// It begins with a blocking pop, so it is refused where it would be held for a leader. Neither
    /// logged nor forwarded.
    pub(crate) is_attempt: bool,
    /// The node that a client gave the batch to; 0 for none.
    pub origin: NodeId,
    /// The batch's sequence number, unique within one run of the origin node.
    pub sequence: u64,
    precondition_count: u32,
    preconditions: Bytes,
    command_count: u32,
    commands: Bytes,
}

impl Group {
    /// How much a failed command rolls back.
    pub fn rule(&self) -> Rule {
        if self.flags & FLAG_ALL != 0 {
            Rule::All
        } else {
            Rule::Each
        }
    }

    /// The number of the database that the batch starts in.
    pub fn database(&self) -> u8 {
        self.db.number()
    }

    /// Whether these are kvd's internal commands.
    pub fn is_internal(&self) -> bool {
        self.flags & FLAG_INTERNAL != 0
    }

    /// The name of its first command, if it is kvd's own.
    pub(crate) fn internal_command(&self) -> Option<&[u8]> {
        if !self.is_internal() {
            return None;
        }
        let mut args = ArgList::new();
        self.commands().next_args(&mut args).ok()?;
        args.first().copied()
    }

    /// Whether apply may execute only its first commands.
    pub(crate) fn is_divisible(&self) -> bool {
        self.flags & FLAG_DIVISIBLE != 0
    }

    /// Allows that, for a pipeline that marks its steps or stays in one database.
    pub(crate) fn set_divisible(&mut self) {
        self.flags |= FLAG_DIVISIBLE;
    }

    /// The same batch with the commands of `builder` instead of its own, and without a caller.
    pub(crate) fn with_commands(&self, builder: GroupBuilder) -> Group {
        Group {
            command_count: builder.command_count,
            commands: builder.commands.into(),
            caller: None,
            ..self.clone()
        }
    }

    /// Keeps only the first `len` commands. The caller shortens the marks.
    pub(crate) fn truncate(&mut self, len: usize) {
        let mut commands = self.commands();
        let mut args = Vec::new();
        for _ in 0..len {
            commands
                .next_into(&mut args)
                .expect("this node has encoded it");
        }
        let bytes = self.commands.len() - commands.rest.len();
        self.command_count -= commands.left;
        self.commands.truncate(bytes);
    }

    /// The clients of a batch of closed connections.
    #[inline]
    pub(crate) fn senders(&self) -> &[Sender] {
        self.steps.as_ref().map_or(&[], StepMarks::senders)
    }

    /// Its client as the sender of the commands from `position` on. This node must have encoded it.
    pub(crate) fn as_sender(&self, position: usize) -> Sender {
        let mut watched = Vec::new();
        self.preconditions(|key, token| watched.push((Bytes::copy_from_slice(key), token)))
            .expect("this node has encoded it");
        Sender {
            position: position as u64,
            author: self.author,
            watched,
            grant: self.grant,
            caller: self.caller.as_deref().cloned(),
        }
    }

    /// The client whose permissions limit the script at `position`.
    pub(crate) fn caller_of(&self, position: usize) -> Option<&Caller> {
        let steps = self.steps.as_ref();
        match steps.and_then(|steps| steps.sender_of(position)) {
            Some(sender) => sender.caller.as_ref(),
            None => self.caller.as_deref(),
        }
    }

    /// How many commands there are.
    pub fn len(&self) -> usize {
        self.command_count as usize
    }

    /// Whether there are no commands.
    pub fn is_empty(&self) -> bool {
        self.command_count == 0
    }

    /// How many bytes the batch takes in an entry.
    pub fn bytes(&self) -> usize {
        let database = usize::from(self.db != Db::FIRST);
        let author = self.author.map_or(0, |_| 8);
        let caller = self
            .caller
            .as_ref()
            .map_or(0, |caller| 8 + caller.user.len() + caller.client.len());
        let grant = self.grant.map_or(0, |_| 8);
        let steps = self
            .steps
            .as_ref()
            .map_or(0, |steps| 4 + steps.as_bytes().len());
        let header = 4 + 1 + 8 + 8 + database + author + caller + grant + steps;
        header + 4 + self.preconditions.len() + 4 + self.commands.len()
    }

    /// Writes the batch as it is encoded in an entry.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let bytes = self.bytes();
        out.reserve(bytes);
        out.extend_from_slice(&((bytes - 4) as u32).to_le_bytes());
        let database = (self.db != Db::FIRST).then_some(self.db.number());
        out.push(
            self.flags
                | database.map_or(0, |_| FLAG_DATABASE)
                | self.author.map_or(0, |_| FLAG_AUTHOR)
                | self.caller.as_ref().map_or(0, |_| FLAG_CALLER)
                | self.grant.map_or(0, |_| FLAG_GRANT)
                | self.steps.as_ref().map_or(0, |_| FLAG_STEPS),
        );
        out.extend_from_slice(&self.origin.to_le_bytes());
        out.extend_from_slice(&self.sequence.to_le_bytes());
        out.extend(database);
        if let Some(author) = self.author {
            out.extend_from_slice(&author.to_le_bytes());
        }
        if let Some(caller) = &self.caller {
            put_bytes(out, &caller.user);
            put_bytes(out, &caller.client);
        }
        if let Some(grant) = self.grant {
            out.extend_from_slice(&grant.to_le_bytes());
        }
        if let Some(steps) = &self.steps {
            put_bytes(out, steps.as_bytes());
        }
        out.extend_from_slice(&self.precondition_count.to_le_bytes());
        out.extend_from_slice(&self.preconditions);
        out.extend_from_slice(&self.command_count.to_le_bytes());
        out.extend_from_slice(&self.commands);
    }

    /// Reads one batch from the front of `r`; keys and arguments stay slices of its bytes.
    ///
    /// # Errors
    ///
    /// The bytes are not a batch.
    pub fn decode(r: &mut Reader) -> Result<Self, Malformed> {
        let mut body = Reader::new(r.blob("group")?);
        let flags = body.u8("group")?;
        let (origin, sequence) = (body.u64("group")?, body.u64("group")?);
        let db = match flags & FLAG_DATABASE {
            0 => Db::FIRST,
            _ => Db::new(body.u8("group")?)
                .filter(|db| *db != Db::FIRST)
                .ok_or(Malformed("command batch: database"))?,
        };
        let author = (flags & FLAG_AUTHOR != 0)
            .then(|| body.u64("group"))
            .transpose()?;
        let caller = match flags & FLAG_CALLER {
            0 => None,
            _ => Some(Arc::new(Caller {
                user: body.blob("caller")?,
                client: body.blob("caller")?,
            })),
        };
        let grant = (flags & FLAG_GRANT != 0)
            .then(|| body.u64("group"))
            .transpose()?;
        let steps = (flags & FLAG_STEPS != 0)
            .then(|| StepMarks::decode(body.blob("steps")?))
            .transpose()?;
        let precondition_count = body.u32("group")?;
        let mut rest = Reader::new(body.rest());
        let all = rest.take(rest.remaining(), "group")?;
        let mut preconditions = Reader::new(all.clone());
        for _ in 0..precondition_count {
            preconditions.blob("precondition")?;
            preconditions.u64("precondition")?;
        }
        let at = all.len() - preconditions.remaining();
        let command_count = preconditions.u32("group")?;
        Ok(Group {
            flags: flags & !FIELD_FLAGS,
            db,
            author,
            caller,
            grant,
            steps,
            is_heavy: false,
            ticket: None,
            is_attempt: false,
            origin,
            sequence,
            precondition_count,
            preconditions: all.slice(..at),
            command_count,
            commands: preconditions.rest(),
        })
    }

    /// Calls `each` with the key and the WATCH token of every precondition.
    ///
    /// # Errors
    ///
    /// The bytes are damaged.
    pub fn preconditions(&self, mut each: impl FnMut(&[u8], u64)) -> Result<(), Malformed> {
        let mut rest = &self.preconditions[..];
        for _ in 0..self.precondition_count {
            let key = split_bytes(&mut rest)?;
            let modified = rest.try_get_u64_le().map_err(|_| Malformed("command"))?;
            each(key, modified);
        }
        Ok(())
    }

    /// Whether it has watched keys.
    pub(crate) fn has_preconditions(&self) -> bool {
        self.precondition_count > 0
    }

    /// The commands, as lists of arguments that borrow from the batch.
    pub fn commands(&self) -> Commands<'_> {
        Commands {
            left: self.command_count,
            rest: &self.commands,
        }
    }
}

/// The arguments of one command.
pub(crate) type ArgList<'a> = SmallVec<&'a [u8], 8>;

/// Reads the commands of a batch one after another.
#[derive(Clone)]
pub struct Commands<'a> {
    left: u32,
    rest: &'a [u8],
}

impl<'a> Commands<'a> {
    /// Whether [`Self::next_into`] would return `false`.
    #[inline]
    pub(crate) fn is_at_end(&self) -> bool {
        self.left == 0 && self.rest.is_empty()
    }

    /// The first argument of the next command, which is usually its key.
    pub(crate) fn next_key(&self) -> Option<&'a [u8]> {
        let mut rest = self.rest;
        let count = split_len(&mut rest).ok()?;
        split_bytes(&mut rest).ok().filter(|_| count > 1)?;
        split_bytes(&mut rest).ok()
    }

    /// Puts the arguments of the next command into `args`, or returns `false` at the end.
    ///
    /// # Errors
    ///
    /// The bytes are damaged.
    pub fn next_into(&mut self, args: &mut Vec<&'a [u8]>) -> Result<bool, Malformed> {
        args.clear();
        self.visit_next(|arg| args.push(arg))
    }

    /// As [`Self::next_into`], without an allocation for most commands.
    pub(crate) fn next_args(&mut self, args: &mut ArgList<'a>) -> Result<bool, Malformed> {
        args.clear();
        self.visit_next(|arg| args.push(arg))
    }

    #[inline]
    fn visit_next(&mut self, mut visit: impl FnMut(&'a [u8])) -> Result<bool, Malformed> {
        if self.left == 0 {
            return if self.rest.is_empty() {
                Ok(false)
            } else {
                Err(Malformed("command"))
            };
        }
        self.left -= 1;
        let count = split_len(&mut self.rest)?;
        for _ in 0..count {
            visit(split_bytes(&mut self.rest)?);
        }
        Ok(true)
    }
}

#[inline]
fn split_len(rest: &mut &[u8]) -> Result<usize, Malformed> {
    let (len, tail) = rest.split_first_chunk().ok_or(Malformed("command"))?;
    *rest = tail;
    Ok(u32::from_le_bytes(*len) as usize)
}

#[inline]
fn split_bytes<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let len = split_len(rest)?;
    rest.split_off(..len).ok_or(Malformed("command"))
}

/// The header shared by all commands of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// The proposer's feature level.
    pub level: u16,
    /// The leader's time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The seed of all randomness in the entry.
    pub seed: u64,
    /// The leader's limits. Members that each applied their own could diverge.
    pub limits: Limits,
}

/// All that precedes an entry's batches: the successor of [`Stamp`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryHeader {
    pub(crate) stamp: Stamp,
    pub(crate) command_limit: CommandLimit,
}

impl From<Stamp> for EntryHeader {
    fn from(stamp: Stamp) -> Self {
        EntryHeader {
            stamp,
            command_limit: CommandLimit::FIXED,
        }
    }
}

impl EntryHeader {
    /// The lowest format that can hold it.
    fn format(&self) -> u8 {
        if self.command_limit != CommandLimit::FIXED {
            FORMAT
        } else if self.stamp.limits != Limits::default() {
            FORMAT_SIZES
        } else {
            FORMAT_PLAIN
        }
    }
}

/// Encodes an entry.
pub fn encode(stamp: Stamp, groups: &[Group]) -> Bytes {
    encode_with_header(stamp.into(), groups)
}

pub(crate) fn encode_with_header(header: EntryHeader, groups: &[Group]) -> Bytes {
    let stamp = header.stamp;
    let bytes = HEADER_BYTES + groups.iter().map(Group::bytes).sum::<usize>();
    let mut out = Vec::with_capacity(bytes);
    out.push(header.format());
    out.extend_from_slice(&stamp.level.to_le_bytes());
    out.extend_from_slice(&stamp.time_ms.to_le_bytes());
    out.extend_from_slice(&stamp.seed.to_le_bytes());
    if header.format() >= FORMAT_SIZES {
        out.extend_from_slice(&stamp.limits.key_bytes_max.to_le_bytes());
        out.extend_from_slice(&stamp.limits.value_bytes_max.to_le_bytes());
    }
    if header.format() == FORMAT {
        out.extend_from_slice(&header.command_limit.bytes().to_le_bytes());
    }
    out.extend_from_slice(&(groups.len() as u32).to_le_bytes());
    for group in groups {
        group.encode(&mut out);
    }
    debug_assert!(out.len() <= bytes);
    out.into()
}

/// Why an entry cannot be applied by this node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are damaged.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// A newer version wrote it.
    #[error("entry format {0} is newer than this version of kvd reads ({FORMAT})")]
    Format(u8),
    /// The cluster has agreed on features that this version does not have.
    #[error("feature level {0} is above what this version of kvd supports ({FEATURE_LEVEL})")]
    Level(u16),
}

/// The feature level in an entry's stamp, without decoding the rest.
pub(crate) fn level_of(bytes: &[u8]) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(1..)?.first_chunk()?))
}

/// Decodes an entry; the batches stay slices of its bytes.
///
/// # Errors
///
/// See [`DecodeError`].
pub fn decode(bytes: Bytes) -> Result<(Stamp, Vec<Group>), DecodeError> {
    decode_with_header(bytes).map(|(header, groups)| (header.stamp, groups))
}

pub(crate) fn decode_with_header(bytes: Bytes) -> Result<(EntryHeader, Vec<Group>), DecodeError> {
    let mut r = Reader::new(bytes);
    let format = r.u8("entry")?;
    if !(FORMAT_PLAIN..=FORMAT).contains(&format) {
        return Err(DecodeError::Format(format));
    }
    let level = r.u16("entry")?;
    if level > FEATURE_LEVEL {
        return Err(DecodeError::Level(level));
    }
    let stamp = Stamp {
        level,
        time_ms: r.u64("entry")?,
        seed: r.u64("entry")?,
        limits: match format {
            FORMAT_PLAIN => Limits::default(),
            _ => Limits {
                key_bytes_max: r.u64("entry")?,
                value_bytes_max: r.u64("entry")?,
            },
        },
    };
    let mut header = EntryHeader::from(stamp);
    if format == FORMAT {
        header.command_limit = CommandLimit::new(r.u64("entry")?);
    }
    let count = r.u32("entry")?;
    let mut groups = Vec::with_capacity((count as usize).min(1024));
    for _ in 0..count {
        groups.push(Group::decode(&mut r)?);
    }
    r.finish("entry")?;
    Ok((header, groups))
}

/// Decodes `data` as an entry, with all commands and preconditions of its batches. For fuzzing.
#[doc(hidden)]
pub fn fuzz_entries(data: &[u8]) {
    let Ok((header, groups)) = decode_with_header(Bytes::copy_from_slice(data)) else {
        return;
    };
    for group in &groups {
        let (mut commands, mut args) = (group.commands(), Vec::new());
        while let Ok(true) = commands.next_into(&mut args) {}
        let _ = group.preconditions(|_, _| {});
    }
    // The default limits have several encodings.
    if data[0] == header.format() {
        assert_eq!(&encode_with_header(header, &groups)[..], data);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> (Stamp, Vec<Group>) {
        let mut pipeline = GroupBuilder::new(Rule::Each);
        pipeline.command(&["SET", "a", "1"]);
        pipeline.command(&["GET", "a"]);
        let mut exec = GroupBuilder::new(Rule::All);
        exec.require(b"watched", 17);
        exec.require(b"", 0);
        exec.command(&[&b"SET"[..], b"b", b""]);
        let mut exec = exec.finish();
        (exec.origin, exec.sequence) = (5, 6);
        exec.db = Db::new(15).unwrap();
        exec.author = Some(7);
        exec.steps = Some(StepMarks::new(
            &[crate::raft::steps::StepMark::Begins],
            Some(0),
        ));
        let stamp = Stamp {
            level: 1,
            time_ms: 1_700_000_000_000,
            seed: 99,
            limits: Limits::default(),
        };
        (stamp, vec![pipeline.finish(), exec])
    }

    fn commands(group: &Group) -> Vec<Vec<Vec<u8>>> {
        let (mut all, mut args, mut commands) = (Vec::new(), Vec::new(), group.commands());
        while commands.next_into(&mut args).unwrap() {
            all.push(args.iter().map(|arg| arg.to_vec()).collect());
        }
        all
    }

    #[test]
    fn an_entry_survives_the_round_trip() {
        let (stamp, groups) = sample();
        let decoded = decode(encode(stamp, &groups)).unwrap();
        assert_eq!(decoded, (stamp, groups));
        let (_, groups) = decoded;
        assert_eq!(
            commands(&groups[0]),
            [
                vec![b"SET".to_vec(), b"a".to_vec(), b"1".to_vec()],
                vec![b"GET".to_vec(), b"a".to_vec()]
            ]
        );
        assert_eq!(
            (groups[0].rule(), groups[1].rule()),
            (Rule::Each, Rule::All)
        );
        let mut seen = Vec::new();
        groups[1]
            .preconditions(|key, modified| seen.push((key.to_vec(), modified)))
            .unwrap();
        assert_eq!(seen, [(b"watched".to_vec(), 17), (b"".to_vec(), 0)]);
        let limits = Limits {
            key_bytes_max: 2000,
            value_bytes_max: 2000,
        };
        let stamp = Stamp { limits, ..stamp };
        assert_eq!(decode(encode(stamp, &groups)).unwrap(), (stamp, groups));
    }

    #[test]
    fn every_truncation_of_an_entry_is_refused() {
        let (stamp, groups) = sample();
        let whole = encode(stamp, &groups);
        for len in 0..whole.len() {
            assert!(decode(whole.slice(..len)).is_err(), "{len}");
        }
    }

    #[test]
    fn a_newer_format_or_level_is_named() {
        let (stamp, groups) = sample();
        let mut bytes = encode(stamp, &groups).to_vec();
        bytes[0] = FORMAT + 1;
        assert_eq!(
            decode(bytes.clone().into()),
            Err(DecodeError::Format(FORMAT + 1))
        );
        bytes[0] = FORMAT;
        bytes[1] = FEATURE_LEVEL as u8 + 1;
        assert_eq!(
            decode(bytes.into()),
            Err(DecodeError::Level(FEATURE_LEVEL + 1))
        );
    }
}
