//! A node's complete configuration: derived defaults filled in, and combinations checked.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvd_core::command::replicated::acl::Declared;

use super::address::{is_off, join, split};
use super::sources::Merged;
use super::text_file::read_password;
use super::{
    ConfigError, ConfigLimits, DebugCommand, LogFormat, LogLevel, RaftTls, ReadLevel, RedirectMode,
    RedisFiles, Sources, Tuning, Values, engine_option, is_loopback, members, reachable, tls,
    users,
};
use crate::push::Events;

/// All settings of a node and its server.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NodeConfig {
    pub(crate) config: Config,
    pub(crate) tuning: Tuning,
    /// Ignored input, for the caller to log.
    pub warnings: Vec<String>,
    pub(crate) values: Values,
    given: Vec<&'static str>,
    file: Option<PathBuf>,
    /// The users to create if the cluster has none.
    pub(crate) users: Vec<Declared>,
    redis_files: RedisFiles,
}

/// The basic settings of a node, complete and checked.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// The data directory.
    pub directory: PathBuf,
    /// The address to listen on for clients.
    pub addr: String,
    /// The address to listen on for peers.
    pub raft_addr: String,
    /// The address advertised to clients.
    pub announce_addr: String,
    /// The address advertised to peers.
    pub announce_raft_addr: String,
    /// The plugin's name or path.
    pub backend: String,
    /// The engine's options.
    pub backend_options: Vec<(String, String)>,
    /// Size limits, checked before a command enters the log.
    pub limits: ConfigLimits,
    /// The log size that triggers a purge.
    pub log_bytes_max: u64,
    /// The size of the read cache.
    pub read_cache_bytes: usize,
    /// Free disk space below which data may not grow; `None` means a share of the disk.
    pub free_bytes_min: Option<u64>,
    /// The node's name.
    pub name: String,
    /// Whether a new node bootstraps a cluster immediately.
    pub bootstrap: bool,
    /// Raft addresses of the members that a new node asks to add it.
    pub join: Vec<String>,
    /// How long commands wait for a leader.
    pub hold: Duration,
    /// The file with the cluster's secret.
    pub cluster_secret_file: Option<PathBuf>,
    /// Whether a non-loopback Raft address is allowed without a secret.
    pub insecure_raft: bool,
    /// The default read consistency.
    pub read_level: ReadLevel,
    /// The maximum staleness of a local read; `None` means no limit.
    pub staleness_max: Option<Duration>,
    /// How a follower handles writes.
    pub follower_writes: RedirectMode,
    /// The client password.
    pub requirepass: Option<String>,
    /// The maximum number of client connections.
    pub maxclients: usize,
    /// The idle time after which a connection is closed; zero means never.
    pub timeout: Duration,
    /// Whether non-loopback clients are refused while there is no password.
    pub protected_mode: bool,
    /// Whether clients see a Redis Cluster.
    pub cluster_enabled: bool,
    /// The clients that may use DEBUG.
    pub enable_debug_command: DebugCommand,
    /// The keyspace notifications to publish.
    pub events: Events,
    /// The minimum severity of log lines.
    pub log_level: LogLevel,
}

impl NodeConfig {
    /// Reads the configuration file, if any, and parses and checks all settings.
    ///
    /// # Errors
    ///
    /// The file or a value is invalid, or two settings contradict each other.
    pub fn load(sources: Sources) -> Result<Self, ConfigError> {
        let Merged {
            mut values,
            given,
            mut warnings,
            file,
            mut redis,
            as_redis,
        } = sources.merge()?;
        values.inert = redis.check()?;
        redis.complete(&mut values, &given, as_redis);
        warnings.extend(redis.notice());
        let has_directory = given.contains(&"dir")
            || given.contains(&"directory")
            || values.directory != Path::new(super::DIRECTORY);
        if values.name.is_empty() {
            values.name = default_name(&values.directory);
        }
        let start = members::first_start(&values)?;
        if values.announce_raft_addr.is_empty() {
            values.announce_raft_addr = start.listed_addr.unwrap_or(values.raft_addr.clone());
        }
        tls::resolve(&mut values, &given, &mut warnings)?;
        if values.announce_addr.is_empty() {
            values.announce_addr = values.advertised(&values.addr);
        }
        values.resolve_sentinel(&given, &mut warnings)?;
        scale_timeouts(&mut values, &given)?;
        resolve_password(&mut values, &mut warnings)?;
        let users = users::initial(&values, &redis.users)?;
        warnings.extend(users.iter().filter_map(Declared::warning));
        values.check_http()?;
        size_read_cache(&mut values, &given);
        let tuning = Tuning {
            heartbeat: values.heartbeat_interval,
            election_timeout: values.election_timeout,
            feature_level_max: values.max_feature_level,
            clock_step_max: values.max_clock_step,
            bootstrap_peers: start.bootstrap_peers,
            announce_tls_addr: values.announce_tls_addr.clone(),
            announce_sentinel_addr: values.announce_sentinel_addr.clone(),
            auto_compact: values.auto_compact,
            tcp_keepalive: values.tcp_keepalive,
            tcp_backlog: values.tcp_backlog,
            query_buffer_bytes_max: values.client_query_buffer_limit,
            script_time_limit: values.script_time_limit,
            tracked_keys_max: values.tracking_table_max_keys,
            maxmemory: values.maxmemory,
            memory: None,
            archive: values.archive_settings(&mut warnings)?,
            recovery_target: values.recovery_target,
            log_size_is_set: given.contains(&"max-log-bytes"),
        };
        let config = Config::from_values(values.clone(), start.bootstrap, start.join);
        // As in Redis, CONFIG GET reports an absolute path.
        values.directory = std::path::absolute(&values.directory).unwrap_or(values.directory);
        Ok(NodeConfig {
            config,
            tuning,
            warnings,
            values,
            given,
            file,
            users,
            redis_files: redis.files(as_redis, has_directory),
        })
    }

