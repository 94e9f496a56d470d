//! The fields, variants and non-generic methods that the documented types of `kvd` 0.2.0 and its
//! `kvd-plugin-api` add to those of 0.1.0. Frozen: a change that breaks this file breaks users' code
//! too.

#![expect(unused_variables, reason = "the patterns only have to compile")]

shape!(kvd::config::ConfigError: T(_));
shape!(kvd::config::LogFormat: T::Text, T::Json, _);
shape!(kvd::config::NodeConfig: T { warnings, .. });
shape!(kvd::config::Tuning: T { heartbeat, election_timeout, feature_level_max, clock_step_max,
    bootstrap_peers, auto_compact, tcp_keepalive, tcp_backlog, query_buffer_bytes_max,
    script_time_limit, tracked_keys_max, .. });
shape!(kvd::env::SystemClock: T);
shape!(kvd::env::Tcp: T);
shape!(kvd::env::Threads: T);
shape!(kvd::keyspace::Kind: T::String, T::List, T::Set, T::SortedSet, T::Hash, T::Stream, _);
shape!(kvd::offline::Compacted: T { bytes_before, bytes_after, .. });
shape!(kvd::push::Overflow: T);
shape!(kvd::raft::TypeConfig: T);
shape!(kvd::raft::codec::Malformed: T(_));
shape!(kvd::raft::log::Body: T(_));
shape!(kvd::raft::transport::NoAuth: T);
shape!(kvd::raft::transport::PortError: T(_));
shape!(kvd_plugin_api::space::Volume: T { free_bytes, total_bytes, .. });
shape!(kvd_plugin_api::testkit::fixture::FailingFeed: T(_));

members!(kvd::config::NodeConfig: http_addr load config tuning set_backend set_name log_format
    is_set);
members!(kvd::config::Sources: read_flags);
members!(kvd::config::TextFile: read raw text);
members!(kvd::data_dir::DataDir: exists backend_of);
members!(kvd::env::Tcp: listen);
members!(kvd::node::Node: start_tuned tuning);
members!(kvd::raft::entry::Group: database);
members!(kvd_plugin_api::Options: str size size_at_least duration bool int);
members!(kvd_plugin_api::host::Places: install_folders);
members!(kvd_plugin_api::host::ResolveError: is_not_found);
