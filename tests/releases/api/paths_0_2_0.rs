//! The documented paths that `kvd` 0.2.0 and its `kvd-plugin-api` add to those of 0.1.0. Frozen: if
//! this file stops compiling, add a re-export to the crate.

#![expect(unused_imports, reason = "the imports only have to resolve")]

const _: () = {
    use kvd::config::{
        ConfigLimits, LogFormat, NodeConfig, ReadLevel, RedirectMode, Sources, TextFile, Tuning,
        node_flags, parse_bool,
    };
};
const _: () = {
    use kvd::data_dir::is_unused;
};
const _: () = {
    use kvd::env::{
        BoxFuture, Clock, Detached, Env, Io, Listener, Net, NodeScope, Queue, Random, Stream,
        SystemClock, Tcp, Threads, Wake, Worker, Workers, blocking, in_scope,
        raise_descriptor_limit, spawn, spawn_on, stopwatch,
    };
};
const _: () = {
    use kvd::exit::NO_QUORUM;
};
const _: () = {
    use kvd::failpoints::{PLANTS, POINTS, has_plant, is_a_plant, is_listed, plant, reach};
};
const _: () = {
    use kvd::metrics::count_dropped_log_line;
};
const _: () = {
    use kvd::offline::{Compacted, compact_data};
};
const _: () = {
    use kvd::raft::apply::executor::{
        Executor, META_DELETE, META_DIGEST, META_SET, OnAsked, Outcome, REMOVED_PER_ENTRY_MAX, Stop,
    };
};
const _: () = {
    use kvd::raft::apply::position::Position;
};
const _: () = {
    use kvd::raft::apply::replay::{ReplayError, replay};
};
const _: () = {
    use kvd::raft::apply::state_machine::{
        BATCH_BYTES_MAX, ENTRIES_PER_BATCH_MAX, Observer, Progress, StateMachine, recover,
    };
};
const _: () = {
    use kvd::raft::snapshot::spool::{
        SnapshotData, SnapshotMeta, SnapshotSink, SnapshotSource, Spool, SpoolWriter,
    };
};
const _: () = {
    use kvd::storage::{KeyCount, Memtable};
};
const _: () = {
    use kvd_plugin_api::host::template::api_files;
};
const _: () = {
    use kvd_plugin_api::space::{
        CheckedFeed, RESERVE_BYTES, REUSABLE_BYTES, Volume, allocated_bytes, volume,
    };
};
