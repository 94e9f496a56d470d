//! What a person sets about serving clients, as CONFIG shows and changes it.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::cluster;
use crate::command::REPLY_BYTES_MAX;
use crate::config::{DebugCommand, NodeConfig, Values};
use crate::node::{ReadLevel, RedirectMode};
use crate::push::{Events, INBOX_BYTES_MAX};
use crate::resp::{Reply, number};

/// Longest slow log: each entry may take some kilobytes.
const SLOW_LOG_MAX: i64 = 100_000;

/// What a person sets about serving clients.
#[derive(Debug, Clone)]
pub struct ServerSettings {
    /// Clients at one time.
    pub clients_max: usize,
    /// The password that clients must give, if any.
    pub password: Option<String>,
    /// Whether clients from elsewhere are refused while there is no password.
    pub protected_mode: bool,
    /// Show clients a Redis Cluster; otherwise a single server.
    pub cluster_enabled: bool,
    /// Who may use DEBUG.
    pub debug_command: DebugCommand,
    /// Where clients connect, `host:port`.
    pub addr: String,
    /// Where the node keeps its data.
    pub directory: PathBuf,
    /// What subscribers are told of keys.
    pub events: Events,
    /// How fresh reads are by default.
    pub read_level: ReadLevel,
    /// What becomes of writes on a follower.
    pub follower_writes: RedirectMode,
    /// How long CLUSTER SLOTS waits for a leader.
    pub hold: Duration,
    /// A connection that is idle for longer is closed; zero means never.
    pub idle_timeout: Duration,
    /// Commands that take longer are in the slow log; none when there is none.
    pub slower_than: Option<Duration>,
    /// Entries of the slow log.
    pub slow_log_max: usize,
    /// Commands that take so long are spikes; zero means that none are noted.
    pub spike: Duration,
}

impl ServerSettings {
    /// What clients take the server for.
    pub(super) fn mode(&self) -> &'static str {
        match self.cluster_enabled {
            true => "cluster",
            false => "standalone",
        }
    }
}

impl Default for ServerSettings {
    fn default() -> Self {
        Self::from_values(&Values::default())
    }
}

impl From<&NodeConfig> for ServerSettings {
    fn from(node: &NodeConfig) -> Self {
        let config = node.config.clone();
        ServerSettings {
            clients_max: config.maxclients,
            password: config.requirepass,
            protected_mode: config.protected_mode,
            cluster_enabled: config.cluster_enabled,
            debug_command: config.enable_debug_command,
            addr: config.addr,
            directory: std::path::absolute(&config.directory).unwrap_or(config.directory),
            events: config.events,
            read_level: config.read_level,
            follower_writes: config.follower_writes,
            hold: config.hold,
            idle_timeout: config.timeout,
            ..Self::from_values(&node.values)
        }
    }
}

/// Defines the conversions between [`ServerSettings`] and the settings table's [`Values`].
macro_rules! mirror {
    ($($field:ident: $setting:ident,)+) => {
        impl ServerSettings {
            fn from_values(values: &Values) -> Self {
                let values = values.clone();
                ServerSettings { $($field: values.$setting,)+ }
            }
        }
    };
}

mirror! {
    clients_max: maxclients,
    password: requirepass,
    protected_mode: protected_mode,
    cluster_enabled: cluster_enabled,
    debug_command: enable_debug_command,
    addr: addr,
    directory: directory,
    events: notify_keyspace_events,
    read_level: read_level,
    follower_writes: follower_writes,
    hold: hold,
    idle_timeout: timeout,
    slower_than: slowlog_log_slower_than,
    slow_log_max: slowlog_max_len,
    spike: latency_monitor_threshold,
}

