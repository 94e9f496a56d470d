//! The fields, variants and non-generic methods of the public types of `kvd` 0.1.0 and
//! `kvd-plugin-api` 1.1.0. Frozen: a change that breaks this file breaks users' code too.

#![expect(unused_variables, reason = "the patterns only have to compile")]

/// The patterns match the type exhaustively, so a new field or variant is an error.
macro_rules! shape {
    ($($path:ident)::+: $($pattern:pat),+) => {
        const _: fn() = || {
            use $($path)::+ as T;
            match &None { $(Some($pattern) => {})+ None => {} }
        };
    };
}

/// The type has these associated functions and constants.
macro_rules! members {
    ($($path:ident)::+: $($name:ident)+) => {
        const _: fn() = || {
            use $($path)::+ as T;
            $(let _ = T::$name;)+
        };
    };
}

shape!(kvd::command::Call: T { args, seed, room });
shape!(kvd::command::Effect: T::Reply(_), T::Refuse { cluster, single }, T::Quit, T::Hello(_),
    T::Reset, T::Auth(_), T::ReplyMode(_), T::Client(_), T::Caching(_), T::Config(_), T::Info {
    sections }, T::Time, T::Role, T::LastSave, T::SlowLog(_), T::Latency(_), T::Monitor,
    T::TransferLeader(_), T::AddNode { addr }, T::RemoveNode(_), T::Shutdown(_), T::Sleep(_),
    T::Join { name, addr, voter }, T::Found, T::Enter { members }, T::Compare, T::Backup(_),
    T::Leave { name }, T::Cluster(_), T::ReadOnly, T::ReadWrite, T::Asking, T::Multi, T::Exec,
    T::Discard, T::Watch { keys }, T::Unwatch, T::Subscribe { family, names }, T::Unsubscribe {
    family, names }, T::Publish(_), T::Topics(_), T::Wait { replicas, timeout });
shape!(kvd::command::Failure: T::Answer(_), T::Engine(_));
shape!(kvd::command::Group: T::Generic, T::String, T::Connection, T::Server, T::Cluster, T::PubSub,
    T::Transactions);
shape!(kvd::command::Keys: T::None, T::Range { first, last, step }, T::Routed(_));
shape!(kvd::command::Kind: T::Read(_), T::Write(_), T::Session(_));
shape!(kvd::command::Spec: T { name, arity, flags, keys, kind, check, group, since, summary, syntax,
    complexity, subcommands });
shape!(kvd::command::effect::Backup: T::Open, T::Read(_), T::Close);
shape!(kvd::command::effect::Caching: T::Begin(_), T::End, T::Next(_), T::Redirection, T::Info);
shape!(kvd::command::effect::Client: T::Id, T::Info, T::List { ids, kind }, T::SetName(_),
    T::GetName, T::SetInfo(_, _), T::KillAddr(_), T::Kill(_), T::Redirectable, T::Unblock { id, with
    }, T::Pause { time, all }, T::Unpause);
shape!(kvd::command::effect::ClientKind: T::Normal, T::Master, T::Replica, T::PubSub);
shape!(kvd::command::effect::Cluster: T::Slots, T::Shards, T::Nodes, T::Info, T::MyId, T::Links,
    T::Replicas(_));
shape!(kvd::command::effect::Config: T::Get(_), T::Set(_), T::ResetStat, T::Rewrite);
shape!(kvd::command::effect::Credentials: T { username, password });
shape!(kvd::command::effect::Hello: T { protocol, auth, name });
shape!(kvd::command::effect::KillFilter: T { id, addr, local_addr, kind, skip_me });
shape!(kvd::command::effect::Latency: T::Latest, T::History(_), T::Reset(_), T::Histogram(_));
shape!(kvd::command::effect::LibraryInfo: T::Name, T::Version);
shape!(kvd::command::effect::ReplyMode: T::On, T::Off, T::Skip);
shape!(kvd::command::effect::Shutdown: T { now, force, abort });
shape!(kvd::command::effect::SlowLog: T::Get(_), T::Len, T::Reset);
shape!(kvd::command::effect::Successor: T::Any, T::This, T::Named(_));
shape!(kvd::command::effect::Topics: T::Names { family, pattern }, T::Subscribers { family, names },
    T::Patterns);
