//! What each directive of Redis 2.8 to 8.8 and Valkey 9.1 means to kvd, unless it is a setting.

use crate::config::setting::Attribute;
use crate::config::{InertParameters, Setting};

/// How a directive is treated.
#[derive(Clone, Copy)]
pub(super) enum Treatment {
    /// It is this setting, perhaps under another name.
    Setting(&'static Setting),
    /// kvd's design makes it moot, whatever its value.
    Moot,
    /// It is moot if the function accepts its lower-case value. Otherwise it is refused, and the
    /// text gives the reason and the remedy.
    MootIf(fn(&str) -> bool, &'static str),
    /// `user`.
    User,
    /// `include`, which the reader follows.
    Include,
}

/// Other names of settings.
const ALIASES: &[(&str, &str)] = &[
    (
        "commandlog-execution-slower-than",
        "slowlog-log-slower-than",
    ),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
    // As shorthands these would contradict the newer name, where Redis takes the later line.
    ("lua-time-limit", "busy-reply-threshold"),
    ("slave-priority", "replica-priority"),
];

/// Every write is in the Raft log before its reply, and the engine has its own files.
const PERSISTENCE: &str = "aof-disable-auto-gc aof-load-corrupt-tail-max-size aof-load-truncated \
    aof-rewrite-incremental-fsync aof-timestamp-enabled aof-use-rdb-preamble appenddirname \
    appendfilename auto-aof-rewrite-min-size auto-aof-rewrite-percentage dbfilename key-load-delay \
    loading-process-events-interval-bytes no-appendfsync-on-rewrite rdb-del-sync-files \
    rdb-key-save-delay rdb-save-incremental-fsync rdb-version-check rdbchecksum rdbcompression \
    sanitize-dump-payload shutdown-on-sigint shutdown-on-sigterm shutdown-timeout \
    stop-writes-on-bgsave-error";

/// Raft replaces Redis's replication and its cluster bus.
const REPLICATION: &str = "availability-zone bind-source-addr cluster-allow-pubsubshard-when-down \
    cluster-allow-reads-when-down cluster-allow-replica-migration cluster-announce-bus-port \
    cluster-announce-hostname cluster-announce-human-nodename cluster-blacklist-ttl \
    cluster-compatibility-sample-ratio cluster-config-file cluster-config-save-behavior \
    cluster-link-sendbuf-limit cluster-manual-failover-timeout cluster-message-gossip-perc \
    cluster-migration-barrier cluster-node-timeout cluster-ping-interval cluster-port \
    cluster-replica-no-failover cluster-replica-validity-factor cluster-require-full-coverage \
    cluster-slave-no-failover cluster-slave-validity-factor \
    cluster-slot-migration-handoff-max-lag-bytes cluster-slot-migration-log-max-len \
    cluster-slot-migration-max-archived-tasks cluster-slot-migration-sync-buffer-drain-timeout \
    cluster-slot-migration-write-pause-timeout cluster-slot-stats-enabled \
    dual-channel-replication-enabled lua-replicate-commands masterauth masteruser \
    min-replicas-max-lag min-slaves-max-lag primaryauth primaryuser propagation-error-behavior \
    repl-backlog-size repl-backlog-ttl repl-disable-tcp-nodelay repl-diskless-load \
    repl-diskless-sync repl-diskless-sync-delay repl-diskless-sync-max-replicas repl-mptcp \
    repl-ping-replica-period repl-ping-slave-period repl-rdb-channel repl-timeout \
    replica-announce-ip replica-announce-port replica-announced replica-full-sync-buffer-limit \
    replica-ignore-disk-write-errors replica-ignore-maxmemory replica-lazy-flush \
    replica-read-only replica-serve-stale-data slave-announce-ip slave-announce-port \
    slave-ignore-maxmemory slave-lazy-flush slave-read-only slave-serve-stale-data \
    slot-migration-max-failover-repl-bytes";

/// The layout of Redis's memory, its eviction, and features that kvd refuses to clients.
const MEMORY: &str = "active-defrag-cycle-max active-defrag-cycle-min active-defrag-cycle-us \
    active-defrag-ignore-bytes active-defrag-max-scan-fields active-defrag-threshold-lower \
    active-defrag-threshold-upper active-expire-effort activedefrag activerehashing \
    array-slice-size array-sparse-kmax array-sparse-kmin dict-resizing \
    disable-thp enable-keymeta-runtime-registration enable-module-command enable-protected-configs \
    hash-max-zipmap-entries hash-max-zipmap-value hash-seed jemalloc-bg-thread \
    key-memory-histograms lazyexpire-nested-arbitrary-keys lfu-decay-time lfu-log-factor \
    list-max-ziplist-entries list-max-ziplist-value lua-enable-deprecated-api \
    lua-enable-insecure-api maxmemory-clients maxmemory-eviction-tenacity maxmemory-samples \
    stream-idmp-duration stream-idmp-maxsize vset-force-single-threaded-execution";

/// Redis's threads, event loop, process and diagnostics.
const PROCESS: &str = "always-show-logo aof-rewrite-cpulist bgsave-cpulist bio-cpulist \
    commandlog-large-reply-max-len commandlog-large-request-max-len commandlog-reply-larger-than \
    commandlog-request-larger-than crash-log-enabled crash-memcheck-enabled debug-context \
    dynamic-hz enable-debug-assert events-per-io-thread extended-redis-compatibility \
    hide-user-data-from-log ignore-warnings io-threads io-threads-always-active \
    io-threads-do-reads latency-tracking latency-tracking-info-percentiles locale-collate \
    log-timestamp-format lookahead max-new-connections-per-cycle max-new-tls-connections-per-cycle \
    min-io-threads-avoid-copy-reply min-string-size-avoid-copy-reply \
    min-string-size-avoid-copy-reply-threaded mptcp oom-score-adj oom-score-adj-values \
    prefetch-batch-max-size proc-title-template rdma-bind rdma-completion-vector rdma-rx-size \
    reply-copy-avoidance req-res-logfile server-cpulist set-proc-title slowlog-entry-max-argc \
    slowlog-entry-max-string-len socket-mark-id supervised syslog-facility syslog-ident \
    use-exit-on-panic watchdog-period";

/// rustls has only forward-secret AEAD suites, and kvd reloads changed certificates by itself.
const TLS: &str = "tls-auto-reload-interval tls-ciphers tls-ciphersuites tls-client-cert-file \
    tls-client-key-file tls-client-key-file-pass tls-dh-params-file tls-prefer-server-ciphers \
    tls-session-cache-size tls-session-cache-timeout tls-session-caching";

const MOOT: [&str; 5] = [PERSISTENCE, REPLICATION, MEMORY, PROCESS, TLS];

/// Names, the values that are moot, and what to say about the others.
type Condition = (&'static str, fn(&str) -> bool, &'static str);

const CONDITIONS: &[Condition] = &[
    (
        "appendonly daemonize syslog-enabled tls-replication",
        |value| crate::config::parse_bool(value).is_some(),
        "must be yes or no",
    ),
    (
        "appendfsync",
        |value| matches!(value, "always" | "everysec" | "no"),
        "must be always, everysec or no",
    ),
    (
        "save",
        |value| {
            let words = value.split_whitespace().map(str::parse::<u64>);
            let numbers: Result<Vec<_>, _> = words.collect();
            value == "\"\"" || numbers.is_ok_and(|numbers| numbers.len() % 2 == 0)
        },
        "must be \"\", or pairs of seconds and changes",
    ),
    (
        "replicaof slaveof",
        |value| value == "no one",
        "is refused: kvd replicates by Raft, and cannot be a Redis replica; remove it. To add the node to a \
         kvd cluster, use `join`. To follow a Redis server, use `kvd import redis://HOST`",
    ),
    (
        "min-replicas-to-write min-slaves-to-write",
        |value| value == "0",
        "is refused: kvd acknowledges a write when a majority has it, even a majority of one; \
         remove it, and run three members with `initial-members`",
    ),
    (
        "loadmodule",
        |_| false,
        "is refused: kvd loads no Redis modules; remove it if no client uses the module's commands",
    ),
    (
        "sentinel",
        |_| false,
        "is refused: kvd needs no separate Sentinel; start it from the server's file, and set \
         `sentinel-name` and `sentinel-addr`",
    ),
    (
        "databases cluster-databases",
        |value| {
            value
                .parse()
                .is_ok_and(|count: u8| (1..=16).contains(&count))
        },
        "is refused: kvd has 16 databases; set it to 16 if no client selects one above 15",
    ),
    (
        "cluster-announce-ip cluster-announce-port cluster-announce-tls-port \
         cluster-announce-client-ipv4 cluster-announce-client-ipv6 cluster-announce-client-port \
         cluster-announce-client-tls-port cluster-preferred-endpoint-type",
        |value| matches!(value, "" | "0" | "ip"),
        "is refused: kvd advertises whole addresses; replace it with `announce-addr HOST:PORT` or \
         `announce-tls-addr HOST:PORT`",
    ),
    (
        "tls-protocols",
        |value| value.is_empty() || value.contains("tlsv1.2"),
        "is refused: kvd always offers TLSv1.2 and TLSv1.3; remove it if that is acceptable",
    ),
    (
        "tls-ca-cert-dir",
        str::is_empty,
        "is refused: kvd reads CAs from one file; concatenate them, and set `tls-ca-cert-file`",
    ),
    (
        "tls-key-file-pass",
        str::is_empty,
        "is refused: kvd reads no encrypted keys; decrypt the key with `openssl pkey`, and remove it",
    ),
    (
        "tls-auth-clients-user",
        |value| value == "off",
        "is refused: a certificate selects no user in kvd; remove it, and have clients send AUTH",
    ),
    (
        "unixsocketgroup",
        str::is_empty,
        "is refused: kvd does not change the socket's group; remove it, and put the socket in a \
         directory that has this group and the setgid bit",
    ),
    (
        "import-mode",
        |value| value == "no",
        "is refused: kvd would go on expiring keys; remove it, and load data with `kvd import`",
    ),
    (
        "client-default-resp",
        |value| value == "2",
        "is refused: connections start with RESP2; remove it, and have clients send HELLO 3",
    ),
    (
        "gopher-enabled rdma-port",
        |value| matches!(value, "no" | "0"),
        "is refused: kvd serves only RESP, over TCP, TLS and unix sockets; remove it",
    ),
];

/// Looks up a lower-case name. As in Redis's older names, `_` may stand for `-`.
pub(super) fn treatment(name: &str) -> Option<Treatment> {
    let name = &*name.replace('_', "-");
    let is_among = |names: &str| names.split(' ').any(|known| known == name);
    let alias = ALIASES.iter().find(|(alias, _)| *alias == name);
    if let Some(setting) = Setting::find(alias.map_or(name, |(_, setting)| setting)) {
        return Some(Treatment::Setting(setting));
    }
    if let Some((_, accepts, text)) = CONDITIONS.iter().find(|(names, ..)| is_among(names)) {
        return Some(Treatment::MootIf(*accepts, text));
    }
    match name {
        "user" => Some(Treatment::User),
        "include" => Some(Treatment::Include),
        _ => (MOOT.into_iter().any(is_among) || InertParameters::names().any(is_among))
            .then_some(Treatment::Moot),
    }
}

/// Whether Redis has this directive, in any letter case, and kvd no setting of that name.
pub(in crate::config) fn is_directive(name: &str) -> bool {
    Setting::find(name).is_none() && treatment(&name.to_ascii_lowercase()).is_some()
}

/// Whether the values of a node's flag, whose name is in lower case, may hold a secret.
pub fn is_secret_flag(name: &str) -> bool {
    let directives = "hash-seed masterauth primaryauth tls-client-key-file-pass tls-key-file-pass \
        user";
    directives.split(' ').any(|known| known == name)
        || Setting::find(name).is_some_and(|setting| setting.is(&Attribute::Secret))
}

/// Whether a directive may have several arguments.
pub(super) fn takes_several(name: &str) -> bool {
    let several = "bind client-output-buffer-limit cluster-slot-stats-enabled ignore-warnings \
        latency-tracking-info-percentiles loadmodule oom-score-adj-values rdma-bind rename-command \
        replicaof save sentinel shutdown-on-sigint shutdown-on-sigterm slaveof user";
    several.split(' ').any(|known| known == name)
}

fn listed_names() -> impl Iterator<Item = &'static str> {
    let lists = MOOT
        .into_iter()
        .chain(CONDITIONS.iter().map(|(names, ..)| *names));
    lists
        .flat_map(|names| names.split(' '))
        .chain(InertParameters::names())
}

/// `name`, if it is a directive that is moot or refused.
pub(super) fn listed_name(name: &str) -> Option<&'static str> {
    listed_names().find(|known| *known == name)
}

/// The directive or setting that a misspelt name most likely means.
pub(super) fn similar(name: &str) -> Option<&'static str> {
    let names = listed_names()
        .chain(["user", "include"])
        .chain(Setting::all().iter().map(|row| &*row.name));
    // A line of junk may be long, and the comparison takes quadratic time.
    let name: String = name.chars().take(64).collect();
    let scored = names.map(|known| (strsim::normalized_damerau_levenshtein(known, &name), known));
    let (score, best) = scored.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (score >= 0.7).then_some(best)
}