/// What CONFIG GET knows, in the order of names.
pub(super) fn shown(settings: &ServerSettings) -> Vec<(&'static str, String)> {
    let (host, port) = cluster::host_port(&settings.addr);
    vec![
        // A write is on the disks of a majority before its reply.
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("bind", host),
        (
            "client-output-buffer-limit",
            format!("normal {REPLY_BYTES_MAX} 0 0 slave 0 0 0 pubsub {INBOX_BYTES_MAX} 0 0"),
        ),
        ("cluster-enabled", yes(settings.cluster_enabled)),
        ("databases", "1".to_owned()),
        ("dir", settings.directory.display().to_string()),
        (
            "enable-debug-command",
            match settings.debug_command {
                DebugCommand::No => "no",
                DebugCommand::Yes => "yes",
                DebugCommand::Local => "local",
            }
            .to_owned(),
        ),
        (
            "follower-writes",
            match settings.follower_writes {
                RedirectMode::Auto => "auto",
                RedirectMode::Forward => "forward",
                RedirectMode::Redirect => "redirect",
            }
            .to_owned(),
        ),
        (
            "latency-monitor-threshold",
            settings.spike.as_millis().to_string(),
        ),
        ("maxclients", settings.clients_max.to_string()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("notify-keyspace-events", settings.events.to_string()),
        ("port", port.to_string()),
        ("protected-mode", yes(settings.protected_mode)),
        (
            "read-level",
            match settings.read_level {
                ReadLevel::Linearizable => "linearizable",
                ReadLevel::Local => "local",
            }
            .to_owned(),
        ),
        ("requirepass", settings.password.clone().unwrap_or_default()),
        ("save", String::new()),
        (
            "slowlog-log-slower-than",
            settings
                .slower_than
                .map_or("-1".to_owned(), |time| time.as_micros().to_string()),
        ),
        ("slowlog-max-len", settings.slow_log_max.to_string()),
        ("tcp-keepalive", "0".to_owned()),
        ("timeout", settings.idle_timeout.as_secs().to_string()),
    ]
}

fn yes(on: bool) -> String {
    if on { "yes" } else { "no" }.to_owned()
}

/// The setting that is not the server's own: an option of the engine, as `name=value`.
pub(super) const BACKEND_OPTION: &str = "backend-opt";

/// A CONFIG SET that could not be.
pub(super) fn set_failed(name: &str, why: &str) -> Reply {
    Reply::error(format!(
        "ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"
    ))
}

/// A number as Redis spells them, within these bounds, or why it is none.
fn integer(value: &str, bounds: RangeInclusive<i64>) -> Result<i64, String> {
    let number =
        number::parse_int(value.as_bytes()).ok_or("argument couldn't be parsed into an integer")?;
    if !bounds.contains(&number) {
        let (least, most) = bounds.into_inner();
        return Err(format!(
            "argument must be between {least} and {most} inclusive"
        ));
    }
    Ok(number)
}

/// CONFIG SET of one setting.
pub(super) fn set(settings: &mut ServerSettings, name: &str, value: &str) -> Result<(), Reply> {
    let failed = |why: &str| set_failed(name, why);
    let integer = |bounds| integer(value, bounds).map_err(|why| failed(&why));
    match name {
        "maxclients" => {
            settings.clients_max = integer(1..=i64::from(u32::MAX))? as usize;
        }
        "timeout" => {
            let seconds = integer(0..=i64::from(i32::MAX))?;
            settings.idle_timeout = Duration::from_secs(seconds as u64);
        }
        "latency-monitor-threshold" => {
            settings.spike = Duration::from_millis(integer(0..=i64::MAX)? as u64);
        }
        "slowlog-log-slower-than" => {
            let us = integer(-1..=i64::MAX)?;
            settings.slower_than = u64::try_from(us).ok().map(Duration::from_micros);
        }
        "slowlog-max-len" => {
            settings.slow_log_max = integer(0..=SLOW_LOG_MAX)? as usize;
        }
        "notify-keyspace-events" => settings.events = value.parse().map_err(failed)?,
        "requirepass" => settings.password = (!value.is_empty()).then(|| value.to_owned()),
        "protected-mode" => {
            settings.protected_mode = match value {
                _ if value.eq_ignore_ascii_case("yes") => true,
                _ if value.eq_ignore_ascii_case("no") => false,
                _ => return Err(failed("argument must be 'yes' or 'no'")),
            }
        }
        "read-level" => {
            settings.read_level = match value {
                "linearizable" => ReadLevel::Linearizable,
                "local" => ReadLevel::Local,
                _ => return Err(failed("argument must be 'linearizable' or 'local'")),
            }
        }
        "follower-writes" => {
            settings.follower_writes = match value {
                "auto" => RedirectMode::Auto,
                "forward" => RedirectMode::Forward,
                "redirect" => RedirectMode::Redirect,
                _ => return Err(failed("argument must be 'auto', 'forward' or 'redirect'")),
            }
        }
        _ => {
            let settings = shown(settings);
            let mut fixed = settings.iter().filter(|(fixed, _)| *fixed == name);
            if fixed.any(|(_, now)| now != value) {
                return Err(failed("can't set immutable config"));
            }
        }
    }
    Ok(())
}

/// Checks the names of one CONFIG SET; Redis looks at the values after that.
pub(super) fn check_names<'n>(
    settings: &ServerSettings,
    names: impl Iterator<Item = &'n str>,
) -> Result<(), Reply> {
    let known = shown(settings);
    let mut seen = Vec::new();
    for name in names.filter(|name| *name != BACKEND_OPTION) {
        if !known.iter().any(|(known, _)| *known == name) {
            return Err(Reply::error(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
            )));
        }
        if seen.contains(&name) {
            return Err(set_failed(name, "duplicate parameter"));
        }
        seen.push(name);
    }
    Ok(())
}