    /// Addresses, storage, identity and client policy.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Timeouts, bootstrap and upgrade policy, and connection limits.
    pub fn tuning(&self) -> &Tuning {
        &self.tuning
    }

    /// The address to listen on for clients without TLS, unless that port is off.
    #[doc(hidden)]
    pub fn plain_addr(&self) -> Option<&str> {
        let Values {
            addr, unixsocket, ..
        } = &self.values;
        let is_off = self.values.is_tls_only() || unixsocket.is_some() && is_off(addr);
        (!is_off).then_some(addr)
    }

    /// The further addresses that `bind` adds to a client address, each with whether it is optional.
    #[doc(hidden)]
    pub fn other_addrs(&self, addr: &str) -> Vec<(String, bool)> {
        self.values.other_addrs(addr)
    }

    /// The unix socket to listen on, and its permissions unless the umask decides.
    #[doc(hidden)]
    pub fn unixsocket(&self) -> Option<(&Path, Option<u32>)> {
        let permissions = Some(self.values.unixsocketperm).filter(|bits| *bits != 0);
        Some((self.values.unixsocket.as_deref()?, permissions))
    }

    /// The file to log to.
    #[doc(hidden)]
    pub fn logfile(&self) -> Option<&Path> {
        self.values.logfile.as_deref()
    }

    /// The file for the process id.
    #[doc(hidden)]
    pub fn pidfile(&self) -> Option<&Path> {
        self.values.pidfile.as_deref()
    }

    /// The configuration file.
    #[doc(hidden)]
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Where a Redis with this configuration keeps its data.
    #[doc(hidden)]
    pub fn redis_files(&self) -> &RedisFiles {
        &self.redis_files
    }

    /// The address to listen on for TLS clients.
    #[doc(hidden)]
    pub fn tls_addr(&self) -> Option<&str> {
        self.values.tls_addr.as_deref()
    }

    /// Whether every peer must have a certificate from a CA that is reserved for members.
    #[doc(hidden)]
    pub fn certificates_prove_membership(&self) -> bool {
        self.values.tls_raft == RaftTls::Require && self.values.tls_raft_ca_cert_file.is_some()
    }

    /// Replaces the backend, for example with the one that the data directory records.
    pub fn set_backend(&mut self, backend: String) {
        self.values.backend.clone_from(&backend);
        self.config.backend = backend;
    }

    /// Replaces the node's name with the one that the data directory records.
    pub fn set_name(&mut self, name: String) {
        self.values.name.clone_from(&name);
        self.config.name = name;
    }

    /// The format of the node's log.
    pub fn log_format(&self) -> LogFormat {
        self.values.log_format
    }

    /// Whether a flag, a variable or the file set the setting with this canonical name.
    pub fn is_set(&self, name: &str) -> bool {
        self.given.contains(&name)
    }
}

impl Values {
    fn other_addrs(&self, addr: &str) -> Vec<(String, bool)> {
        let (host, port) = split(addr);
        let hosts = self
            .other_hosts
            .iter()
            .filter(|_| host == split(&self.addr).0);
        let addr = |host: &String| {
            (
                join(host.trim_start_matches('-'), port),
                host.starts_with('-'),
            )
        };
        hosts.map(addr).collect()
    }

    /// The address to advertise for a client port. Of several hosts, one that other machines can reach
    /// is best.
    pub(super) fn advertised(&self, addr: &str) -> String {
        let mut addrs = vec![(addr.to_owned(), false)];
        addrs.extend(self.other_addrs(addr));
        let remote = addrs
            .iter()
            .find(|(addr, optional)| !optional && !is_loopback(addr));
        reachable(
            remote.map_or(addr, |(addr, _)| addr),
            &self.announce_raft_addr,
        )
    }

