//! A row of the command table: arity, flags, key positions, function and documentation.

use crate::command::Failure;
use crate::command::session::effect::Effect;
use crate::command::table::columns::Traits;
use crate::keyspace::{Txn, View};
use crate::resp::Reply;

/// A row of the command table: everything that routing, COMMAND and the reference need to know
/// about a command or subcommand.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// The lower-case name. A subcommand's name includes its container's, as in `config|get`.
    pub name: &'static str,
    /// The number of arguments, including the name; negative means "at least".
    pub arity: i32,
    /// Properties.
    pub flags: Flags,
    /// Which arguments are keys.
    pub keys: Keys,
    /// Whether it is a read, a write or a session command, with its function.
    pub kind: Kind,
    /// Stateless argument checks beyond the arity, run before the command is appended to the log.
    pub check: Option<CheckFn>,
    /// The family, for the reference.
    pub group: Group,
    /// The Redis version that introduced it, or the kvd version for kvd's own commands.
    pub since: &'static str,
    /// What it does, in one line.
    pub summary: &'static str,
    /// The argument syntax, as documented.
    pub syntax: &'static str,
    /// The cost in big O.
    pub complexity: &'static str,
    /// The rows below a container; empty for anything else.
    pub subcommands: &'static [Spec],
}

/// What a command does, with its function.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// Only reads the keyspace.
    Read(ReadFn),
    /// May change the keyspace: goes through the log.
    Write(WriteFn),
    /// Acts on the connection or the cluster: its function returns an effect for the server to
    /// execute.
    Session(SessionFn),
}

/// A command that only reads.
pub type ReadFn = fn(&Call<'_>, &View<'_>) -> Result<Reply, Failure>;

/// A command that may write.
pub type WriteFn = fn(&Call<'_>, &mut Txn<'_>) -> Result<Reply, Failure>;

/// A command that acts on the connection or the cluster.
pub type SessionFn = fn(&[&[u8]]) -> Result<Effect, Reply>;

/// A stateless argument check.
pub type CheckFn = fn(&[&[u8]]) -> Result<(), Reply>;

/// The input of a command function. Time comes from the view.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// The arguments, the name first.
    pub args: &'a [&'a [u8]],
    /// The random seed. A write gets it from its entry, so it is the same on every node.
    pub seed: u64,
    /// The maximum size of the reply, in bytes.
    pub room: usize,
}

/// The size limit for the replies of one command, command batch or transaction. Any single value
/// fits. The outcome of writes depends on it, so it must be the same on every node.
pub const REPLY_BYTES_MAX: usize = 513 << 20;

impl<'a> Call<'a> {
    /// A call with the full reply size limit.
    pub fn new(args: &'a [&'a [u8]], seed: u64) -> Self {
        Call {
            args,
            seed,
            room: REPLY_BYTES_MAX,
        }
    }
}

/// Which arguments are keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// None.
    None,
    /// From `first` to `last`, every `step`th; a negative `last` counts from the end.
    Range {
        /// Index of the first key among the arguments.
        first: usize,
        /// Index of the last key, or -1 for the last argument.
        last: i32,
        /// Distance between keys.
        step: usize,
    },
    /// No keys, but cluster clients route by the argument at this index.
    Routed(usize),
}

/// A set of command flags. The bit values are never stored, so they may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flags {
    bits: u64,
    /// Kept here because the public [`Spec`] cannot gain a field.
    pub(crate) traits: Traits,
}

impl Flags {
    /// No property.
    pub const NONE: Flags = Flags::of(0);
    /// May change the keyspace.
    pub const WRITE: Flags = Flags::of(1);
    /// Only reads the keyspace.
    pub const READONLY: Flags = Flags::of(1 << 1);
    /// May make the store grow.
    pub const DENYOOM: Flags = Flags::of(1 << 2);
    /// An administrative command.
    pub const ADMIN: Flags = Flags::of(1 << 3);
    /// Not allowed in scripts.
    pub const NOSCRIPT: Flags = Flags::of(1 << 4);
    /// Allowed while the state is loading.
    pub const LOADING: Flags = Flags::of(1 << 5);
    /// Allowed on a node that has lost contact with the leader.
    pub const STALE: Flags = Flags::of(1 << 6);
    /// Takes constant or logarithmic time.
    pub const FAST: Flags = Flags::of(1 << 7);
    /// Allowed before authentication.
    pub const NO_AUTH: Flags = Flags::of(1 << 8);
    /// Not allowed between MULTI and EXEC.
    pub const NO_MULTI: Flags = Flags::of(1 << 9);
    /// Omitted from the slow log.
    pub const SKIP_SLOWLOG: Flags = Flags::of(1 << 10);
    /// Not allowed while a dataset is loaded in the background.
    pub const NO_ASYNC_LOADING: Flags = Flags::of(1 << 11);
    /// Allowed while a script is busy.
    pub const ALLOW_BUSY: Flags = Flags::of(1 << 12);
    /// Its keys are not at fixed positions.
    pub const MOVABLE_KEYS: Flags = Flags::of(1 << 13);

