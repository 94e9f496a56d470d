//! ACL categories, derived from a row's family and flags.

use crate::command::args::is_word;
use crate::command::table::columns::Family;
use crate::command::{Flags, Group, Spec};

/// Defines one bit per category, and [`NAMES`] in the same order.
macro_rules! categories {
    ($($bit:literal $constant:ident $name:literal,)+) => {
        $(const $constant: u32 = 1 << $bit;)+
        const NAMES: &[(u32, &str)] = &[$(($constant, $name),)+];
    };
}

categories! {
    0 KEYSPACE "keyspace",
    1 READ "read",
    2 WRITE "write",
    3 SET "set",
    4 SORTEDSET "sortedset",
    5 LIST "list",
    6 HASH "hash",
    7 STRING "string",
    8 BITMAP "bitmap",
    9 HYPERLOGLOG "hyperloglog",
    10 GEO "geo",
    11 STREAM "stream",
    12 PUBSUB "pubsub",
    13 ADMIN "admin",
    14 FAST "fast",
    15 SLOW "slow",
    16 BLOCKING "blocking",
    17 DANGEROUS "dangerous",
    18 CONNECTION "connection",
    19 TRANSACTION "transaction",
    20 SCRIPTING "scripting",
    21 JSON "json",
    22 SEARCH "search",
}

const BY_FLAG: [(Flags, u32); 6] = [
    (Flags::READONLY, READ),
    (Flags::WRITE, WRITE),
    (Flags::ADMIN, ADMIN | DANGEROUS),
    (Flags::DANGEROUS, DANGEROUS),
    (Flags::PUBSUB, PUBSUB),
    (Flags::BLOCKING, BLOCKING),
];

/// A set of categories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Categories(u32);

impl Categories {
    pub(super) const ALL: Categories = Categories(u32::MAX);
    pub(crate) const NONE: Categories = Categories(0);
    pub(crate) const KEYSPACE: Categories = Categories(KEYSPACE);
    pub(crate) const READ: Categories = Categories(READ);
    pub(crate) const WRITE: Categories = Categories(WRITE);
    pub(crate) const ADMIN: Categories = Categories(ADMIN | DANGEROUS);
    pub(crate) const SORTABLE: Categories = Categories(SET | SORTEDSET | LIST);

    /// The category with this name, in any case and without `@`.
    pub(crate) fn find(name: &[u8]) -> Option<Self> {
        NAMES
            .iter()
            .find_map(|(bit, known)| is_word(name, known).then_some(Categories(*bit)))
    }

    pub(crate) fn of(spec: &Spec) -> Self {
        let speed = if spec.has(Flags::FAST) { FAST } else { SLOW };
        let flagged = BY_FLAG.iter().filter(|(flag, _)| spec.has(*flag));
        let usual = flagged.fold(speed | of_family(spec.family()), |all, (_, bits)| {
            all | bits
        });
        Categories(match spec.behaviour().categories {
            Some((added, removed)) => usual & !removed.0 | added.0,
            // Redis's DEBUG is a single command.
            _ if spec.has(Flags::DEBUG) => ADMIN | DANGEROUS | SLOW,
            _ if !spec.subcommands.is_empty() && !spec.accepts(1) => SLOW,
            // `+@read` grants neither scripts nor the inspection of a node.
            _ if spec.is_scripting() || spec.has(Flags::LOCAL) => usual & !READ,
            // Nor do `+@read` and `+@write` grant administration.
            _ if spec.has(Flags::ADMIN) => usual & !(READ | WRITE),
            _ => usual,
        })
    }

    pub(super) fn and_dangerous(self) -> Self {
        Categories(self.0 | DANGEROUS)
    }

    pub(crate) fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// In Redis's order.
    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES
            .iter()
            .filter_map(move |(bit, name)| (self.0 & bit != 0).then_some(*name))
    }
}

fn of_family(family: Family) -> u32 {
    match family {
        Family::Hash => HASH,
        Family::List => LIST,
        Family::Set => SET,
        Family::SortedSet => SORTEDSET,
        Family::Stream => STREAM,
        Family::Bitmap => BITMAP,
        Family::HyperLogLog => HYPERLOGLOG,
        Family::Geo => GEO,
        Family::Json => JSON,
        Family::Search => SEARCH,
        Family::Scripting => SCRIPTING,
        Family::Released(Group::Generic) => KEYSPACE,
        Family::Released(Group::String) => STRING,
        Family::Released(Group::Connection) => CONNECTION,
        Family::Released(Group::Transactions) => TRANSACTION,
        Family::Released(Group::Server | Group::Cluster | Group::PubSub) => 0,
    }
}
