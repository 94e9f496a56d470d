//! A parsed request whose arguments share the connection's input buffer.

use std::ops::{Index, Range};

use bytes::Bytes;
use kvd_core::command::data::blocking::Blocking;
use kvd_core::command::{self, Flags, Role, Spec};
use kvd_core::keyspace::{Db, SlotUse};
use kvd_core::resp::{Protocol, Reply};
use smallvec::SmallVec;

/// Argument lists up to this length need no allocation.
const FEW: usize = 6;

/// Requests of this size fill most of their buffer, so copying them saves no memory.
const LONG: usize = 64 << 10;

/// The byte ranges of the arguments.
pub(super) type Ranges = SmallVec<Range<u32>, FEW>;

/// The arguments of a request, starting with the command name.
#[derive(Clone)]
pub(crate) struct Args {
    bytes: Bytes,
    ranges: Ranges,
    /// See [`Request::bytes`].
    logged_bytes: usize,
}

impl Args {
    pub(super) fn new(bytes: Bytes, ranges: Ranges) -> Self {
        let logged_bytes = 8 + ranges.iter().map(|range| range.len() + 8).sum::<usize>();
        Args {
            bytes,
            ranges,
            logged_bytes,
        }
    }

    /// A copy of `args`, which must fit the size limit of a request.
    pub(super) fn copied(args: &[&[u8]]) -> Self {
        let mut end = 0;
        let range = |arg: &&[u8]| {
            let start = end;
            end += arg.len() as u32;
            start..end
        };
        let ranges = args.iter().map(range).collect();
        Args::new(args.concat().into(), ranges)
    }

    /// Copies a short request, so that queueing it does not keep a whole input buffer alive.
    pub(super) fn detached(self) -> Self {
        match self.bytes.len() < LONG {
            true => Args {
                bytes: Bytes::copy_from_slice(&self.bytes),
                ..self
            },
            false => self,
        }
    }

    /// The number of arguments, including the command name.
    pub(super) fn len(&self) -> usize {
        self.ranges.len()
    }

    #[inline]
    pub(super) fn slices(&self) -> SmallVec<&[u8], FEW> {
        let ranges = &self.ranges[..];
        if ranges.len() > FEW {
            return self.many_slices();
        }
        // Every request comes here, and `collect` is slow for a few items.
        let mut few: [&[u8]; FEW] = Default::default();
        let bytes = &self.bytes[..];
        for (place, range) in few.iter_mut().zip(ranges) {
            *place = &bytes[range.start as usize..range.end as usize];
        }
        let mut slices = SmallVec::from(few);
        slices.truncate(ranges.len());
        slices
    }

    /// Kept apart, so that [`Self::slices`] is small enough to be inlined.
    #[inline(never)]
    fn many_slices(&self) -> SmallVec<&[u8], FEW> {
        self.iter().collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let bytes = &self.bytes[..];
        self.ranges
            .iter()
            .map(move |range| &bytes[range.start as usize..range.end as usize])
    }
}

impl Index<usize> for Args {
    type Output = [u8];

    fn index(&self, index: usize) -> &[u8] {
        let Range { start, end } = self.ranges[index];
        &self.bytes[start as usize..end as usize]
    }
}

/// A command and its arguments.
#[derive(Clone)]
pub(crate) struct Request {
    pub(super) spec: &'static Spec,
    pub(super) args: Args,
    /// The database that it executes in.
    pub(super) db: Db,
    /// The feature level that it needs.
    pub(super) level: u16,
    /// The version of the user that allowed it; see `Login::grant`.
    pub(super) grant: Option<u64>,
    /// The client caches what it reads.
    pub(super) is_tracked: bool,
    /// It is a blocking pop that may be tried together with the commands behind it.
    pub(super) is_attempt: bool,
    /// It is a WAIT for no more replicas than every commit has.
    pub(super) is_met_by_commit: bool,
}

impl Request {
    pub(crate) fn is_costly_read(&self) -> bool {
        self.spec.is_read() && !self.spec.is_cheap(self.args.len())
    }

    pub(crate) fn scans_keys(&self) -> bool {
        matches!(self.spec.name, "keys" | "scan" | "randomkey")
    }

    /// The number of keys that a SCAN asks for. `None` for other commands.
    pub(super) fn scan_count(&self) -> Option<usize> {
        if !self.scans_keys() {
            return None;
        }
        command::scan_count(self.spec, &self.args.slices())
    }

    /// Whether it needs the interpreter, directly or inside ONCE.
    pub(super) fn runs_script(&self) -> bool {
        let is_inside =
            || (command::unwrapped(self.spec, &self.args.slices()).0).has(Flags::INTERPRETED);
        self.spec.has(Flags::INTERPRETED) || self.spec.is(Role::Once) && is_inside()
    }

    /// `None` unless it may wait for a key.
    pub(super) fn blocking(&self) -> Option<Blocking> {
        if !self.spec.has(Flags::BLOCKING) && !self.spec.is(Role::Once) {
            return None;
        }
        Blocking::of(self.spec, &self.args.slices())
    }

    /// Whether it changes a search index, directly or inside ONCE.
    #[inline]
    pub(super) fn changes_index(&self) -> bool {
        let is_inside =
            || (command::unwrapped(self.spec, &self.args.slices()).0).is(Role::ChangeIndex);
        self.spec.is(Role::ChangeIndex) || self.spec.is(Role::Once) && is_inside()
    }

    /// What it needs of its shard, or why no shard can execute it.
    pub(super) fn slot_use(&self) -> Result<SlotUse, Reply> {
        command::slots::slot_use(self.spec, &self.args.slices())
    }

    /// Gives the reply of its function the shape that `protocol` has for it.
    pub(super) fn shaped(&self, reply: Reply, protocol: Protocol) -> Reply {
        match (protocol, &reply) {
            (Protocol::Resp2, Reply::Array(_) | Reply::Map(_)) => {
                let args = self.args.slices();
                let (spec, args) = command::unwrapped(self.spec, &args);
                spec.in_resp2(args, reply)
            }
            _ => reply,
        }
    }

    /// Its size in a log entry.
    pub(super) fn bytes(&self) -> usize {
        self.args.logged_bytes
    }
}