    /// A pub/sub command.
    pub const PUBSUB: Flags = Flags::of(1 << 14);
    /// May wait for a key. Its function is one attempt, which replies null if the client must wait.
    #[doc(hidden)]
    pub const BLOCKING: Flags = Flags::of(1 << 15);
    /// Redis's mark for commands that feed MONITOR themselves. It is only shown.
    pub(crate) const SKIP_MONITOR: Flags = Flags::of(1 << 16);
    /// May be given no key.
    pub(crate) const NO_MANDATORY_KEYS: Flags = Flags::of(1 << 17);
    /// Implies ASKING in Redis Cluster.
    pub(crate) const ASKING: Flags = Flags::of(1 << 18);

    /// Dangerous but not administrative (KEYS, FLUSHALL). Not shown by COMMAND.
    pub const DANGEROUS: Flags = Flags::of(1 << 24);
    /// Takes time proportional to the data, so its work is limited among writes and on an I/O
    /// thread. Not shown by COMMAND.
    pub const COSTLY: Flags = Flags::of(1 << 25);
    /// Reads this node's applied state without a read barrier. Not shown by COMMAND.
    pub const LOCAL: Flags = Flags::of(1 << 26);
    /// Subject to `enable-debug-command`. Not shown by COMMAND.
    pub const DEBUG: Flags = Flags::of(1 << 27);
    /// Opens and saves the collection at its first argument once, and uses no other key, so the
    /// next such command may continue on the open collection. Not shown by COMMAND.
    #[doc(hidden)]
    pub const ONE_EDIT: Flags = Flags::of(1 << 28);
    /// Is executed by the `scripting` module instead of its function. Not shown by COMMAND.
    #[doc(hidden)]
    pub const INTERPRETED: Flags = Flags::of(1 << 30);

    /// The row belongs to a container.
    pub(crate) const SUBCOMMAND: Flags = Flags::of(1 << 32);
    /// Is executed at once after MULTI, instead of being queued.
    #[doc(hidden)]
    pub const IMMEDIATE: Flags = Flags::of(1 << 33);
    /// Allowed on a RESP2 connection that has subscriptions.
    #[doc(hidden)]
    pub const WHILE_SUBSCRIBED: Flags = Flags::of(1 << 34);
    /// Refused unless `cluster-enabled` is set.
    #[doc(hidden)]
    pub const CLUSTER_ONLY: Flags = Flags::of(1 << 35);
    /// No pause holds it, and it does not use up CLIENT CACHING.
    #[doc(hidden)]
    pub const CLIENT_CONTROL: Flags = Flags::of(1 << 36);
    /// Changes which reads are tracked.
    #[doc(hidden)]
    pub const TRACKING_CONTROL: Flags = Flags::of(1 << 37);
    /// An administrative command that needs no quorum.
    #[doc(hidden)]
    pub const NODE_LOCAL: Flags = Flags::of(1 << 38);
    /// Needs a quorum although its container does not.
    #[doc(hidden)]
    pub const NEEDS_QUORUM: Flags = Flags::of(1 << 39);
    /// Carries a password, so MONITOR does not show it.
    #[doc(hidden)]
    pub const CREDENTIALS: Flags = Flags::of(1 << 40);
    /// Not a write, but Redis replicates it: CLIENT PAUSE WRITE holds it.
    #[doc(hidden)]
    pub const MAY_REPLICATE: Flags = Flags::of(1 << 41);
    /// A read that `--read-level` must not weaken.
    #[doc(hidden)]
    pub const LINEARIZABLE: Flags = Flags::of(1 << 42);
    /// About the tokens of ONCE: changes no keys by itself, and is not for scripts.
    #[doc(hidden)]
    pub const ABOUT_TOKENS: Flags = Flags::of(1 << 43);
    /// Its version is that of Valkey.
    pub(crate) const FROM_VALKEY: Flags = Flags::of(1 << 44);

