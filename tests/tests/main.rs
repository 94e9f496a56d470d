//! The process tests, in one binary.

#![allow(
    clippy::disallowed_methods,
    reason = "tests of real processes live in real time"
)]

mod acl;
mod backend_info;
mod backups;
mod blocking;
mod bootstrap;
mod c_plugin;
mod catch_up;
mod chaos;
mod clients;
mod clocks;
mod cluster;
mod commands;
mod compaction;
mod connections;
mod crash;
mod cut_off;
mod data_types;
mod databases;
mod dialogue;
mod disk;
mod doc_links;
mod engine_hosting;
mod engine_power;
mod expiry;
mod export;
mod failover;
mod failpoints;
mod feature_level;
mod first_release;
mod fuzz;
mod hazards;
mod http;
mod identity;
mod import;
mod info;
mod installed;
mod io_errors;
mod leave;
mod licences;
mod limits;
mod log_check;
mod logging;
mod member;
mod memory;
mod migrate;
mod modules;
mod node_commands;
mod notifications;
mod offline;
mod plugin_kit;
mod power;
mod preload;
mod push;
mod raft_suite;
mod release;
mod remedies;
mod replicas;
mod rewrites;
mod script_readers;
mod script_results;
mod scripting;
mod sentinel;
mod settings;
mod slow_scripts;
mod starting;
mod status;
mod supervision;
mod tls;
mod transactions;