shape!(kvd::command::effect::TrackingOptions: T { redirect, broadcast, prefixes, opt_in, opt_out,
    no_loop });
shape!(kvd::command::effect::Unblocked: T::Timeout, T::Error);
shape!(kvd::command::script::Script: T { name, kvd_only, offline, live, .. });
shape!(kvd::command::script::Step: T::Command(_), T::Advance(_));
shape!(kvd::config::BackendCommand: T::Migrate(_));
shape!(kvd::config::Cli: T { command, run });
shape!(kvd::config::Command: T::Dev(_), T::Plugin(_), T::Backend(_), T::Snapshot(_), T::Recover(_),
    T::Log(_), T::Data(_));
shape!(kvd::config::Config: T { directory, addr, raft_addr, announce_addr, announce_raft_addr,
    backend, backend_options, limits, log_bytes_max, read_cache_bytes, free_bytes_min, name,
    bootstrap, join, hold, cluster_secret_file, insecure_raft, read_level, staleness_max,
    follower_writes, requirepass, maxclients, timeout, protected_mode, cluster_enabled,
    enable_debug_command, events, log_level });
shape!(kvd::config::DataCommand: T::Verify { directory, engine });
shape!(kvd::config::DebugCommand: T::No, T::Yes, T::Local);
shape!(kvd::config::DevFlags: T { nodes, port, raft_port, backend, directory });
shape!(kvd::config::EngineFlags: T { backend, backend_opt, max_entry_bytes });
shape!(kvd::config::FollowerWritesFlag: T::Auto, T::Forward, T::Redirect);
shape!(kvd::config::LogCommand: T::Inspect { directory, from, to, json }, T::Verify { directory },
    T::Repair { directory, drop_tail, drop_from, accept_data_loss });
shape!(kvd::config::LogLevel: T::Error, T::Warn, T::Info, T::Debug, T::Trace);
shape!(kvd::config::MigrateFlags: T { from, to, backend, backend_opt, from_backend,
    from_backend_opt, max_entry_bytes });
shape!(kvd::config::PluginBenchFlags: T { plugin, backend_opt, seconds, keys, key_bytes,
    value_bytes, batch, within });
shape!(kvd::config::PluginCheckFlags: T { plugin, backend_opt, quick, crash, time_limit, within });
shape!(kvd::config::PluginCommand: T::List { json }, T::Info { plugin, json }, T::Check(_),
    T::Bench(_), T::New(_), T::Trial(_));
shape!(kvd::config::PluginNewFlags: T { name, path, plugin_api });
shape!(kvd::config::PluginTrialFlags: T { file, trial, dir, backend_opt, quick, promised, lives,
    call });
shape!(kvd::config::ReadLevelFlag: T::Linearizable, T::Local);
shape!(kvd::config::RecoverFlags: T { force_new_cluster, directory, engine });
shape!(kvd::config::RunFlags: T { directory, addr, raft_addr, announce_addr, announce_raft_addr,
    backend, backend_opt, max_entry_bytes, max_log_bytes, read_cache_bytes, min_free_bytes, name,
    no_bootstrap, join, initial_members, hold, cluster_secret_file, insecure_raft, read_level,
    max_staleness, follower_writes, requirepass, maxclients, timeout, protected_mode,
    cluster_enabled, enable_debug_command, notify_keyspace_events, log_level, config });
shape!(kvd::config::SnapshotCommand: T::Save { file, addr, requirepass, from, engine }, T::Restore {
    file, directory, name, engine }, T::Verify { file });
shape!(kvd::config::YesNo: T::Yes, T::No);
shape!(kvd::data_dir::Addresses: T { raft, client });
shape!(kvd::data_dir::Birth: T { name, backend, found });
shape!(kvd::data_dir::DataDirError: T::Locked(_), T::Absent(_), T::HalfRebuilt(_),
    T::HalfMigrated(_), T::Io { path, source }, T::Foreign { path, reason }, T::Backend { path,
    found, wanted });
shape!(kvd::data_dir::Identity: T { node, cluster, name, incarnations, stage, member, backend,
    addresses, told, wiping, rebuilding, migrating, .. });
