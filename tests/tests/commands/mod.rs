//! Commands, clients and scripts on real nodes.

pub(crate) mod acl;
pub(crate) mod blocking;
pub(crate) mod clients;
mod commit_table;
mod commits;
pub(crate) mod connections;
pub(crate) mod data_types;
pub(crate) mod databases;
pub(crate) mod expiry;
pub(crate) mod golden;
mod heavy_reads;
mod heavy_table;
mod heavy_writes;
pub(crate) mod large_replies;
pub(crate) mod limits;
pub(crate) mod node_commands;
pub(crate) mod notifications;
mod pipelines;
pub(crate) mod push;
pub(crate) mod redis_version;
pub(crate) mod rewrites;
pub(crate) mod script_readers;
pub(crate) mod script_results;
pub(crate) mod scripting;
pub(crate) mod slow_scripts;
pub(crate) mod transactions;
