//! The settings table. To add a setting, add a row, and read its field of [`Values`] where it is used.

use std::path::PathBuf;
use std::time::Duration;

use kvd_core::command::Renames;
use kvd_core::eviction::Policy;
use kvd_core::level::Redis;

use super::policy::{ENTRY_BYTES, LogFormat};
use super::setting::Attribute::{
    Defaults, Lenient, LenientVariable, Live, Positional, Saturating, Secret, ShorthandFor, Switch,
};
use super::setting::Setting;
use super::syntax::{
    Bool, Choice, Form, Integer, Invalid, List, OffAt, Optional, OptionalPath, Path, Permissions,
    Size, Syntax, Text, Time,
};
use super::units::{MICROSECOND, MILLISECOND, SECOND};
use super::{
    ADDR, ArchiveSettings, BACKEND, ClientAuth, ConfigLimits, Consistency, DIRECTORY, DebugCommand,
    ELECTION_TIMEOUT, HEARTBEAT, InertParameters, LOG_BYTES, LogLevel, MemoryPlan, RAFT_ADDR,
    RaftTls, RedirectMode, RedisLayout, address, archive, engine_option, eviction, members,
};
use crate::push::{Events, OutputLimit};

const I32_MAX: i128 = i32::MAX as i128;
const I64_MAX: i128 = i64::MAX as i128;
const U64_MAX: i128 = u64::MAX as i128;

const PRIORITY: Integer = Integer(0..=I64_MAX);

pub(super) const ENTRY_BYTES_DEFAULT: usize = 64 << 20;