shape!(kvd::data_dir::Stage: T::Founding, T::Founded, T::Joining, T::Removed);
shape!(kvd::doors::Doors: T { net, workers, clock, random });
shape!(kvd::incarnation::Incarnation: T { number, id });
shape!(kvd::keyspace::Changes: T { layer, state, events });
shape!(kvd::keyspace::Expire: T::Keep, T::Clear, T::At(_));
shape!(kvd::keyspace::Failure: T::WrongType, T::TooLarge { what, limit }, T::Engine(_));
shape!(kvd::keyspace::Kind: T::String, _);
shape!(kvd::keyspace::Leftovers: T { entries, .. });
shape!(kvd::keyspace::Limits: T { key_bytes_max, value_bytes_max });
shape!(kvd::keyspace::Lookups: T { hits, misses });
shape!(kvd::keyspace::Misfit: T::Key { found, needed }, T::Value { found, needed }, T::Batch { found
    });
shape!(kvd::keyspace::RecordMeta: T { kind, expires_at_ms, modified, ordinal, payload_len });
shape!(kvd::keyspace::State: T { epoch, keys, expiring, used });
shape!(kvd::keyspace::Version: T { index, ordinal });
shape!(kvd::keyspace::What: T::Key, T::Value);
shape!(kvd::keyspace::stream::Header: T { mark, entries, keys, bytes });
shape!(kvd::keyspace::stream::StreamError: T::Io(_), T::Engine(_), T::Refused { offset, reason });
shape!(kvd::metrics::Metrics: T { started, connections, rejected, commands, input_bytes,
    output_bytes, hits, misses, .. });
shape!(kvd::node::ConfigLimits: T { key_bytes_max, value_bytes_max, group_bytes_max });
shape!(kvd::node::JoinRequest: T { name, raft_addr, voter });
shape!(kvd::node::MemberStatus: T { id, member, voter, leader, matched, heard_ms, connected_ms,
    is_down });
shape!(kvd::node::Parts: T { settings, dir, doors, raft_runtime, io_runtime, scope, open_engine,
    open_log, auth, fatal });
shape!(kvd::node::ReadLevel: T::Linearizable, T::Local);
shape!(kvd::node::RedirectMode: T::Auto, T::Forward, T::Redirect);
shape!(kvd::node::Role: T::Leader, T::Follower, T::Learner, T::Outside);
shape!(kvd::node::Settings: T { client_addr, raft_addr, name, hold, write_timeout, limits,
    log_bytes_max, read_cache_bytes, staleness_max, free_bytes_min, join });
shape!(kvd::node::StartError: T::DataDir(_), T::Engine(_), T::Log(_), T::Restart(_), T::State(_),
    T::Io(_), T::Raft(_));
shape!(kvd::node::Status: T { id, cluster, member, role, leader, term, members, last_log, committed,
    applied, snapshot, purged, loading, disk_full, expired });
shape!(kvd::node::Written: T { replies, index });
shape!(kvd::offline::DataReport: T { backend, applied, keys, digest, snapshots, log });
shape!(kvd::offline::Error: T::DataDir(_), T::Engine(_), T::Log(_), T::Restart(_), T::Io(_),
    T::Refused(_));
shape!(kvd::offline::Migrated: T { name, applied, last, keys, digest });
shape!(kvd::offline::Place: T { path, backend, open_engine });
shape!(kvd::offline::Reborn: T { node, cluster, name, last, applied });
shape!(kvd::offline::Repaired: T { kept, dropped, last });
shape!(kvd::offline::Saved: T { index, behind });
shape!(kvd::outcome::Fate: T::NotDone, T::Refused, T::Unknown);
shape!(kvd::push::Audience: T { topics, tracking });
shape!(kvd::push::Family: T::Channel, T::Pattern, T::Shard);
shape!(kvd::push::Message: T { shard, channel, payload });
shape!(kvd::push::Noted: T { clients, keys, items, prefixes });
shape!(kvd::push::Push: T::Message { pattern, message }, T::Forget { keys, redirected }, T::Orphaned
    { client });
