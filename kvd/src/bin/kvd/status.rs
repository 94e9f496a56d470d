//! `kvd status`: the cluster at a glance, over the client port of any member.

use std::io::IsTerminal as _;
use std::time::Duration;

use indicatif::{HumanBytes, HumanDuration};
use kvd::exit;
use kvd::metrics::status::{ClusterStatus, EvictionStatus, Member, Role};
use kvd_core::resp::Reply;

use crate::client::{Cause, ConnectFlags, Endpoint, accepted};
use crate::output::{self, say};
use crate::{Failed, shard};

/// Longer than a node waits for the other members.
const TIMEOUT: Duration = Duration::from_secs(5);

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

const HEADINGS: [&str; 9] = [
    "NAME", "ROLE", "ADDRESS", "ENGINE", "VERSION", "LAG", "DISK", "FREE", "UP",
];

#[derive(Debug, clap::Args)]
pub(crate) struct StatusFlags {
    /// Refresh every second until interrupted
    #[arg(long)]
    watch: bool,
    /// Print the JSON of /v1/status, one object per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectFlags,
}

pub(crate) fn run(flags: &StatusFlags) -> Result<(), Failed> {
    let endpoint = flags.connect.endpoint()?;
    // Even with --watch, a wrong address or password should end the command.
    let status = fetch(&endpoint)?;
    if flags.watch {
        watch(&endpoint, Ok(status), flags.json);
    }
    say!("{}", render(&status, flags.json));
    match status.quorum {
        true => Ok(()),
        false => Err(Failed::new(
            exit::NO_QUORUM,
            format!("{endpoint} has no quorum"),
        )),
    }
}

fn watch(endpoint: &Endpoint, mut latest: Result<ClusterStatus, Failed>, json: bool) -> ! {
    loop {
        let text = match latest {
            Ok(status) => render(&status, json),
            Err(failed) if json => serde_json::json!({ "error": failed.message }).to_string(),
            Err(failed) => format!("No answer from {}", failed.message),
        };
        match (json, std::io::stdout().is_terminal()) {
            (true, _) => say!("{text}"),
            (false, true) => say!("{CLEAR_SCREEN}{text}"),
            (false, false) => say!("{text}\n"),
        }
        #[expect(clippy::disallowed_methods, reason = "polls another process")]
        std::thread::sleep(WATCH_INTERVAL);
        latest = fetch(endpoint);
    }
}

pub(crate) fn fetch(endpoint: &Endpoint) -> Result<ClusterStatus, Failed> {
    let failed = |reason: &str| {
        Failed::new(
            exit::IO,
            output::printable(&format!("{endpoint}: {reason}")),
        )
    };
    let reply = endpoint
        .connect(TIMEOUT)
        .and_then(|mut client| client.call(&["RAFT.STATUS"]));
    match accepted(reply.map_err(|error| failed(&error.to_string()))?) {
        Ok(Reply::Bulk(json)) => serde_json::from_slice(&json)
            .map_err(|error| failed(&format!("the status cannot be read: {error}"))),
        Err(refusal) if refusal.cause == Cause::UnknownCommand => {
            let hint = "ask a member that runs a newer kvd, or use `redis-cli INFO raft`";
            Err(failed("the server has no RAFT.STATUS").with_hint(Some(hint)))
        }
        Err(refusal) => {
            let hint = (refusal.cause == Cause::Login).then_some("--password-file or --password");
            Err(failed(&refusal.message).with_hint(hint))
        }
        _ => Err(failed("unexpected reply to RAFT.STATUS")),
    }
}

fn render(status: &ClusterStatus, json: bool) -> String {
    if json {
        return status.to_json();
    }
    let summary = output::printable(&status.summary);
    if status.members.is_empty() {
        return summary;
    }
    let facts = output::printable(&format!(
        "Cluster {:.8}, term {}, commit index {}, seen from {}",
        status.cluster_id, status.term, status.commit_index, status.node
    ));
    let mut table = output::table(HEADINGS, status.members.iter().map(row));
    let leader = status.members.iter().find(|it| it.role == Role::Leader);
    if let Some(archive) = leader.and_then(|leader| leader.details.archive.as_ref()) {
        let (index, seconds) = (archive.index, archive.lag_ms / 1000);
        table += &format!("\n\nArchive: up to entry {index}, {seconds} s behind");
    }
    if let Some(eviction) = leader.and_then(|leader| leader.details.eviction.as_ref()) {
        table += &format!("\n\n{}", output::printable(&cache_line(eviction)));
    }
    let lags: Vec<String> = status.members.iter().filter_map(time_behind).collect();
    if !lags.is_empty() {
        table += &format!("\n\nBehind: {}", lags.join(", "));
    }
    let notes_of = |member| [throttling(member), slow_recovery(member)];
    let notes: Vec<String> = status.members.iter().flat_map(notes_of).flatten().collect();
    if !notes.is_empty() {
        table += &format!("\n\n{}", notes.join("\n"));
    }
    let Some(shards) = &status.shards else {
        return format!("{summary}\n{facts}\n\n{table}");
    };
    let (own, all) = (output::printable(&shards.own), shard::render(shards));
    format!("{summary}\n{facts} of {own}\n\n{table}\n\n{all}")
}

fn cache_line(eviction: &EvictionStatus) -> String {
    let used = eviction
        .used_bytes
        .map_or("?".into(), |bytes| HumanBytes(bytes).to_string());
    let limit = HumanBytes(eviction.limit_bytes);
    let policy = &eviction.policy;
    let evicted = eviction.evicted_keys;
    let line = format!("Cache: {policy}, {used} of {limit}, {evicted} keys evicted");
    match &eviction.reason {
        Some(reason) => format!("{line}; none now, because {reason}"),
        None => line,
    }
}

/// The time is not in the table, because scripts read its columns.
fn time_behind(member: &Member) -> Option<String> {
    let seconds = member.lag_ms? / 1000;
    (seconds > 0).then(|| output::printable(&format!("{} by {seconds} s", member.name)))
}

fn throttling(member: &Member) -> Option<String> {
    let throttling = member.details.throttling.as_ref()?;
    let (name, remedy) = (&member.name, throttling.remedy.as_ref()?);
    let percent = (throttling.share * 100.0).max(0.1);
    Some(output::printable(&format!(
        "{name} throttled writes for {percent:.1}% of the last minute: {remedy}."
    )))
}

fn slow_recovery(member: &Member) -> Option<String> {
    let replay = member
        .details
        .cold_replay
        .filter(|it| it.estimate_ms > it.target_ms)?;
    let (name, seconds) = (&member.name, replay.estimate_ms.div_ceil(1000));
    Some(output::printable(&format!(
        "{name} cannot meet --recovery-target with an empty page cache: a restart would take about {seconds} s."
    )))
}

fn row(member: &Member) -> [String; HEADINGS.len()] {
    let role = if member.reachable {
        role_name(member.role)
    } else {
        "unreachable"
    };
    let details = &member.details;
    let uptime = details.uptime_ms.map(Duration::from_millis);
    let cells = [
        Some(member.name.clone()),
        Some(role.to_owned()),
        Some(member.client_addr.clone()),
        details.engine.clone(),
        details.version.clone(),
        member.lag.map(|entries| entries.to_string()),
        details
            .disk
            .map(|disk| HumanBytes(disk.used_bytes).to_string()),
        details
            .disk
            .map(|disk| HumanBytes(disk.free_bytes).to_string()),
        uptime.map(|uptime| format!("{:#}", HumanDuration(uptime))),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

pub(crate) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Learner => "learner",
    }
}
