//! Feature levels: the replicated behaviour that all members of a cluster have agreed on.
//!
//! Any change to what a logged command stores or replies takes a new level, and keeps the old
//! behaviour below it. A released level is frozen, and all changes of one release share one level.

/// The newest feature level that this version supports.
pub const FEATURE_LEVEL: u16 = 14;

/// The feature level of version 0.1.0, which every member supports.
pub const FIRST_LEVEL: u16 = 1;

/// The keyspace keeps a history of removals, for WATCH.
pub const REMOVAL_HISTORY_LEVEL: u16 = 2;

/// An entry can set replicated time back.
pub const RESET_TIME_LEVEL: u16 = 2;

/// Further databases, collections and chunked strings.
pub const DATA_TYPES_LEVEL: u16 = 3;

/// ACLs and imports.
pub const OPERATIONS_LEVEL: u16 = 4;

/// The leader checks the users of forwarded batches, and may ask for a slow script to be forwarded
/// alone.
pub const CHECKED_FORWARD_LEVEL: u16 = 5;

/// A row of the expiry index may be earlier than its key's deadline.
pub(crate) const EARLY_ROWS_LEVEL: u16 = 6;

/// The leader understands the command that only caches a script.
pub const CACHING_LEVEL: u16 = 6;

/// Redis 7.4's behaviour where it differs from 7.0's, and Redis 8's commands.
pub const REDIS_8_LEVEL: u16 = 7;

/// Shards: the ownership of slots, moves, and tokens with a hash tag.
pub const SHARDS_LEVEL: u16 = 8;

/// An empty cluster that replaces a shard receives the users, functions and scripts.
pub const EMPTY_REPLACEMENT_LEVEL: u16 = 9;

/// A state proves which history it continues, so that restores, rollbacks and copies are noticed.
pub const HISTORY_LEVEL: u16 = 10;

/// An engine may hold deltas, which an earlier version would not see.
pub const DELTAS_LEVEL: u16 = 10;

/// JSON documents, and search indexes.
pub const DOCUMENTS_LEVEL: u16 = 10;

/// Apply counts the work of all commands, and defers them past a bound.
pub const WORK_LEVEL: u16 = 11;

/// Search indexes have their second format, and JSON paths and imports follow Redis more closely.
pub const SEARCH_LEVEL: u16 = 11;

/// A step of the search indexes can leave the refills out, or discard them.
pub const REFILL_CONTROL_LEVEL: u16 = 12;

/// RESTORE reads a document's arrays of bfloat16, and gives narrow floats the digits that Redis shows.
pub(crate) const NARROW_FLOATS_LEVEL: u16 = 12;

/// A command batch can hold several transactions, and reads that apply leaves out if they are large.
pub const STEPS_LEVEL: u16 = 12;

/// A large string or document lies in pages, apart from its record.
pub const PAGED_VALUES_LEVEL: u16 = 12;

/// Commands on many elements visit each page once, which counts less work and fills pages differently.
pub(crate) const BULK_LEVEL: u16 = 12;

/// A string that gets chunks keeps the number of its set bits.
pub(crate) const BIT_COUNT_LEVEL: u16 = 12;

/// A large SWAPDB is one entry in the history of removals, instead of one for each key.
pub(crate) const SWAP_HISTORY_LEVEL: u16 = 12;

/// An entry carries the limit on the memory of its commands.
pub const COMMAND_LIMIT_LEVEL: u16 = 12;

/// The log marks its flushes, which an earlier version cannot read. A member with such a log also
/// makes the promises that a leader's lease rests on.
pub const FLUSH_MARKS_LEVEL: u16 = 13;

/// The steps of a command batch can have senders of their own, and conditions on awaited queues.
pub const STEP_DETAILS_LEVEL: u16 = 14;

/// The leader's response to forwarded batches has the execution times of their commands.
pub const COMMAND_TIMES_LEVEL: u16 = 14;

/// That response can say of a single batch that it was refused, or that its outcome is unknown.
pub const MIXED_OUTCOMES_LEVEL: u16 = 14;

/// A value of middle size lies in pages too, and a value's last pages fit those of a B-tree.
pub(crate) const FITTED_PAGES_LEVEL: u16 = 14;

/// The leader can log a rule for eviction, and the keys that it evicts.
pub const EVICTION_LEVEL: u16 = 14;

/// A release of Redis whose behaviour kvd follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Redis {
    /// Below [`REDIS_8_LEVEL`].
    V7_0,
    /// From that level on.
    V7_4,
}

impl Redis {
    /// The release of the newest feature level.
    pub const NEWEST: Redis = Redis::at(FEATURE_LEVEL);

    /// The release that a cluster follows at this feature level.
    pub const fn at(level: u16) -> Self {
        match level >= REDIS_8_LEVEL {
            true => Redis::V7_4,
            false => Redis::V7_0,
        }
    }

    /// The number that clients see.
    pub const fn version(self) -> &'static str {
        match self {
            Redis::V7_0 => "7.0.15",
            Redis::V7_4 => "7.4.7",
        }
    }
}
