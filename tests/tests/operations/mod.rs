//! Settings, monitoring, TLS and the tools that operators run.
//! `../main.rs` has `backups`.

pub(crate) mod archive;
pub(crate) mod backend_info;
pub(crate) mod bucket;
pub(crate) mod bucket_client;
pub(crate) mod containers;
pub(crate) mod documents;
pub(crate) mod drills;
pub(crate) mod export;
pub(crate) mod http;
pub(crate) mod import;
pub(crate) mod import_files;
pub(crate) mod info;
pub(crate) mod installed;
pub(crate) mod loading;
mod logging;
pub(crate) mod member;
pub(crate) mod migrate;
pub(crate) mod offline;
pub(crate) mod redis_conf;
pub(crate) mod remedies;
pub(crate) mod renames;
mod settings;
pub(crate) mod starting;
pub(crate) mod status;
pub(crate) mod supervision;
pub(crate) mod timelines;
pub(crate) mod tls;
pub(crate) mod tool_failover;
pub(crate) mod unix_socket;
pub(crate) mod users;
