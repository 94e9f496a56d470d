//! The server's settings, and their link to the settings table that CONFIG works on.

use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

use crate::config::{DebugCommand, ReadLevel, RedirectMode, Values};
use crate::push::{Audience, Events};
use crate::scripting::Scripts;

/// The settings for serving clients.
#[derive(Debug, Clone)]
pub struct ServerSettings {
    /// The maximum number of client connections.
    pub clients_max: usize,
    /// The password that clients must give, if any.
    pub password: Option<String>,
    /// Whether remote clients are refused while there is no password.
    pub protected_mode: bool,
    /// Whether clients see a Redis Cluster or a standalone server.
    pub cluster_enabled: bool,
    /// The clients that may use DEBUG.
    pub debug_command: DebugCommand,
    /// The client address, `host:port`.
    pub addr: String,
    /// The data directory.
    pub directory: PathBuf,
    /// The keyspace notifications to publish.
    pub events: Events,
    /// The default read consistency.
    pub read_level: ReadLevel,
    /// How a follower handles writes.
    pub follower_writes: RedirectMode,
    /// How long CLUSTER SLOTS waits for a leader.
    pub hold: Duration,
    /// A connection that is idle for longer is closed; zero means never.
    pub idle_timeout: Duration,
    /// The slow log's threshold; `None` disables it.
    pub slower_than: Option<Duration>,
    /// The maximum length of the slow log.
    pub slow_log_max: usize,
    /// The latency monitor's threshold; zero disables it.
    pub spike: Duration,
}

impl ServerSettings {
    /// The mode that INFO and HELLO report.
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

/// The current value of every setting. Dereferences to the [`ServerSettings`] among them.
pub(super) struct LiveSettings {
    server: ServerSettings,
    pub(super) values: Values,
}

impl LiveSettings {
    pub(super) fn configure(&self, audience: &Audience, scripts: &Scripts) {
        scripts
            .running
            .set_threshold(self.values.busy_reply_threshold);
        scripts.report_at_most(self.values.redis_version);
        audience.topics.tell_events(self.events);
        audience
            .tracking
            .limit_keys(self.values.tracking_table_max_keys);
    }
}

impl From<Values> for LiveSettings {
    fn from(values: Values) -> Self {
        LiveSettings {
            server: ServerSettings::from_values(&values),
            values,
        }
    }
}

impl Deref for LiveSettings {
    type Target = ServerSettings;

    fn deref(&self) -> &ServerSettings {
        &self.server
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

            pub(super) fn into_values(self) -> Values {
                Values { $($setting: self.$field,)+ ..Values::default() }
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
