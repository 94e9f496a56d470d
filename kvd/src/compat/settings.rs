//! The released structs of settings. Each is a subset of the settings table, under its own names.

use std::path::PathBuf;
use std::time::Duration;

use crate::config::{
    ArchiveSettings, ConfigLimits, Consistency, DebugCommand, LogLevel, MemoryPlan, NodeConfig,
    ReadLevel, RedirectMode, Released, Values,
};
use crate::push::Events;

pub(super) trait Subset {
    fn of(values: &Values) -> Self;
    /// Replaces its fields in `values`.
    fn over(self, values: Values) -> Values;
}

/// Defines a [`Subset`] from fields of the form `name: type = field of the table`.
macro_rules! subset {
    ($(#[$attribute:meta])* pub struct $name:ident {
        $($(#[$doc:meta])* $visibility:vis $field:ident: $type:ty = $setting:ident,)+
    }) => {
        $(#[$attribute])*
        pub struct $name { $($(#[$doc])* $visibility $field: $type,)+ }

        impl Subset for $name {
            fn of(values: &Values) -> Self {
                let values = values.clone();
                $name { $($field: values.$setting.into(),)+ }
            }

            fn over(self, values: Values) -> Values {
                Values { $($setting: self.$field.into(),)+ ..values }
            }
        }
    };
}

subset! {
    /// The basic settings of a node, complete and checked.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Config {
        /// The data directory.
        pub directory: PathBuf = directory,
        /// The address to listen on for clients.
        pub addr: String = addr,
        /// The address to listen on for peers.
        pub raft_addr: String = raft_addr,
        /// The address advertised to clients.
        pub announce_addr: String = announce_addr,
        /// The address advertised to peers.
        pub announce_raft_addr: String = announce_raft_addr,
        /// The plugin's name or path.
        pub backend: String = backend,
        /// The engine's options.
        pub backend_options: Vec<(String, String)> = backend_options,
        /// Size limits, checked before a command enters the log.
        pub limits: ConfigLimits = limits,
        /// The log size that triggers a purge.
        pub log_bytes_max: u64 = max_log_bytes,
        /// The size of the read cache.
        pub read_cache_bytes: usize = read_cache_bytes,
        /// Free disk space below which data may not grow; `None` means a share of the disk.
        pub free_bytes_min: Option<u64> = min_free_bytes,
        /// The node's name.
        pub name: String = name,
        /// Whether a new node bootstraps a cluster immediately.
        pub bootstrap: bool = bootstrap,
        /// Raft addresses of the members that a new node asks to add it.
        pub join: Vec<String> = join_through,
        /// How long commands wait for a leader.
        pub hold: Duration = hold,
        /// The file with the cluster's secret.
        pub cluster_secret_file: Option<PathBuf> = cluster_secret_file,
        /// Whether a non-loopback Raft address is allowed without a secret.
        pub insecure_raft: bool = insecure_raft,
        /// The default read consistency.
        pub read_level: ReadLevel = read_level,
        /// The maximum staleness of a local read; `None` means no limit.
        pub staleness_max: Option<Duration> = max_staleness,
        /// How a follower handles writes.
        pub follower_writes: RedirectMode = follower_writes,
        /// The client password.
        pub requirepass: Option<String> = requirepass,
        /// The maximum number of client connections.
        pub maxclients: usize = maxclients,
        /// The idle time after which a connection is closed; zero means never.
        pub timeout: Duration = timeout,
        /// Whether non-loopback clients are refused while there is no password.
        pub protected_mode: bool = protected_mode,
        /// Whether clients see a Redis Cluster.
        pub cluster_enabled: bool = cluster_enabled,
        /// The clients that may use DEBUG.
        pub enable_debug_command: DebugCommand = enable_debug_command,
        /// The keyspace notifications to publish.
        pub events: Events = notify_keyspace_events,
        /// The minimum severity of log lines.
        pub log_level: LogLevel = log_level,
    }
}

subset! {
    /// Timeouts, bootstrap and upgrade policy, and connection limits. Start from [`Tuning::default`].
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct Tuning {
        /// The interval between a leader's heartbeats.
        pub heartbeat: Duration = heartbeat_interval,
        /// A follower that has lost its leader starts an election after three to four times this.
        pub election_timeout: Duration = election_timeout,
        /// The cluster's feature level does not rise above this; `None` means the newest.
        pub feature_level_max: Option<u16> = max_feature_level,
        /// The largest forward step of replicated time on a sole voter; `None` means any.
        pub clock_step_max: Option<Duration> = max_clock_step,
        /// Raft addresses of the other initial members, on the node that bootstraps the cluster. It
        /// does so once all of them confirm that they have no cluster.
        pub bootstrap_peers: Vec<String> = bootstrap_peers,
        /// The address advertised to TLS clients, if the node has a TLS port.
        pub(crate) announce_tls_addr: Option<String> = announce_tls_addr,
        /// The address advertised to Sentinel clients, if the node has a Sentinel port.
        pub(crate) announce_sentinel_addr: Option<String> = announce_sentinel_addr,
        /// Whether the engine is compacted when most of its space is dead.
        pub auto_compact: bool = auto_compact,
        /// The idle time before TCP keepalive probes are sent to a client; `None` turns them off.
        pub tcp_keepalive: Option<Duration> = tcp_keepalive,
        /// The length of the client port's accept queue.
        pub tcp_backlog: u32 = tcp_backlog,
        /// The most bytes of unprocessed requests that one client may have buffered.
        pub query_buffer_bytes_max: usize = client_query_buffer_limit,
        /// A script that runs for longer is aborted.
        pub script_time_limit: Duration = script_time_limit,
        /// The most keys that are tracked for client-side caching; 0 means no limit.
        pub tracked_keys_max: usize = tracking_table_max_keys,
        /// The memory budget in bytes; `None` means the default.
        pub maxmemory: Option<usize> = maxmemory,
        /// How the budget is divided; `None` until the engine is known.
        pub(crate) memory: Option<MemoryPlan> = memory,
        /// The limit on the time from a start after a crash to the first reply.
        pub recovery_target: Duration = recovery_target,
        /// The log's size was set, so it binds even if it equals the default.
        pub(crate) log_size_is_set: bool = log_size_is_set,
        pub(crate) archive: Option<ArchiveSettings> = archive_settings,
    }
}

subset! {
    /// A node's settings.
    #[derive(Debug, Clone)]
    pub struct Settings {
        /// The announced client address.
        pub client_addr: String = announce_addr,
        /// The announced Raft address.
        pub raft_addr: String = announce_raft_addr,
        /// The node's name, until a cluster assigns another.
        pub name: String = name,
        /// How long commands wait for a leader.
        pub hold: Duration = hold,
        /// How long an appended write may take to commit before its outcome counts as unknown.
        pub write_timeout: Duration = write_timeout,
        /// Size limits, checked before a command enters the log.
        pub limits: ConfigLimits = limits,
        /// The bytes appended to the log that trigger a purge.
        pub log_bytes_max: u64 = max_log_bytes,
        /// The size of the read cache, in bytes.
        pub read_cache_bytes: usize = read_cache_bytes,
        /// The staleness bound of local reads, if any.
        pub staleness_max: Option<Duration> = max_staleness,
        /// Commands that grow the data are refused below this much free disk space. `None` means a
        /// fraction of the disk's size.
        pub free_bytes_min: Option<u64> = min_free_bytes,
        /// The Raft addresses that a node without a cluster asks to join.
        pub join: Vec<String> = join_through,
    }
}

subset! {
    /// The settings for serving clients.
    #[derive(Debug, Clone)]
    pub struct ServerSettings {
        /// The maximum number of client connections.
        pub clients_max: usize = maxclients,
        /// The password that clients must give, if any.
        pub password: Option<String> = requirepass,
        /// Whether remote clients are refused while there is no password.
        pub protected_mode: bool = protected_mode,
        /// Whether clients see a Redis Cluster or a standalone server.
        pub cluster_enabled: bool = cluster_enabled,
        /// The clients that may use DEBUG.
        pub debug_command: DebugCommand = enable_debug_command,
        /// The client address, `host:port`.
        pub addr: String = addr,
        /// The data directory.
        pub directory: PathBuf = directory,
        /// The keyspace notifications to publish.
        pub events: Events = notify_keyspace_events,
        /// The default read consistency.
        pub read_level: ReadLevel = read_level,
        /// How a follower handles writes.
        pub follower_writes: RedirectMode = follower_writes,
        /// How long CLUSTER SLOTS waits for a leader.
        pub hold: Duration = hold,
        /// A connection that is idle for longer is closed; zero means never.
        pub idle_timeout: Duration = timeout,
        /// The slow log's threshold; `None` disables it.
        pub slower_than: Option<Duration> = slowlog_log_slower_than,
        /// The maximum length of the slow log.
        pub slow_log_max: usize = slowlog_max_len,
        /// The latency monitor's threshold; zero disables it.
        pub spike: Duration = latency_monitor_threshold,
    }
}

impl From<ReadLevel> for Consistency {
    fn from(level: ReadLevel) -> Self {
        match level {
            ReadLevel::Linearizable => Consistency::Linearizable,
            ReadLevel::Local => Consistency::Local,
        }
    }
}

impl From<Consistency> for ReadLevel {
    fn from(level: Consistency) -> Self {
        match level {
            Consistency::Linearizable | Consistency::Lease => ReadLevel::Linearizable,
            Consistency::Local => ReadLevel::Local,
        }
    }
}

impl Default for Tuning {
    fn default() -> Self {
        Self::of(&Values::default())
    }
}

impl Default for ServerSettings {
    fn default() -> Self {
        Self::of(&Values::default())
    }
}

pub(super) fn released<'a>(place: &'a Released, values: &Values) -> &'a (Config, Tuning) {
    place.get_or_init(|| Box::new((Config::of(values), Tuning::of(values))))
}

impl NodeConfig {
    /// Addresses, storage, identity and client policy.
    pub fn config(&self) -> &Config {
        &released(&self.released, &self.values).0
    }

    /// Timeouts, bootstrap and upgrade policy, and connection limits.
    pub fn tuning(&self) -> &Tuning {
        &released(&self.released, &self.values).1
    }
}
