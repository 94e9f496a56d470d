//! Every public path of `kvd` 0.1.0 and `kvd-plugin-api` 1.1.0. Frozen: if this file stops
//! compiling, add a re-export to the crate.

#![expect(unused_imports, reason = "the imports only have to resolve")]

const _: () = {
    use kvd::clock::SystemClock;
};
const _: () = {
    use kvd::command::{
        Call, Effect, Failure, Flags, Group, Keys, Kind, REPLY_BYTES_MAX, Spec, TABLE, all, find,
        lookup, panic_is_contained, reference, run_get, run_read, run_write, session, too_long,
        validate, validate_queued,
    };
};
const _: () = {
    use kvd::command::effect::{
        Backup, Caching, Client, ClientKind, Cluster, Config, Credentials, Effect, Hello,
        KillFilter, Latency, LibraryInfo, ReplyMode, Shutdown, SlowLog, Successor, Topics,
        TrackingOptions, Unblocked,
    };
};
const _: () = {
    use kvd::command::script::{FOLDER, Script, Step};
};
const _: () = {
    use kvd::command::spec::{
        Call, CheckFn, Flags, Group, Keys, Kind, REPLY_BYTES_MAX, ReadFn, SessionFn, Spec, WriteFn,
    };
};
const _: () = {
    use kvd::config::{
        ADDR, BACKEND, BackendCommand, Cli, Command, Config, ConfigError, DIRECTORY, DataCommand,
        DebugCommand, DevFlags, EngineFlags, FollowerWritesFlag, LOG_BYTES, LogCommand, LogLevel,
        MigrateFlags, PluginBenchFlags, PluginCheckFlags, PluginCommand, PluginNewFlags,
        PluginTrialFlags, RAFT_ADDR, ReadLevelFlag, RecoverFlags, RunFlags, SnapshotCommand, YesNo,
        default_name, engine_option, entry_bytes_within, is_loopback, is_wildcard, reachable,
        rewrite_arguments,
    };
};
const _: () = {
    use kvd::data_dir::{
        Addresses, Birth, DataDir, DataDirError, Identity, Stage, new_ids, replace_file, sync_dir,
        unfinished,
    };
};
const _: () = {
    use kvd::doors::{
        Aside, BoxFuture, Clock, Detached, Doors, Io, Listener, Net, NodeScope, Queue, Random,
        Stream, Threads, Wake, Worker, Workers, blocking, in_scope, spawn, spawn_on, stopwatch,
    };
};
const _: () = {
    use kvd::exit::{
        ADDRESS, CONFIG, IO, LOCKED, OK, PANIC, TORN, UNREAD, USAGE, of_data_dir, of_engine,
        of_log, of_start,
    };
};
const _: () = {
    use kvd::incarnation::{Incarnation, Incarnations};
};
const _: () = {
    use kvd::keyspace::{
        Changes, Expire, Failure, KEY_BYTES_MAX, Kind, Leftovers, Limits, Lookups, Misfit,
        RecordMeta, Savepoint, State, Txn, Version, View, What, hash48, slot, sweep,
    };
};
const _: () = {
    use kvd::keyspace::encoding::{
        COUNT, ELEMENT, EXPIRY, KEY_BYTES_ADDED, KeyBuf, META, OF_EPOCHS, Place, RECORD, REMOVAL,
        SLOTS, STATE_KEY, SYSTEM_PREFIX, epoch_from, expiry_at, expiry_key, hash48, record_from,
        record_key, record_key_at, removal_key, slot, split_expiry, split_record, split_removal,
        system_key, tally,
    };
};
const _: () = {
    use kvd::keyspace::stream::{Entries, Header, StreamError, fuzz_stream, verify, write};
};
const _: () = {
    use kvd::metrics::{Metrics, line};
};
const _: () = {
    use kvd::net::Tcp;
};
const _: () = {
    use kvd::node::{
        ConfigLimits, ELECTION, Early, HEARTBEAT, JOIN_INTENTS, JoinRequest, MemberStatus, Node,
        NodeMetrics, OnFatal, OpenEngine, OpenLog, Parts, ReadLevel, Reading, RedirectMode, Role,
        Settings, StartError, Status, Written, fuzz_requests,
    };
};
const _: () = {
    use kvd::offline::{
        DataReport, Error, Migrated, Place, Reborn, Repaired, Saved, drop_from, drop_tail,
        force_new_cluster, migrate, restore_snapshot, save_snapshot, scan_log, verify_data,
    };
};
const _: () = {
    use kvd::outcome::{Fate, PREFIXES, fate};
};
const _: () = {
    use kvd::push::{
        Audience, Events, Family, INBOX_BYTES_MAX, Inbox, Message, Noted, Overflow, Push, Reader,
        Topics, Tracking,
    };
};
const _: () = {
    use kvd::raft::{
        Applied, Entry, LogId, Member, NodeId, NodeRuntime, Proposal, Raft, ReplySlot, Standing,
        StoredMembership, TypeConfig, Vote, log_id,
    };
};
const _: () = {
    use kvd::raft::codec::{
        MEMBER_TEXT_BYTES_MAX, Malformed, Payload, Reader, proposal_payload_bytes, put_blob,
        put_log_id, put_log_id_option, put_member, put_membership, put_payload,
        put_stored_membership, put_text, put_vote, read_log_id, read_log_id_option, read_member,
        read_membership, read_payload, read_stored_membership, read_vote,
    };
};
const _: () = {
    use kvd::raft::entry::{
        Commands, DecodeError, FEATURE_LEVEL, FORMAT, Group, GroupBuilder, Rule, Stamp, decode,
        encode, fuzz_entries,
    };
};
const _: () = {
    use kvd::raft::executor::{
        Executor, META_DELETE, META_DIGEST, META_SET, OnAsked, Outcome, REMOVED_PER_ENTRY_MAX, Stop,
    };
};
const _: () = {
    use kvd::raft::log::{
        Body, Change, Contents, End, FileJournal, Flushed, HELD_LOGS_MAX, HELD_TIME_MAX, Hold,
        Identity, Journal, JournalState, LogStats, LogStore, MemoryDisk, MemoryJournal, OnFatal,
        OpenError, Record, RestartError, RestartState, Scan, SyncJob, Visit, check_restart, copy,
        exists, fuzz_log, rebuild, scan,
    };
};
const _: () = {
    use kvd::raft::phases::Phases;
};
const _: () = {
    use kvd::raft::position::Position;
};
const _: () = {
    use kvd::raft::replay::{ReplayError, replay};
};
const _: () = {
    use kvd::raft::reply_codec::{put_reply, read_reply};
};
const _: () = {
    use kvd::raft::snapshot::{SnapshotDir, export, install, install_beyond, meta_of, verify};
};
const _: () = {
    use kvd::raft::speculation::Speculation;
};
const _: () = {
    use kvd::raft::spool::{
        SnapshotData, SnapshotMeta, SnapshotSink, SnapshotSource, Spool, SpoolWriter,
    };
};
const _: () = {
    use kvd::raft::state_machine::{
        BATCH_BYTES_MAX, ENTRIES_PER_BATCH_MAX, Observer, Progress, StateMachine, recover,
    };
};
const _: () = {
    use kvd::raft::transport::{
        Auth, CONTROL_FRAME_BYTES_MAX, CallError, ConnKind, Context, Gate,
        HANDSHAKE_FRAME_BYTES_MAX, Hello, Identity, Limits, NoAuth, PROTOCOL_VERSION, PeerConn,
        PeerIdentity, Peers, PortError, RaftPort, RaftSlot, Refusal, RefusalCode, RequestClient,
        RequestHandler, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_FRAME_BYTES_MAX, Secret, Service, Welcome,
        WireError, fuzz_frames, fuzz_handshake, serve,
    };
};
const _: () = {
    use kvd::raft::types::{
        Applied, Entry, LogId, Member, NodeId, NodeRuntime, Proposal, ReplySlot, StoredMembership,
        TypeConfig, Vote, log_id,
    };
};
const _: () = {
    use kvd::resp::{
        Args, DecodeError, Limits, OutputBuffer, Parsed, Protocol, ProtocolError, Reply,
        ReplyDecoder, RequestParser, fuzz_replies, fuzz_requests, write,
    };
};
const _: () = {
    use kvd::resp::decode::{
        BLOB_LEN_MAX, DEPTH_MAX, DecodeError, ITEMS_MAX, LINE_LEN_MAX, ReplyDecoder, fuzz_replies,
    };
};
const _: () = {
    use kvd::resp::glob::matches;
};
const _: () = {
    use kvd::resp::number::{format_double, format_int, parse_double, parse_int};
};
const _: () = {
    use kvd::resp::parser::{Args, Limits, Parsed, ProtocolError, RequestParser, fuzz_requests};
};
const _: () = {
    use kvd::resp::reply::Reply;
};
const _: () = {
    use kvd::resp::writer::{CHAIN_LEN_MIN, Mark, OutputBuffer, Protocol, write};
};
const _: () = {
    use kvd::server::{Server, ServerSettings, Service, serve};
};
const _: () = {
    use kvd::storage::{
        Amount, CacheCounts, Call, Calls, Caps, Cost, Costs, Engine, EngineView, Error, ErrorKind,
        Feed, Flow, KEPT_BYTES_MAX, Latest, Layer, Limits, Mark, MemoryEngine, Op, Origin,
        PluginEngine, READS_PER_SAMPLE, Range, Read, ReadView, Result, Stack, Stopwatch, Store,
        Tally,
    };
};
const _: () = {
    use kvd::timing::{Timing, percentile};
};
const _: () = {
    use kvd_plugin_api::{
        Backend, Caps, Contents, Error, ErrorKind, Feed, Flow, GenDir, Generation, Limits,
        LongKeys, Mark, NoView, Op, OpenContext, OptionKind, OptionSpec, Options, Range, Result,
        Stored, StoredMut, View, abi_stable, begin_write_out, write_out, write_out_pieces,
    };
};
const _: () = {
    use kvd_plugin_api::abi::c::{
        Backend, Bytes, EntryOut, ErrorText, Feed, Free, Function, Get, GiveMark, Host, Mark,
        MarkOut, OK, Op, Open, OpenEngine, OptionSpec, OptionValue, Plain, Properties, Property,
        Range, Reconfigure, Replace, SIZE_MIN, SYMBOL, Scan, Status, TakeView, ValueOut, Write,
    };
};
const _: () = {
    use kvd_plugin_api::abi::v1::{
        AbiEngine, AbiError, AbiMark, AbiOp, AbiRange, AbiView, Description, EXT_RECONFIGURE,
        EngineBox, EntrySink, EntrySource, HostContext, OP_DELETE, OP_DELETE_RANGE, OP_PUT,
        OptionDescription, Plugin, RANGE_HAS_TO, RANGE_REVERSE, SOURCE_END, SOURCE_ENTRY,
        SOURCE_FAILED, ValueSink, ViewBox, panic_text, plugin,
    };
};
const _: () = {
    use kvd_plugin_api::host::{
        Description, Engine, EngineView, Found, LoadError, Manifest, OptionInfo, Places, Plugin,
        ResolveError, found, open_linked, peek_manifest, read_manifest, resolve,
    };
};
const _: () = {
    use kvd_plugin_api::host::template::files;
};
const _: () = {
    use kvd_plugin_api::manifest::{
        API_VERSION, FLAG_C_TABLE, FLAG_DEBUG, MAGIC, Manifest, PLUGIN_API, RUSTC, SIZE_MIN,
        SYMBOL, TARGET, flags, text,
    };
};
const _: () = {
    use kvd_plugin_api::testkit::{
        Candidate, Clause, Kit, Outcome, Report, check, run, run_candidate, run_with,
    };
};
const _: () = {
    use kvd_plugin_api::testkit::crash::{
        DELAY_MAX, Moment, Told, check, check_power, seed, verify, write_until_killed,
    };
};
const _: () = {
    use kvd_plugin_api::testkit::fixture::{
        FailingFeed, copy_dir, dropped_engine_opens_again_at_once, get, open, options_are_checked,
    };
};
const _: () = {
    use kvd_plugin_api::testkit::history::{
        Change, Lives, Model, ModelFeed, Random, batch, mark, write,
    };
};
const _: () = {
    use kvd_plugin_api::testkit::power::{CUT_VARIABLE, Disk, Shim, unseen};
};
const _: () = {
    use kvd::{crash_point, failpoints, planted};
};
const _: () = {
    use kvd_plugin_api::export_backend;
};