shape!(kvd::push::Reader: T { inbox, instead, prefixes });
shape!(kvd::raft::Applied: T { groups });
shape!(kvd::raft::Member: T { name, raft_addr, client_addr });
shape!(kvd::raft::Proposal: T { bytes, since });
shape!(kvd::raft::entry::DecodeError: T::Malformed(_), T::Format(_), T::Level(_));
shape!(kvd::raft::entry::Group: T { origin, sequence, .. });
shape!(kvd::raft::entry::Rule: T::Each, T::All);
shape!(kvd::raft::entry::Stamp: T { level, time_ms, seed, limits });
shape!(kvd::raft::executor::Outcome: T { applied, origins, expired, .. });
shape!(kvd::raft::executor::Stop: T::Engine(_), T::Entry { index, reason });
shape!(kvd::raft::log::Change: T::Vote(_), T::Append(_, _), T::Commit(_), T::Truncate(_),
    T::Purge(_), T::State(_));
shape!(kvd::raft::log::Contents: T { state, entries });
shape!(kvd::raft::log::End: T::Whole, T::Torn { file, offset, bytes }, T::Damaged { file, offset,
    reason });
shape!(kvd::raft::log::Identity: T { cluster, group, node });
shape!(kvd::raft::log::JournalState: T { vote, last, committed, purged });
shape!(kvd::raft::log::LogStats: T { last_index, purged_index, committed_index, bytes,
    appended_bytes });
shape!(kvd::raft::log::OpenError: T::Io { dir, source }, T::Damaged { dir, reason }, T::Foreign {
    dir, reason });
shape!(kvd::raft::log::Record: T { file, offset, bytes, change });
shape!(kvd::raft::log::RestartError: T::Lost, T::Gap { applied, purged }, T::StateAhead { applied,
    last }, T::TermMismatch { index, applied, log }, T::Vote { term }, T::CommittedLost { committed,
    last });
shape!(kvd::raft::log::RestartState: T { applied, purged, last, committed, vote, newest_spool,
    member });
shape!(kvd::raft::log::Scan: T { files, bytes, records, state, entries, highest_vote, end });
shape!(kvd::raft::phases::Phases: T { queue, append, fsync, quorum, apply, engine, .. });
shape!(kvd::raft::position::Position: T { log_id, membership, time_ms, level });
shape!(kvd::raft::replay::ReplayError: T::Log(_), T::Stop(_));
shape!(kvd::raft::spool::SnapshotData: T::Live(_), T::Spool(_));
shape!(kvd::raft::spool::Spool: T { path, bytes, .. });
shape!(kvd::raft::state_machine::Progress: T { index, term, time_ms, installed, stamped, at,
    due_left, expiring });
shape!(kvd::raft::transport::CallError: T::NotSent(_), T::Lost(_), T::Refused(_));
shape!(kvd::raft::transport::ConnKind: T::Append, T::Control, T::Request, T::Snapshot);
shape!(kvd::raft::transport::Context: T { net, gate, auth, limits, io, raft, workers });
shape!(kvd::raft::transport::Hello: T { kind, group, sender, target, nonce });
shape!(kvd::raft::transport::Identity: T { cluster, node, incarnations, name, addr, feature_level
    });
shape!(kvd::raft::transport::Limits: T { frame_bytes_max, connect, handshake, keepalive, silence,
    idle, idle_accepted, appends_in_flight_max, append_bytes_in_flight_max, requests_in_flight_max,
    request_bytes_in_flight_max, connections_max, snapshots_in_max, snapshot_bytes_max,
    snapshot_bytes_per_second });
shape!(kvd::raft::transport::PeerIdentity: T { node, cluster, name, addr, feature_level });
shape!(kvd::raft::transport::Refusal: T { code, text });
shape!(kvd::raft::transport::RefusalCode: T::Magic, T::Version, T::Cluster, T::Target,
    T::Incarnation, T::Removed, T::Auth, T::NotReady, T::Busy, T::Other);
shape!(kvd::raft::transport::WireError: T::Io(_), T::Closed, T::Truncated, T::TooLong { bytes, limit
    }, T::TooShort(_), T::Checksum, T::Malformed(_), T::Unexpected(_), T::Silent(_), T::Stalled(_),
    T::Ended(_));
shape!(kvd::resp::DecodeError: T::UnknownKind(_), T::LineEnd, T::LineTooLong, T::BlobEnd, T::Length,
    T::Value, T::Verbatim, T::TooDeep);