    pub(super) fn sizes_only_engine_cache(&self) -> bool {
        let mut options = self.backend_opt.iter().flat_map(|pair| engine_option(pair));
        self.maxmemory.is_none() && options.any(|(name, _)| name.starts_with("cache"))
    }

    /// Copies in the tuning of a node that was configured without the table.
    pub(crate) fn with_tuning(self, tuning: &Tuning) -> Self {
        Values {
            heartbeat_interval: tuning.heartbeat,
            election_timeout: tuning.election_timeout,
            max_feature_level: tuning.feature_level_max,
            max_clock_step: tuning.clock_step_max,
            auto_compact: tuning.auto_compact,
            tcp_keepalive: tuning.tcp_keepalive,
            tcp_backlog: tuning.tcp_backlog,
            client_query_buffer_limit: tuning.query_buffer_bytes_max,
            script_time_limit: tuning.script_time_limit,
            tracking_table_max_keys: tuning.tracked_keys_max,
            maxmemory: tuning.maxmemory,
            recovery_target: tuning.recovery_target,
            ..self
        }
    }
}

impl Config {
    fn from_values(values: Values, bootstrap: bool, join: Vec<String>) -> Self {
        Config {
            directory: values.directory,
            addr: values.addr,
            raft_addr: values.raft_addr,
            announce_addr: values.announce_addr,
            announce_raft_addr: values.announce_raft_addr,
            backend: values.backend,
            backend_options: values
                .backend_opt
                .iter()
                .flat_map(|pair| engine_option(pair))
                .collect(),
            limits: ConfigLimits::for_entry_bytes(values.max_entry_bytes),
            log_bytes_max: values.max_log_bytes,
            read_cache_bytes: values.read_cache_bytes,
            free_bytes_min: values.min_free_bytes,
            name: values.name,
            bootstrap,
            join,
            hold: values.hold,
            cluster_secret_file: values.cluster_secret_file,
            insecure_raft: values.insecure_raft,
            read_level: values.read_level,
            staleness_max: values.max_staleness,
            follower_writes: values.follower_writes,
            requirepass: values.requirepass,
            maxclients: values.maxclients,
            timeout: values.timeout,
            protected_mode: values.protected_mode,
            cluster_enabled: values.cluster_enabled,
            enable_debug_command: values.enable_debug_command,
            events: values.notify_keyspace_events,
            log_level: values.log_level,
        }
    }
}

fn resolve_password(values: &mut Values, warnings: &mut Vec<String>) -> Result<(), ConfigError> {
    let refuse = |text: &str| Err(ConfigError(text.to_owned()));
    match (&values.requirepass, &values.requirepass_file) {
        (Some(_), Some(_)) => {
            refuse("requirepass contradicts requirepass-file; set only one of them")
        }
        (None, Some(path)) => read_password(path).map(|(password, warning)| {
            values.requirepass = Some(password);
            warnings.extend(warning);
        }),
        (None, None) if values.acl_recovery => {
            refuse("acl-recovery needs requirepass or requirepass-file")
        }
        _ => Ok(()),
    }
}

/// The read cache normally takes most of the memory budget. An operator who sizes only the engine's
/// cache has put the budget there.
fn size_read_cache(values: &mut Values, given: &[&str]) {
    const BESIDE_ENGINE_CACHE: usize = 48 << 20;
    if !given.contains(&"read-cache-bytes") && values.sizes_only_engine_cache() {
        values.read_cache_bytes = BESIDE_ENGINE_CACHE;
    }
}

/// If only one Raft timeout is set, derives the other by the ratio of their defaults. The election
/// timeout is never lowered implicitly, because that could destabilize a cluster.
fn scale_timeouts(values: &mut Values, given: &[&str]) -> Result<(), ConfigError> {
    // Raft counts in whole milliseconds.
    let ms = |time: Duration| time.as_millis() as u64;
    let defaults = Tuning::default();
    let (default_heartbeat, default_election) =
        (ms(defaults.heartbeat), ms(defaults.election_timeout));
    let (mut heartbeat, mut election) =
        (ms(values.heartbeat_interval), ms(values.election_timeout));
    if !given.contains(&"election-timeout") {
        election = election.max(heartbeat * default_election / default_heartbeat);
    } else if !given.contains(&"heartbeat-interval") {
        heartbeat = (election * default_heartbeat / default_election).max(1);
    }
    if election <= heartbeat {
        return Err(ConfigError(format!(
            "election-timeout {election}ms must be longer than heartbeat-interval {heartbeat}ms"
        )));
    }
    values.heartbeat_interval = Duration::from_millis(heartbeat);
    values.election_timeout = Duration::from_millis(election);
    Ok(())
}

/// The default name of a node: the last component of its data directory.
pub fn default_name(directory: &Path) -> String {
    let absolute = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    match absolute.file_name().and_then(|name| name.to_str()) {
        Some(name) => name.replace(char::is_whitespace, "_"),
        None => "kvd".to_owned(),
    }
}