    /// Served on the Sentinel port, so it must reveal and change nothing of the data or its clients.
    pub(crate) const SENTINEL: Flags = Flags::of(1 << 50);

    /// Not allowed in scripts while kvd follows Redis 7.0.
    #[doc(hidden)]
    pub const NOSCRIPT_IN_7_0: Flags = Flags::of(1 << 51);

    /// Its newer forms passed the `check` of older members, so ONCE has stored their errors. Below
    /// their level it still runs, and must fail as it did.
    pub(crate) const CHECKS_LEVEL: Flags = Flags::of(1 << 55);

    /// See [`Batching::Ends`](crate::command::Batching::Ends).
    pub(crate) const ENDS_BATCH: Flags = Flags::of(1 << 56);
    /// See [`Batching::Prepares`](crate::command::Batching::Prepares).
    pub(crate) const PREPARES: Flags = Flags::of(1 << 57);

    /// The flags that clients see, with Redis's names and in Redis's order.
    pub const SHOWN: &'static [(Flags, &'static str)] = &[
        (Flags::WRITE, "write"),
        (Flags::READONLY, "readonly"),
        (Flags::DENYOOM, "denyoom"),
        (Flags::ADMIN, "admin"),
        (Flags::PUBSUB, "pubsub"),
        (Flags::NOSCRIPT, "noscript"),
        (Flags::BLOCKING, "blocking"),
        (Flags::LOADING, "loading"),
        (Flags::STALE, "stale"),
        (Flags::SKIP_MONITOR, "skip_monitor"),
        (Flags::SKIP_SLOWLOG, "skip_slowlog"),
        (Flags::ASKING, "asking"),
        (Flags::FAST, "fast"),
        (Flags::NO_AUTH, "no_auth"),
        (Flags::NO_MANDATORY_KEYS, "no_mandatory_keys"),
        (Flags::NO_ASYNC_LOADING, "no_async_loading"),
        (Flags::NO_MULTI, "no_multi"),
        (Flags::MOVABLE_KEYS, "movablekeys"),
        (Flags::ALLOW_BUSY, "allow_busy"),
    ];

    const fn of(bits: u64) -> Flags {
        Flags {
            bits,
            traits: Traits::DEFAULT,
        }
    }

    /// The union of both sets.
    pub const fn with(self, other: Flags) -> Flags {
        Flags {
            bits: self.bits | other.bits,
            ..self
        }
    }

    /// Whether all of `other` are in this set.
    pub const fn has(self, other: Flags) -> bool {
        self.bits & other.bits == other.bits
    }
}

/// The family of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    /// Any key, whatever its type.
    Generic,
    /// Strings.
    String,
    /// The connection.
    Connection,
    /// The server.
    Server,
    /// The cluster.
    Cluster,
    /// Pub/sub.
    PubSub,
    /// Transactions.
    Transactions,
}

impl Group {
    /// Every family, in the order of the reference.
    pub const ALL: &'static [Group] = &[
        Group::String,
        Group::Generic,
        Group::PubSub,
        Group::Transactions,
        Group::Connection,
        Group::Server,
        Group::Cluster,
    ];

    /// The name that COMMAND DOCS shows.
    pub const fn name(self) -> &'static str {
        match self {
            Group::Generic => "generic",
            Group::String => "string",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Cluster => "cluster",
            Group::PubSub => "pubsub",
            Group::Transactions => "transactions",
        }
    }
}

/// More keys than this make a command costly.
const CHEAP_KEYS_MAX: usize = 256;

impl Spec {
    const fn new(name: &'static str, arity: i32, kind: Kind, mut flags: Flags) -> Spec {
        let mut rest = name.as_bytes();
        while let [byte, tail @ ..] = rest {
            if *byte == b'|' {
                flags = flags.with(Flags::SUBCOMMAND);
            }
            rest = tail;
        }
        Spec {
            name,
            arity,
            flags,
            keys: Keys::None,
            kind,
            check: None,
            group: Group::Generic,
            since: "",
            summary: "",
            syntax: "",
            complexity: "O(1)",
            subcommands: &[],
        }
    }

    /// A row that reads.
    pub const fn read(name: &'static str, arity: i32, function: ReadFn) -> Spec {
        Spec::new(name, arity, Kind::Read(function), Flags::READONLY)
    }