shape!(kvd::resp::Limits: T { args_max, bulk_len_max, inline_len_max, request_len_max,
    unauthenticated_args_max, unauthenticated_bulk_len_max });
shape!(kvd::resp::Parsed: T::Command { args, consumed }, T::Nothing { consumed }, T::Incomplete {
    needed }, T::Error(_));
shape!(kvd::resp::Protocol: T::Resp2, T::Resp3);
shape!(kvd::resp::ProtocolError: T::InvalidMultibulkLength, T::InvalidBulkLength, T::TooBigInline,
    T::TooBigMultibulkCount, T::TooBigBulkCount, T::ExpectedBulk(_), T::UnbalancedQuotes,
    T::UnauthenticatedMultibulkLength, T::UnauthenticatedBulkLength, T::TooBigRequest);
shape!(kvd::resp::Reply: T::Ok, T::Simple(_), T::Error(_), T::Int(_), T::Bulk(_), T::Null,
    T::NullArray, T::Array(_), T::Map(_), T::Set(_), T::Push(_), T::Double(_), T::Bool(_),
    T::BigNumber(_), T::Verbatim { format, text });
shape!(kvd::server::ServerSettings: T { clients_max, password, protected_mode, cluster_enabled,
    debug_command, addr, directory, events, read_level, follower_writes, hold, idle_timeout,
    slower_than, slow_log_max, spike });
shape!(kvd::storage::Amount: T { bytes, changes, layers });
shape!(kvd::storage::CacheCounts: T { bytes, hits, misses });
shape!(kvd::storage::Call: T::Get, T::Scan, T::View, T::Write, T::Sync, T::Replace, T::Compact);
shape!(kvd::storage::Cost: T { calls, us, us_max });
shape!(kvd::storage::Origin: T { file, interface, plugin_api, debug, options });
shape!(kvd::storage::Tally: T { prefix, number });
shape!(kvd_plugin_api::ErrorKind: T::Io, T::NoSpace, T::Corruption, T::Locked, T::Incompatible,
    T::InvalidOption, T::TooLarge, T::Unsupported, T::Closed, T::Panic, T::Other, _);
shape!(kvd_plugin_api::Flow: T::Continue, T::Stop);
shape!(kvd_plugin_api::Limits: T { key_bytes_max, value_bytes_max, batch_bytes_max });
shape!(kvd_plugin_api::Mark: T { index, data });
shape!(kvd_plugin_api::Op: T::Put(_, _), T::Delete(_), T::DeleteRange(_, _));
shape!(kvd_plugin_api::OpenContext: T { dir, options });
shape!(kvd_plugin_api::OptionKind: T::Size, T::Duration, T::Bool, T::Int, T::Enum, T::String, _);
shape!(kvd_plugin_api::OptionSpec: T { name, kind, default, help });
shape!(kvd_plugin_api::Range: T { from, to, reverse });
shape!(kvd_plugin_api::host::Description: T { name, version, caps, limits, options });
shape!(kvd_plugin_api::host::Found: T { name, path, hidden_by });
shape!(kvd_plugin_api::host::Manifest: T { api_version, debug, is_c, name, version, plugin_api,
    rustc, target, about });
shape!(kvd_plugin_api::host::OptionInfo: T { name, kind, default, help });
shape!(kvd_plugin_api::host::Places: T { exe_dir, plugin_path, cargo_target_dir });
shape!(kvd_plugin_api::manifest::Manifest: T { magic, size, api_version, flags, name, version,
    plugin_api, rustc, target, about });
shape!(kvd_plugin_api::testkit::Outcome: T::Kept, T::Broken(_), T::Skipped(_));
shape!(kvd_plugin_api::testkit::crash::Moment: T::After(_), T::In(_));
shape!(kvd_plugin_api::testkit::crash::Told: T::Call(_), T::Promise(_));
shape!(kvd_plugin_api::testkit::history::Change: T::Put(_, _), T::Delete(_), T::DeleteRange(_, _));
shape!(kvd_plugin_api::testkit::history::Model: T { entries });

