//! What to say about a directive without effect, where its author relies on the effect.

/// Names, the lower-case values that ask for nothing, and the end of a sentence that starts with the
/// name.
type Remark = (&'static str, &'static [&'static str], &'static str);

const REMARKS: &[Remark] = &[
    (
        "dbfilename",
        &[],
        "names a file that BGSAVE writes only with `redis-files yes`: `kvd export FILE` writes an \
         RDB file, and BGSAVE writes kvd's own format to `backup-dir`",
    ),
    (
        "save",
        &["", "\"\""],
        "schedules nothing: `backup-interval` schedules backups, and `kvd export FILE` writes an \
         RDB file",
    ),
    (
        "daemonize",
        &["no"],
        "is ignored: kvd stays in the foreground",
    ),
    (
        "syslog-enabled",
        &["no"],
        "is ignored: kvd logs to standard error or to `logfile`",
    ),
    (
        "replica-announce-ip replica-announce-port slave-announce-ip slave-announce-port \
         cluster-announce-hostname",
        &["", "0"],
        "is not advertised: set `announce-addr`",
    ),
    (
        "cluster-port cluster-announce-bus-port",
        &["0"],
        "is not used: set `raft-addr` and `announce-raft-addr`",
    ),
    (
        "cluster-node-timeout",
        &["15000"],
        "does not time failovers: set `election-timeout`",
    ),
    (
        "cluster-replica-no-failover cluster-slave-no-failover",
        &["no"],
        "does not keep this node from leading: set `replica-priority 0`, or add it as a learner",
    ),
    (
        "cluster-allow-reads-when-down",
        &["no"],
        "allows no reads without a quorum: set `read-level local`",
    ),
    (
        "tls-client-cert-file",
        &[""],
        "is not presented to other members: set `tls-raft-cert-file`",
    ),
    (
        "tls-ciphers tls-ciphersuites",
        &[""],
        "selects nothing: kvd offers ECDHE with AES-GCM or ChaCha20",
    ),
    (
        "maxmemory-clients",
        &["0"],
        "closes no client: set `client-query-buffer-limit` and `client-output-buffer-limit`",
    ),
    (
        "stream-idmp-duration stream-idmp-maxsize",
        &["100"],
        "changes no stream: use XCFGSET",
    ),
    (
        "locale-collate",
        &["", "c"],
        "is ignored: SORT ALPHA compares bytes",
    ),
    (
        "oom-score-adj server-cpulist",
        &["", "no"],
        "is ignored: set it in the service manager",
    ),
];

/// A sentence about the directive, if this lower-case value asks for something that kvd does not do.
pub(super) fn remark(name: &str, value: &str) -> Option<String> {
    let is_named = |names: &str| names.split(' ').any(|known| known == name);
    let (_, idle, text) = REMARKS.iter().find(|(names, ..)| is_named(names))?;
    (!idle.contains(&value)).then(|| format!("{name} {text}"))
}
