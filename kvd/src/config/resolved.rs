//! A node's complete configuration: derived defaults filled in, and combinations checked.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvd_core::command::replicated::acl::Declared;

use super::address::{is_off, join, split};
use super::sources::Merged;
use super::syntax::Form;
use super::text_file::read_password;
use super::{
    ConfigError, ConfigLimits, ELECTION_TIMEOUT, HEARTBEAT, LogFormat, RaftTls, Released, Setting,
    Sources, Values, engine_option, is_loopback, members, reachable, repeatable, tls, users,
};

/// All settings of a node and its server.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NodeConfig {
    /// Ignored input, for the caller to log.
    pub warnings: Vec<String>,
    #[doc(hidden)]
    pub values: Values,
    given: Vec<&'static str>,
    file: Option<PathBuf>,
    /// The users to create if the cluster has none.
    pub(crate) users: Vec<Declared>,
    pub(crate) released: Released,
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
            from_variables,
            mut warnings,
            file,
            mut redis,
            as_redis,
        } = sources.merge()?;
        values.inert = redis.check(&mut warnings)?;
        redis.complete(&mut values, &given, as_redis);
        let has_directory = given.contains(&"dir")
            || given.contains(&"directory")
            || values.directory != Path::new(super::DIRECTORY);
        let has_policy_variable = from_variables.contains(&"maxmemory-policy");
        let names_policy = given.contains(&"maxmemory-policy") && !has_policy_variable;
        values.redis_layout = redis.layout(as_redis, has_directory);
        // Like a directive without effect, the policy shows that the settings come from a Redis.
        values.redis_layout.in_working_directory |= names_policy && !has_directory;
        if values.redis_files {
            values.redis_layout.check()?;
            redis.note_layout_in_use();
        }
        warnings.extend(redis.notice());
        warnings.extend(values.eviction_warning());
        values.has_ignored_policy_variable = has_policy_variable
            && values.max_cache_bytes.is_none()
            && values.cache_prefixes.is_empty();
        warnings.extend(repeatable::renames_warning(&values));
        if values.name.is_empty() {
            values.name = default_name(&values.directory);
        }
        let listed_addr = members::first_start(&mut values)?;
        if values.announce_raft_addr.is_empty() {
            values.announce_raft_addr = listed_addr.unwrap_or(values.raft_addr.clone());
        }
        tls::resolve(&mut values, &given, &mut warnings)?;
        if values.announce_addr.is_empty() {
            values.announce_addr = values.advertised(&values.addr);
        }
        values.resolve_sentinel(&given, &mut warnings)?;
        scale_timeouts(&mut values, &given)?;
        resolve_password(&mut values, &mut warnings)?;
        let users = users::initial(&values, &redis.users, &mut warnings)?;
        warnings.extend(users.iter().filter_map(Declared::warning));
        values.check_http()?;
        size_read_cache(&mut values, &given);
        values.archive_settings = values.resolve_archive(&mut warnings)?;
        values.log_size_is_set = given.contains(&"max-log-bytes");
        values.entry_size_is_set =
            given.contains(&"max-entry-bytes") || given.contains(&"proto-max-bulk-len");
        values.limits = ConfigLimits::for_entry_bytes(values.max_entry_bytes);
        let options = values.backend_opt.iter();
        values.backend_options = options.flat_map(|pair| engine_option(pair)).collect();
        Ok(NodeConfig {
            released: Released::default(),
            warnings,
            values,
            given,
            file,
            users,
        })
    }

    /// The settings as CONFIG GET reports them: the directory is absolute, as in Redis.
    pub(crate) fn reported(&self) -> Values {
        let mut values = self.values.clone();
        values.directory = std::path::absolute(&values.directory).unwrap_or(values.directory);
        values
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

    /// The unix socket to listen on, and its permissions unless the umask decides.
    #[doc(hidden)]
    pub fn unixsocket(&self) -> Option<(&Path, Option<u32>)> {
        let permissions = Some(self.values.unixsocketperm).filter(|bits| *bits != 0);
        Some((self.values.unixsocket.as_deref()?, permissions))
    }

    /// The configuration file.
    #[doc(hidden)]
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Whether every peer must have a certificate from a CA that is reserved for members.
    #[doc(hidden)]
    pub fn certificates_prove_membership(&self) -> bool {
        self.values.tls_raft == RaftTls::Require && self.values.tls_raft_ca_cert_file.is_some()
    }

    /// Replaces the backend, for example with the one that the data directory records.
    pub fn set_backend(&mut self, backend: String) {
        self.values.backend = backend;
        self.released = Released::default();
    }

    /// Replaces the node's name with the one that the data directory records.
    pub fn set_name(&mut self, name: String) {
        self.values.name = name;
        self.released = Released::default();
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
    /// The further addresses that `bind` adds to a client address, each with whether it is optional.
    pub fn other_addrs(&self, addr: &str) -> Vec<(String, bool)> {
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

    /// The files and folders that the settings name.
    pub fn paths(&self) -> impl Iterator<Item = PathBuf> {
        let settings = Setting::all().iter();
        let settings = settings.filter(|setting| matches!(setting.form, Form::Path(_)));
        let texts = settings.map(|setting| setting.show(self));
        texts.filter(|text| !text.is_empty()).map(PathBuf::from)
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

    /// Whether every backup also replaces Redis's dump.
    pub(crate) fn writes_dump(&self) -> bool {
        self.redis_files && !self.redis_layout.dump.as_os_str().is_empty()
    }

    pub(super) fn sizes_only_engine_cache(&self) -> bool {
        let mut options = self.backend_opt.iter().flat_map(|pair| engine_option(pair));
        self.maxmemory.is_none() && options.any(|(name, _)| name.starts_with("cache"))
    }

    /// The mode that INFO and HELLO report.
    pub(crate) fn mode(&self) -> &'static str {
        match self.cluster_enabled {
            true => "cluster",
            false => "standalone",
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
    let (default_heartbeat, default_election) = (ms(HEARTBEAT), ms(ELECTION_TIMEOUT));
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
