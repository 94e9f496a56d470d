//! The properties through which an engine tells kvd how to write to it. All are optional, and none
//! changes the contract. `kvd plugin check` says which of them suit an engine.
//!
//! kvd looks only at the properties that [`Backend::properties`](crate::Backend::properties) lists.
//! The one for deltas is `space::DELTA_CHANGES_MIN`.

/// Property: `yes` says that `get`, `scan`, `view` and `property` never wait for a `write` or a `sync`.
///
/// Without it, kvd measures how long a read waits during each write, and keeps its writes short
/// enough. It is read once.
pub const CONCURRENT_READS: &str = "kvd.reads.concurrent";

/// Property: asks kvd to `get` the keys of a batch in parallel before the engine changes them. That
/// suits an engine whose `write` reads its pages one by one. kvd does it only if reads wait for a disk.
///
/// With `all`, kvd reads the whole batch before it calls `write`. An engine that needs the pages in a
/// small cache can answer with a number instead: kvd then reads only that many changes, counted from
/// the start of the batch. It asks again during the `write`, so the number can grow with the progress.
pub const READ_AHEAD: &str = "kvd.write.read_ahead";

/// Property: the debt of an engine that merges in the background, and makes `write` or `sync` wait when
/// it falls too far behind. kvd then slows its clients down evenly instead, and leaves more of the disk
/// to the merges.
///
/// While a merge is due, the value is two numbers with a space between them. The first is the number
/// of checkpoints that the engine can take before it makes one wait. The second is the number of bytes
/// that it must rewrite to catch up. Otherwise the value is `none`.
///
/// kvd reads it several times a second while there are writes, and only with [`CONCURRENT_READS`].
pub const MERGE_DEBT: &str = "kvd.merge.debt";