/// Defines [`Values`] and [`rows`] from rows of the form `name: type = default, syntax, attributes;`.
/// A row's doc comment is its help text. The fields under `derived` have no row.
macro_rules! settings {
    (
        derived { $($(#[$doc:meta])* $derived:ident: $derived_type:ty = $initial:expr;)+ }
        $($section:literal {$(
            $(#[doc = $help:literal])+
            $field:ident: $type:ty = $default:expr, $syntax:expr $(, $attribute:expr)*;
        )+})+
    ) => {
        /// The parsed value of every setting, and what [`NodeConfig::load`](super::NodeConfig::load)
        /// derives from them.
        #[derive(Debug, Clone)]
        #[doc(hidden)]
        pub struct Values {
            $($(pub $field: $type,)+)+
            $($(#[$doc])* pub $derived: $derived_type,)+
        }

        impl Default for Values {
            fn default() -> Self {
                Values { $($($field: $default,)+)+ $($derived: $initial,)+ }
            }
        }

        pub(super) fn rows() -> Vec<Setting> {
            let mut rows = vec![$($(Setting {
                name: stringify!($field).replace('_', "-"),
                section: $section,
                help: concat!($($help),+).trim_start(),
                form: Syntax::<$type>::form(&$syntax),
                attributes: &[$($attribute),*],
                get: |values| $syntax.show(&values.$field),
                set: |values, items| $syntax.parse_items(items).map(|value| values.$field = value),
            },)+)+];
            rows.extend(super::repeatable::rows());
            rows.extend(shorthands());
            rows
        }
    };
}

settings! {
    derived {
        /// The hosts that `bind` lists besides that of `addr`. A leading `-` makes one optional.
        other_hosts: Vec<String> = Vec::new();
        inert: InertParameters = InertParameters::default();
        redis_layout: RedisLayout = RedisLayout::default();
        /// The class `pubsub` of `client-output-buffer-limit`.
        subscriber_limit: OutputLimit = OutputLimit::default();
        /// What `rename-command` has changed.
        renames: Renames = Renames::default();
        /// `backend_opt`, with the sizes that the memory plan adds.
        backend_options: Vec<(String, String)> = Vec::new();
        limits: ConfigLimits = ConfigLimits::for_entry_bytes(ENTRY_BYTES_DEFAULT);
        /// How the memory budget is divided; `None` until the engine is known.
        memory: Option<MemoryPlan> = None;
        /// `max_log_bytes` was set, so it binds even if it equals the default.
        log_size_is_set: bool = false;
        /// `max_entry_bytes` was set, so it also binds commands and transactions.
        entry_size_is_set: bool = false;
        /// Releases up to 0.7.0 started with these settings, because they ignored the policy's variable.
        has_ignored_policy_variable: bool = false;
        archive_settings: Option<ArchiveSettings> = None;
        /// A new node bootstraps a cluster immediately.
        bootstrap: bool = false;
        /// A new node bootstraps a cluster once these peers confirm that they have none.
        bootstrap_peers: Vec<String> = Vec::new();
        /// A new node asks these members to add it.
        join_through: Vec<String> = Vec::new();
        /// How long an appended write may take to commit before its outcome counts as unknown.
        write_timeout: Duration = Duration::from_secs(10);
    }
    "Addresses" {
        /// Address to listen on for clients without TLS; off leaves only --tls-addr and
        /// --unixsocket
        addr: String = ADDR.to_owned(), CLIENT_ADDRESS;
        /// Unix socket to listen on for clients
        unixsocket: Option<PathBuf> = None, OptionalPath("PATH");
        /// Permissions of --unixsocket, such as 770; 0 leaves them to the umask
        unixsocketperm: u32 = 0, Permissions;
        /// Address to listen on for other nodes
        raft_addr: String = RAFT_ADDR.to_owned(), ADDRESS;
        /// Client address to advertise in redirects and CLUSTER replies
        announce_addr: String = String::new(), ADDRESS,
            Defaults("--addr, with the advertised Raft host in place of a wildcard");
        /// Raft address to advertise to other nodes
        announce_raft_addr: String = String::new(), ADDRESS,
            Defaults("this node's entry in --initial-members, or --raft-addr");
    }
    "Storage" {
        /// Data directory, created if it does not exist
        directory: PathBuf = DIRECTORY.into(), Path("DIRECTORY"), Positional;
        /// Storage engine: a plugin's name, library or folder
        backend: String = BACKEND.to_owned(), Text("NAME_OR_PATH", non_empty),
            Defaults("the engine that wrote the data directory, or redb");
        /// Engine option; repeatable. `kvd plugin info NAME` lists an engine's options
        backend_opt: Vec<String> = Vec::new(), List("KEY=VALUE", key_value), Live;
        /// Maximum size of a value. If it is set, a command or transaction may be only 1 MiB larger. Use
        /// the same on every member
        max_entry_bytes: usize = ENTRY_BYTES_DEFAULT, ENTRY_SIZE;
        /// Maximum size of the data that one command or script computes or changes; 0 means the
        /// default. A request or transaction may have a quarter of it, from 64 to 512 MiB. Use the same
        /// on every member
        max_command_bytes: Option<usize> = None, OffAt("0", Size(1 << 20..=64 << 30)),
            Defaults("a quarter of the smallest member's memory budget, from 256 MiB to 2 GiB");
        /// Memory budget for cached values, unflushed changes and the engine's cache; 0 means the
        /// default. It limits the data only together with --maxmemory-policy
        maxmemory: Option<usize> = None, OffAt("0", Size(0..=U64_MAX)), Live,
            Defaults("a quarter of the machine's memory, or half of a lower cgroup limit");
        /// Report the memory budget as maxmemory in INFO, instead of 0
        report_maxmemory: bool = false, Bool, Switch, Live;
        /// Longest time from a start after a crash to the first reply. A longer one makes
        /// checkpoints rarer
        recovery_target: Duration = Duration::from_secs(10), Time(SECOND, 1..=86_400), Live;
        /// Raft log size that triggers a checkpoint and a purge. As much again is kept for a member
        /// that lags
        max_log_bytes: u64 = LOG_BYTES, Size(64 << 10..=U64_MAX),
            Defaults("64MiB with an in-memory engine; otherwise it follows the load");
        /// Fixed size of the read cache in front of the engine; 0 disables it
        read_cache_bytes: usize = 160 << 20, Size(0..=U64_MAX),
            Defaults("the rest of --maxmemory, or 48MiB if only the engine's cache is sized");
        /// Free disk space below which commands that may grow the data are refused
        min_free_bytes: Option<u64> = None, Optional(Size(0..=U64_MAX)),
            Defaults("5% of the disk, between 16MiB and 256MiB");
        /// Compact the engine's files when most of their space is dead
        auto_compact: bool = true, Bool, Switch;
    }
    "Eviction" {
        /// Which keys to evict above --max-cache-bytes or --maxmemory. Without one of those, no key is
        /// evicted. Use the same on every member
        maxmemory_policy: Option<Policy> = None, eviction::POLICIES, LenientVariable, Live;
        /// Limit on the keys that may be evicted, for a cache that is larger or smaller than the
        /// memory budget; 0 means the default
        max_cache_bytes: Option<u64> = None, OffAt("0", Size(0..=U64_MAX)), Live,
            Defaults("--maxmemory, if that is set");
        /// Evict only keys that begin with one of these, even if other keys have a TTL; repeatable.
        /// Use the same on every member
        cache_prefixes: Vec<String> = Vec::new(), List("PREFIX", eviction::parse_prefix), Live,
            Defaults("any key");
    }
    "Backups" {
        /// Directory for scheduled backups and BGSAVE, created if it does not exist
        backup_dir: Option<PathBuf> = None, Optional(Path("DIRECTORY")),
            Defaults("backups in the data directory");
        /// Time between this node's backups; 0 disables the schedule
        backup_interval: Option<Duration> = None, OffAt("0", Time(SECOND, 0..=I32_MAX)), Live;
        /// Number of this node's backups to keep; 0 keeps all
        backup_keep: Option<usize> = Some(7), OffAt("0", Integer(0..=I32_MAX)), Live;
    }
    "Redis's files" {
        /// Take over Redis's files in the data directory. The first start imports them, SAVE and every
        /// backup also write the RDB file, and a sole member's stop writes what Redis would load
        redis_files: bool = false, Bool, Switch;
        /// The data to start with, after Redis's files have changed. The refused start prints the
        /// possible values, and each works once
        use_data: Option<String> = None, OffAt("", Text("NAME:CODE", non_empty));
    }
    "Archive" {
        /// Directory or s3://BUCKET/PREFIX for base snapshots and the log. Use the same on every
        /// member
        archive: Option<String> = None, OffAt("", Text("LOCATION", archive::parse_location)),
            Defaults("off");
        /// How far the archive may be behind while it works
        archive_max_lag: Duration = Duration::from_secs(10), Time(SECOND, 1..=I32_MAX);
        /// How far back moments can be restored
        archive_retention: Duration = Duration::from_secs(7 * 86_400), Time(SECOND, 1..=I32_MAX);
        /// Time between base snapshots; a restore replays up to this much of the log
        archive_base_interval: Duration = Duration::from_secs(86_400), Time(SECOND, 1..=I32_MAX);
        /// Maximum log size that a member keeps while the archive is behind; more leaves a gap in the archive
        archive_max_backlog: u64 = 1 << 30, Size(1 << 20..=U64_MAX);
    }
    "Cluster" {
        /// Name of a new node; an existing data directory keeps its name
        name: String = String::new(), Text("NAME", members::parse_name),
            Defaults("the last component of the data directory");
        /// In an empty data directory, wait for JOIN instead of bootstrapping a cluster
        no_bootstrap: bool = false, Bool, Switch;
        /// Raft address of a member through which a new node joins the cluster; repeatable
        join: Vec<String> = Vec::new(), List("HOST:PORT", address::parse);
        /// Names and Raft addresses of all members of a new cluster, the same on each. The node
        /// whose name sorts first bootstraps once all others confirm that they have no cluster
        initial_members: Vec<String> = Vec::new(), List("NAME=HOST:PORT", members::parse_member);
        /// In an empty data directory, bootstrap without asking the other --initial-members. Use
        /// it once and on one node: it creates a second cluster if one exists
        force_bootstrap: bool = false, Bool, Switch;
        /// Interval between the leader's heartbeats. Scales with --election-timeout if only that
        /// is set
        heartbeat_interval: Duration = HEARTBEAT, Time(MILLISECOND, 1..=60_000);
        /// A follower that has lost its leader starts an election after three to four times this.
        /// Must exceed --heartbeat-interval, and scales up with it if only that is set
        election_timeout: Duration = ELECTION_TIMEOUT, Time(MILLISECOND, 2..=3_600_000);
        /// With 0, this voter hands leadership to a healthy voter whose priority is not 0. All other
        /// values are alike
        replica_priority: u64 = 100, PRIORITY, Lenient, Live;
        /// How long commands wait for a leader before they fail
        hold: Duration = Duration::from_secs(5), Time(MILLISECOND, 0..=I64_MAX);
        /// Keep the cluster's feature level from rising above this, so that an upgrade can be
        /// rolled back
        max_feature_level: Option<u16> = None, Optional(Integer(1..=65_535)), Defaults("no limit");
        /// Largest forward step of the system clock that a sole voter applies to key expiry
        max_clock_step: Option<Duration> = None, Optional(Time(SECOND, 0..=I32_MAX)),
            Defaults("no limit");
        /// File with the shared secret that authenticates the nodes, at least 16 bytes
        cluster_secret_file: Option<PathBuf> = None, Optional(Path("FILE"));
        /// File with a second secret that is accepted during a rotation; it may be absent or empty.
        /// SIGHUP reloads both files
        old_cluster_secret_file: Option<PathBuf> = None, Optional(Path("FILE"));
        /// Allow a non-loopback Raft address without a secret. Anyone who can reach that port can
        /// read and change all data
        insecure_raft: bool = false, Bool, Switch;
    }
    "Clients" {
        /// Default read consistency. A linearizable read sees every acknowledged write. With lease,
        /// the leader spares it a round trip by relying on the rates of the members' clocks. A local
        /// read may be stale but needs no leader
        read_level: Consistency = Consistency::Linearizable, READ_LEVELS, Live;
        /// Refuse local reads when the node's data may be older than this; 0 means no limit
        max_staleness: Option<Duration> = None, OffAt("0", Time(MILLISECOND, 0..=I64_MAX));
        /// Whether a follower forwards writes to the leader or redirects with MOVED; auto
        /// redirects only cluster-aware clients
        follower_writes: RedirectMode = RedirectMode::Auto, REDIRECT_MODES, Live;
        /// Close client connections when this node has lost contact with the cluster or its disk
        /// hangs, shortly before --hold ends, so that clients look for another node. Local reads and
        /// diagnosis continue
        disconnect_when_cut_off: bool = true, Bool, Live;
        /// Password of the default user on this node, until ACL SETUSER changes that user
        requirepass: Option<String> = None, OffAt("", Text("PASSWORD", non_empty)), Live, Secret;
        /// File with the value of --requirepass, read at startup
        requirepass_file: Option<PathBuf> = None, Optional(Path("FILE"));
        /// Redis ACL file with the users to create if the cluster has none
        aclfile: Option<PathBuf> = None, OptionalPath("FILE");
        /// Give full access to loopback clients that send --requirepass, whatever the ACLs say
        acl_recovery: bool = false, Bool, Switch;
        /// Initial channel permissions of the users that are created through this node
        acl_pubsub_default: bool = false, ALL_CHANNELS, Live;
        /// Maximum number of ACL LOG entries
        acllog_max_len: usize = 128, Integer(0..=100_000), Live, Saturating;
        /// Refuse non-loopback clients while the default user needs no password
        protected_mode: bool = true, Bool, Live;
        /// Maximum number of client connections, lowered to fit the open file limit
        maxclients: usize = 10_000, Integer(1..=i128::from(u32::MAX)), Live, Saturating;
        /// Close client connections that are idle for this long; 0 means never
        timeout: Duration = Duration::ZERO, Time(SECOND, 0..=I32_MAX), Live, Saturating;
        /// Idle time before TCP keepalive probes are sent to a client; 0 disables them
        tcp_keepalive: Option<Duration> = Some(Duration::from_secs(300)),
            OffAt("0", Time(SECOND, 0..=I32_MAX)), Live;
        /// Length of the client port's accept queue
        tcp_backlog: u32 = 511, Integer(0..=I32_MAX);
        /// Maximum size of one client's buffered, unprocessed requests
        client_query_buffer_limit: usize = 1 << 30, Size(1 << 20..=I64_MAX), Live;
        /// Maximum number of keys tracked for client-side caching; 0 leaves only the memory limit
        tracking_table_max_keys: usize = 1_000_000, Integer(0..=I64_MAX), Live;
        /// Appear to clients as a Redis Cluster, which shards require. Use no for an application
        /// that was written for a standalone Redis
        cluster_enabled: bool = true, Bool;
        /// Highest redis_version to report; 7.0 is for programs that depend on that number.
        /// It also changes a few replies of ACL LOG, CLIENT LIST and XREADGROUP
        redis_version: Redis = Redis::NEWEST, REDIS_VERSIONS, Live;
        /// Allow the DEBUG command; local allows it on loopback connections only
        enable_debug_command: DebugCommand = DebugCommand::Local, DEBUG_ACCESS;
        /// Keyspace notifications to publish, as Redis's class letters, for example KEA
        notify_keyspace_events: Events = Events::default(), Text("LETTERS", events), Live;
    }
    "Sentinel" {
        /// Master name that Sentinel clients ask for. Use the same on every member
        sentinel_name: String = "mymaster".to_owned(), Text("NAME", members::parse_name);
        /// Address to listen on for Sentinel commands only. It gives no access to data
        sentinel_addr: Option<String> = None, OffAt("", ADDRESS), Defaults("off");
        /// Sentinel address that the other members advertise for this one
        announce_sentinel_addr: Option<String> = None, OffAt("", ADDRESS),
            Defaults("the host of --announce-addr with the port of --sentinel-addr");
        /// Password of --sentinel-addr, where users and --requirepass do not apply
        sentinel_password: Option<String> = None, OffAt("", Text("PASSWORD", non_empty)), Live,
            Secret;
        /// File with the value of --sentinel-password, read at startup
        sentinel_password_file: Option<PathBuf> = None, Optional(Path("FILE"));
        /// Serve --sentinel-addr with the TLS settings of --tls-addr, and name TLS addresses there
        sentinel_tls: bool = false, Bool, Switch, Defaults("yes if the node has only a TLS port");
    }
    "TLS" {
        /// Address to listen on for TLS clients
        tls_addr: Option<String> = None, OffAt("", CLIENT_ADDRESS);
        /// Client address to advertise on TLS connections
        announce_tls_addr: Option<String> = None, OffAt("", ADDRESS),
            Defaults("--tls-addr, with the host of --announce-addr if that is set");
        /// PEM file with the node's certificate and any intermediate CAs
        tls_cert_file: Option<PathBuf> = None, Optional(Path("FILE")), Live;
        /// PEM file with the certificate's private key
        tls_key_file: Option<PathBuf> = None, Optional(Path("FILE")), Live,
            Defaults("--tls-cert-file");
        /// PEM file with the CAs that verify clients and members
        tls_ca_cert_file: Option<PathBuf> = None, Optional(Path("FILE")), Live;
        /// Whether TLS clients must present a certificate; optional verifies it if they do
        tls_auth_clients: ClientAuth = ClientAuth::No, CLIENT_AUTH, Live;
        /// Refuse a client certificate whose key usage, or that of its CA, excludes clients.
        /// Otherwise it is accepted with a warning
        tls_strict_key_usage: bool = false, Bool, Switch, Live;
        /// Close a client that has not finished its TLS handshake after this long
        tls_handshake_timeout: Duration = Duration::from_secs(10),
            Time(MILLISECOND, 1..=3_600_000), Live;
        /// Mutual TLS between members. With prefer, a member without TLS can still take part
        tls_raft: RaftTls = RaftTls::Off, RAFT_TLS;
        /// Certificate to present to other members
        tls_raft_cert_file: Option<PathBuf> = None, Optional(Path("FILE")), Live,
            Defaults("--tls-cert-file");
        /// Private key of --tls-raft-cert-file
        tls_raft_key_file: Option<PathBuf> = None, Optional(Path("FILE")), Live;
        /// CAs that sign only members' certificates. With --tls-raft require, they make the cluster
        /// secret optional
        tls_raft_ca_cert_file: Option<PathBuf> = None, Optional(Path("FILE")), Live,
            Defaults("--tls-ca-cert-file");
    }
    "Scripts" {
        /// Abort a Lua script that runs for longer, and discard its writes. All writes wait for a
        /// running script
        script_time_limit: Duration = Duration::from_secs(120), Time(MILLISECOND, 1..=86_400_000);
        /// The leader replies BUSY to writes while a script has run for longer; 0 lets them wait
        busy_reply_threshold: Duration = Duration::from_secs(5), Time(MILLISECOND, 0..=I64_MAX),
            Live;
        /// Answer KNN queries on HNSW fields from one-bit codes. That is far faster, but may miss a few
        /// of the nearest vectors
        approximate_hnsw: bool = false, Bool, Switch, Live;
    }
    "Monitoring" {
        /// Address to serve the status page, /metrics, /livez, /readyz, /stopz and /v1/status on.
        /// Unless it is a loopback address, all but the probes and /v1/stop-grant need a password
        http_addr: Option<String> = None, OffAt("", ADDRESS), Defaults("off");
        /// Serve --http-addr over HTTPS, with the certificate of --tls-cert-file
        http_tls: bool = false, Bool, Switch;
        /// Serve a non-loopback --http-addr without authentication. It reveals names, addresses
        /// and statistics, but no keys or values
        insecure_http: bool = false, Bool, Switch;
        /// Refuse /v1/stop-grant to other hosts, which could otherwise delay the stops of members
        local_stop_grant: bool = false, Bool, Switch;
        /// /livez fails once a hung call to the data disk has blocked the node for this long; 0
        /// means never
        disk_hang_timeout: Option<Duration> = Some(Duration::from_secs(60)), OffAt("0", Time(SECOND, 0..=I32_MAX));
    }
    "Diagnostics" {
        /// Minimum severity of the logged lines
        log_level: LogLevel = LogLevel::Info, LOG_LEVELS, Live;
        /// Format of the log; json is one object per line
        log_format: LogFormat = LogFormat::Text, LOG_FORMATS;
        /// File to append the log to, instead of standard error. It may be rotated at any time
        logfile: Option<PathBuf> = None, OptionalPath("FILE");
        /// File that holds the process id while the node runs
        pidfile: Option<PathBuf> = None, OptionalPath("FILE");
        /// Record commands slower than this in SLOWLOG; -1 disables it
        slowlog_log_slower_than: Option<Duration> = Some(Duration::from_millis(10)),
            OffAt("-1", Time(MICROSECOND, -1..=I64_MAX)), Live;
        /// Maximum number of SLOWLOG entries
        slowlog_max_len: usize = 128, Integer(0..=100_000), Live, Saturating;
        /// Record commands at least this slow for LATENCY; 0 disables it
        latency_monitor_threshold: Duration = Duration::ZERO, Time(MILLISECOND, 0..=I64_MAX), Live;
    }
}

/// Redis's names for parts of other settings. They have no field of their own.
fn shorthands() -> [Setting; 8] {
    const SECTION: &str = "Redis shorthands";
    [
        Setting {
            name: "port".to_owned(),
            section: SECTION,
            help: "Port of --addr; 0 leaves only the TLS port and the unix socket",
            form: Form::Integer,
            attributes: &[ShorthandFor("addr")],
            get: |values| address::split(&values.addr).1.to_owned(),
            set: |values, items| {
                let port: u16 = Integer(0..=65_535).parse_items(items)?;
                values.addr = address::join(address::split(&values.addr).0, port);
                Ok(())
            },
        },
        Setting {
            name: "tls-port".to_owned(),
            section: SECTION,
            help: "Port of --tls-addr, by default on the host of --addr; 0 means no TLS port",
            form: Form::Integer,
            attributes: &[ShorthandFor("tls-addr")],
            get: |values| {
                address::split(values.tls_addr.as_deref().unwrap_or(""))
                    .1
                    .to_owned()
            },
            set: |values, items| {
                let port: u16 = Integer(0..=65_535).parse_items(items)?;
                let host = address::split(values.tls_addr.as_deref().unwrap_or("")).0;
                values.tls_addr = Some(address::join(host, port));
                Ok(())
            },
        },
        Setting {
            name: "tls-cluster".to_owned(),
            section: SECTION,
            help: "Whether --tls-raft is set to require",
            form: Form::Bool,
            attributes: &[ShorthandFor("tls-raft")],
            get: |values| Bool.show(&(values.tls_raft == RaftTls::Require)),
            set: |values, items| {
                values.tls_raft = match Bool.parse_items(items)? {
                    true => RaftTls::Require,
                    false => RaftTls::Off,
                };
                Ok(())
            },
        },
        Setting {
            name: "bind".to_owned(),
            section: SECTION,
            help: "Hosts of --addr, separated by spaces; one with a leading - may be unavailable",
            form: Form::Text("HOST"),
            attributes: &[ShorthandFor("addr")],
            get: |values| {
                let first = address::split(&values.addr).0.to_owned();
                [&[first], &values.other_hosts[..]].concat().join(" ")
            },
            set: |values, items| {
                let hosts = Text("HOST", address::parse_hosts).parse_items(items)?;
                let mut hosts = hosts.split(' ');
                let first = hosts.next().unwrap_or_default();
                values.addr = address::join(first, address::split(&values.addr).1);
                values.other_hosts = hosts.map(str::to_owned).collect();
                Ok(())
            },
        },
        Setting {
            name: "lua-time-limit".to_owned(),
            section: SECTION,
            help: "Older name of --busy-reply-threshold, in milliseconds",
            form: Form::Integer,
            attributes: &[ShorthandFor("busy-reply-threshold"), Live],
            get: |values| values.busy_reply_threshold.as_millis().to_string(),
            set: |values, items| {
                values.busy_reply_threshold =
                    Duration::from_millis(Integer(0..=I64_MAX).parse_items(items)?);
                Ok(())
            },
        },
        Setting {
            name: "slave-priority".to_owned(),
            section: SECTION,
            help: "Older name of --replica-priority",
            form: Form::Integer,
            attributes: &[ShorthandFor("replica-priority"), Lenient, Live],
            get: |values| values.replica_priority.to_string(),
            set: |values, items| {
                values.replica_priority = PRIORITY.parse_items(items)?;
                Ok(())
            },
        },
        Setting {
            name: "proto-max-bulk-len".to_owned(),
            section: SECTION,
            help: "Redis's name of --max-entry-bytes",
            form: Form::Size,
            attributes: &[ShorthandFor("max-entry-bytes"), Saturating],
            get: |values| values.max_entry_bytes.to_string(),
            set: |values, items| {
                values.max_entry_bytes = ENTRY_SIZE.parse_items(items)?;
                Ok(())
            },
        },
        Setting {
            name: "dir".to_owned(),
            section: SECTION,
            help: "Data directory",
            form: Form::Path("DIRECTORY"),
            attributes: &[ShorthandFor("directory")],
            get: |values| values.directory.display().to_string(),
            set: |values, items| {
                values.directory = Path("DIRECTORY").parse_items(items)?;
                Ok(())
            },
        },
    ]
}

const ENTRY_SIZE: Size = Size(*ENTRY_BYTES.start() as i128..=*ENTRY_BYTES.end() as i128);

const ADDRESS: Text<String> = Text("HOST:PORT", address::parse);

const CLIENT_ADDRESS: Text<String> = Text("HOST:PORT", address::parse_or_off);

const CLIENT_AUTH: Choice<ClientAuth> = Choice(&[
    (ClientAuth::No, &["no"]),
    (ClientAuth::Optional, &["optional"]),
    (ClientAuth::Required, &["yes", "require", "required"]),
]);

const RAFT_TLS: Choice<RaftTls> = Choice(&[
    (RaftTls::Off, &["off", "no"]),
    (RaftTls::Prefer, &["prefer"]),
    (RaftTls::Require, &["require", "required", "yes"]),
]);

const REDIS_VERSIONS: Choice<Redis> = Choice(&[
    (Redis::V7_0, &["7.0", Redis::V7_0.version()]),
    (Redis::V7_4, &["7.4", Redis::V7_4.version()]),
]);

const READ_LEVELS: Choice<Consistency> = Choice(&[
    (Consistency::Linearizable, &["linearizable"]),
    (Consistency::Lease, &["lease"]),
    (Consistency::Local, &["local"]),
]);

const REDIRECT_MODES: Choice<RedirectMode> = Choice(&[
    (RedirectMode::Auto, &["auto"]),
    (RedirectMode::Forward, &["forward"]),
    (RedirectMode::Redirect, &["redirect"]),
]);

const ALL_CHANNELS: Choice<bool> = Choice(&[(false, &["resetchannels"]), (true, &["allchannels"])]);

const DEBUG_ACCESS: Choice<DebugCommand> = Choice(&[
    (DebugCommand::No, &["no"]),
    (DebugCommand::Yes, &["yes"]),
    (DebugCommand::Local, &["local"]),
]);

const LOG_LEVELS: Choice<LogLevel> = Choice(&[
    (LogLevel::Error, &["error", "nothing"]),
    (LogLevel::Warn, &["warn", "warning"]),
    (LogLevel::Info, &["info", "notice", "verbose"]),
    (LogLevel::Debug, &["debug"]),
    (LogLevel::Trace, &["trace"]),
]);

const LOG_FORMATS: Choice<LogFormat> = Choice(&[
    (LogFormat::Text, &["text", "legacy", "logfmt"]),
    (LogFormat::Json, &["json"]),
]);

fn non_empty(text: &str) -> Result<String, Invalid> {
    (!text.is_empty())
        .then(|| text.to_owned())
        .ok_or(Invalid::Form)
}

fn key_value(text: &str) -> Result<String, Invalid> {
    let (key, value) = engine_option(text).map_err(|_| Invalid::Form)?;
    Ok(format!("{key}={value}"))
}

fn events(text: &str) -> Result<Events, Invalid> {
    text.parse()
        .map_err(|reason: &str| Invalid::Other(reason.to_owned()))
}