members!(kvd::command::Call: new);
members!(kvd::command::Flags: NONE WRITE READONLY DENYOOM ADMIN NOSCRIPT LOADING STALE FAST NO_AUTH
    NO_MULTI SKIP_SLOWLOG NO_ASYNC_LOADING ALLOW_BUSY MOVABLE_KEYS PUBSUB DANGEROUS COSTLY LOCAL
    DEBUG SHOWN with has);
members!(kvd::command::Group: ALL name);
members!(kvd::command::Spec: read write session flags keys routed check docs complexity subcommands
    has is_write is_read is_cheap accepts key_positions keys_of route_of short_name);
members!(kvd::command::script::Script: load parse commands run replay to_text);
members!(kvd::config::Config: new);
members!(kvd::config::EngineFlags: settings);
members!(kvd::config::MigrateFlags: old_engine new_engine);
members!(kvd::data_dir::DataDir: open open_stopped create begin_copy end_copy found let_go path
    identity log engine snapshots note_peer adopt);
members!(kvd::doors::NodeScope: new pause resume crash);
members!(kvd::doors::Random: from_seed from_os next);
members!(kvd::incarnation::Incarnations: begin latest number lack put read);
members!(kvd::keyspace::Changes: bytes is_empty);
members!(kvd::keyspace::Kind: name);
members!(kvd::keyspace::Leftovers: end ops);
members!(kvd::keyspace::Limits: fit within);
members!(kvd::keyspace::RecordMeta: version);
members!(kvd::keyspace::State: read);
members!(kvd::keyspace::Txn: new with_state begin_entry note_events tell obey view index
    replicated_ms seed limits state bytes set_string delete set_expiry copy rename flush_all
    remove_due set_used set_system savepoint rollback finish);
members!(kvd::keyspace::View: new with_state now_ms replicated_ms met_due lookups state get_string
    meta kind exists modified version random_key len records_len records_len_while is_empty
    expires_len count_keys_in_slot next_expiry system systems systems_at_most digest);
members!(kvd::keyspace::encoding::KeyBuf: as_slice into_vec);
members!(kvd::keyspace::encoding::Place: of first_of of_cursor cursor slot with_hash);
members!(kvd::metrics::Metrics: ran refused looked_up error rates expired error_total error_lines
    command_lines latency_lines reset);
members!(kvd::node::ConfigLimits: keyspace);
members!(kvd::node::Node: start shutdown stopping step_down abandon stop identity limits propose
    read tick audience publish reads_are_fast leading_runtime redirect topology engine_failed join
    leave compare transfer replicas backup status set_backend_option raft_info backend_info found
    enter);
members!(kvd::node::Reading: new view);
members!(kvd::push::Events: any);
members!(kvd::push::Family: ALL);
members!(kvd::push::Inbox: new any put take);
members!(kvd::push::Message: bytes);
members!(kvd::push::Topics: subscribe unsubscribe publish tell_events events hear_events tell names
    count subscribers);
members!(kvd::push::Tracking: any begin end all_changed noted);
members!(kvd::raft::Proposal: new);
members!(kvd::raft::Standing: new note_term term stands_by note_committed want_news news_wanted
    committed_in);
members!(kvd::raft::codec::Reader: new take u8 u16 u32 u64 blob text rest remaining finish);
members!(kvd::raft::entry::Commands: next_into);
members!(kvd::raft::entry::Group: rule is_internal len is_empty bytes encode decode commands);
members!(kvd::raft::entry::GroupBuilder: new internal reserve require len is_empty bytes finish);
members!(kvd::raft::executor::Executor: new with_on_asked with_audience stamped take_applied_bytes
    position store due_left expiring reload state);
members!(kvd::raft::log::Body: of payload);
members!(kvd::raft::log::FileJournal: open);
members!(kvd::raft::log::Hold: nothing arrived);
members!(kvd::raft::log::LogStore: open over check_restart drop_contradicted set_purge_floor hold
    held_from give_up_holds sync_in_place flushed wait_flushed stats standing committed phases info
    sync);