    /// A row that may write.
    pub const fn write(name: &'static str, arity: i32, function: WriteFn) -> Spec {
        Spec::new(name, arity, Kind::Write(function), Flags::WRITE)
    }

    /// A row that acts on the connection or the cluster.
    pub const fn session(name: &'static str, arity: i32, function: SessionFn) -> Spec {
        Spec::new(name, arity, Kind::Session(function), Flags::NONE)
    }

    /// The same row with these flags too.
    pub const fn flags(mut self, flags: Flags) -> Spec {
        self.flags = self.flags.with(flags);
        self
    }

    /// The same row, shown as neither a write nor a read, as Redis shows most scripting commands.
    pub(crate) const fn unclassified(mut self) -> Spec {
        self.flags.bits &= !Flags::WRITE.with(Flags::READONLY).bits;
        self
    }

    /// The same row with keys from `first` to `last`, every `step`th.
    pub const fn keys(mut self, first: usize, last: i32, step: usize) -> Spec {
        self.keys = Keys::Range { first, last, step };
        self
    }

    /// The same row, routed by the non-key argument at `index`.
    pub const fn routed(mut self, index: usize) -> Spec {
        self.keys = Keys::Routed(index);
        self
    }

    /// The same row with a check of its arguments.
    pub const fn check(mut self, check: CheckFn) -> Spec {
        self.check = Some(check);
        self
    }

    /// The same row with its documentation: family, version, syntax and summary.
    pub const fn docs(
        mut self,
        group: Group,
        since: &'static str,
        syntax: &'static str,
        summary: &'static str,
    ) -> Spec {
        self.group = group;
        self.since = since;
        self.syntax = syntax;
        self.summary = summary;
        self
    }

    /// The same row with its cost.
    pub const fn complexity(mut self, complexity: &'static str) -> Spec {
        self.complexity = complexity;
        self
    }

    /// The same row as a container of `subcommands`.
    pub const fn subcommands(mut self, subcommands: &'static [Spec]) -> Spec {
        self.subcommands = subcommands;
        self
    }

    /// Whether it has all of these properties.
    pub const fn has(&self, flags: Flags) -> bool {
        self.flags.has(flags)
    }

    /// Whether it goes through the log.
    pub const fn is_write(&self) -> bool {
        matches!(self.kind, Kind::Write(_))
    }

    /// Whether it only reads the keyspace.
    pub const fn is_read(&self) -> bool {
        matches!(self.kind, Kind::Read(_))
    }

    /// Whether a call with `arguments` arguments may be batched with writes or run on an I/O
    /// thread.
    pub fn is_cheap(&self, arguments: usize) -> bool {
        !self.has(Flags::COSTLY) && arguments <= CHEAP_KEYS_MAX + 1
    }

    /// Whether a call with `arguments` arguments, the name included, fits the arity.
    pub const fn accepts(&self, arguments: usize) -> bool {
        if self.arity < 0 {
            arguments >= self.arity.unsigned_abs() as usize
        } else {
            arguments == self.arity as usize
        }
    }

    /// The positions of the fixed keys among `arguments` arguments. [`Self::keys_of`] finds all keys.
    pub fn key_positions(&self, arguments: usize) -> impl Iterator<Item = usize> + use<> {
        let (first, end, step) = match self.keys {
            Keys::None | Keys::Routed(_) => (1, 1, 1),
            Keys::Range { first, last, step } => {
                let end = if last < 0 {
                    (arguments as i64 + i64::from(last) + 1).max(0) as usize
                } else {
                    (last as usize + 1).min(arguments)
                };
                (first, end, step)
            }
        };
        (first..end).step_by(step)
    }

    /// The keys among `args`.
    pub fn keys_of<'a>(&self, args: &'a [&'a [u8]]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.all_key_positions(args).map(|position| args[position])
    }

    /// The argument that cluster clients route by: usually the first key.
    pub fn route_of<'a>(&self, args: &'a [&'a [u8]]) -> Option<&'a [u8]> {
        match self.keys {
            Keys::Routed(index) => args.get(index).copied(),
            Keys::None | Keys::Range { .. } => self.keys_of(args).next(),
        }
    }

    /// The container's name for a subcommand, and otherwise its own.
    pub(crate) fn top_name(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(top, _)| top)
    }

    /// The name without the container prefix.
    pub fn short_name(&self) -> &'static str {
        self.name
            .split_once('|')
            .map_or(self.name, |(_, short)| short)
    }
}