members!(kvd::raft::log::MemoryJournal: open);
members!(kvd::raft::phases::Phases: appended committed lines);
members!(kvd::raft::position::Position: index has_member to_mark from_mark time_of);
members!(kvd::raft::snapshot::SnapshotDir: open complete spool_out keep take_in);
members!(kvd::raft::speculation::Speculation: new adopt);
members!(kvd::raft::spool::Spool: temporary kept);
members!(kvd::raft::state_machine::StateMachine: start store apply_in_place snapshot_dir progress
    position durable installations expired make_durable digest_at store_all retire_spools abandon
    close);
members!(kvd::raft::transport::Peers: new);
members!(kvd::raft::transport::RaftSlot: set heard);
members!(kvd::raft::transport::RequestClient: new call connected_for disconnect);
members!(kvd::raft::transport::Secret: new);
members!(kvd::raft::transport::Service: new disconnect connections);
members!(kvd::raft::transport::WireError: is_violation);
members!(kvd::resp::Args: len is_empty get iter ranges elsewhere);
members!(kvd::resp::OutputBuffer: new len is_empty is_one_piece clear chunks put put_shared
    put_value mark roll_back);
members!(kvd::resp::Protocol: version);
members!(kvd::resp::ProtocolError: to_reply);
members!(kvd::resp::Reply: pong queued is_error bytes error_prefix);
members!(kvd::resp::ReplyDecoder: new feed next is_between_replies);
members!(kvd::resp::RequestParser: new set_authenticated parse);
members!(kvd::storage::Call: ALL name per_sample);
members!(kvd::storage::Calls: now);
members!(kvd::storage::Costs: new changed changes of);
members!(kvd::storage::Layer: new apply absorb count seal get points ranges ops write_to is_empty
    len bytes);
members!(kvd::storage::MemoryEngine: new with_caps crash len is_empty);
members!(kvd::storage::PluginEngine: open);
members!(kvd::storage::ReadView: mark);
members!(kvd::storage::Store: new with_cache cache_counts engine views_block_stores kept_bytes
    waiting being_stored changes stored_changes read read_at_length latest mark apply tidy newest
    store_some store_all store_unseen write sync sync_stored replace);
members!(kvd::timing::Timing: note note_all count us us_max bounds reset);
members!(kvd_plugin_api::Caps: DURABLE VIEW FAST_READ FAST_DELETE_RANGE COMPACT VERIFY RECONFIGURE
    empty from_bits bits with contains names);
members!(kvd_plugin_api::Contents: from_feed write);
members!(kvd_plugin_api::Error: unsupported closed kind);
members!(kvd_plugin_api::ErrorKind: code from_code);
members!(kvd_plugin_api::GenDir: open current prepare switch remove_stale);
members!(kvd_plugin_api::Generation: path number);
members!(kvd_plugin_api::Limits: UNBOUNDED check);
members!(kvd_plugin_api::LongKeys: new short short_in);
members!(kvd_plugin_api::Mark: to_bytes from_bytes);
members!(kvd_plugin_api::OptionKind: code from_code name);
members!(kvd_plugin_api::abi::c::Bytes: lend);
members!(kvd_plugin_api::abi::v1::AbiRange: range);
members!(kvd_plugin_api::host::Engine: name version caps limits mark get scan write sync view
    replace property properties compact verify reconfigure close);
members!(kvd_plugin_api::host::EngineView: mark get scan);
members!(kvd_plugin_api::host::LoadError: hint details);
members!(kvd_plugin_api::host::Places: of_process);
members!(kvd_plugin_api::host::Plugin: load path manifest describe open);
members!(kvd_plugin_api::host::ResolveError: hint);
members!(kvd_plugin_api::testkit::Candidate: loaded name caps);
members!(kvd_plugin_api::testkit::Clause: all named name text try_on);
members!(kvd_plugin_api::testkit::Kit: new quick within);
members!(kvd_plugin_api::testkit::Report: is_ok outcomes broken);
members!(kvd_plugin_api::testkit::crash::Moment: of);
members!(kvd_plugin_api::testkit::history::Change: op apply);
members!(kvd_plugin_api::testkit::history::Lives: begin batch);
members!(kvd_plugin_api::testkit::history::Model: at after advance add);
members!(kvd_plugin_api::testkit::history::Random: new below);
members!(kvd_plugin_api::testkit::power::Disk: new engine environment lying_environment lose_power
    settle);
members!(kvd_plugin_api::testkit::power::Shim: build);
