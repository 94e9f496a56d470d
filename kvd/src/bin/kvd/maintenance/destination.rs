//! Asks a running cluster which timelines of the archive it writes.

use std::collections::BTreeMap;
use std::io;

use kvd::archive::RunningSet;

use crate::client::shards::Layout;
use crate::client::{Endpoint, REPLY_TIME, text};

/// Empty for a cluster without shards.
#[derive(Default)]
pub(super) struct Destination {
    pub(super) set: RunningSet,
    /// Those that have answered, by their cluster.
    leaders: BTreeMap<u128, Writer>,
}

/// A member with an archive.
pub(super) struct Writer {
    pub(super) timeline: u128,
    last_index: u64,
    is_leader: bool,
}

fn parse_id(text: &str) -> Option<u128> {
    u128::from_str_radix(text, 16).ok()
}

impl Writer {
    /// `None` if the member has no timeline, or does not tell.
    pub(super) fn ask(member: &Endpoint) -> Option<Self> {
        let mut client = member.connect(REPLY_TIME).ok()?;
        let reply = client.call(&["INFO", "persistence", "raft"]).ok()?;
        let info = text(&reply);
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
        Some(Writer {
            timeline: parse_id(field("archive_timeline:")?)?,
            last_index: field("raft_last_log_index:")?.parse().ok()?,
            is_leader: field("raft_role:")? == "leader",
        })
    }
}

impl Destination {
    pub(super) fn ask(node: &Endpoint) -> io::Result<Self> {
        let Layout::Sharded(shards) = Layout::of(node)? else {
            return Ok(Destination::default());
        };
        let reachable = shards.all.iter().filter(|shard| shard.status.reachable);
        let leaders = reachable.filter_map(|shard| {
            let mut writers = shard.members.iter().filter_map(Writer::ask);
            parse_id(&shard.status.cluster_id).zip(writers.find(|writer| writer.is_leader))
        });
        let leaders: BTreeMap<_, _> = leaders.collect();
        let clusters = (shards.all.iter()).filter_map(|shard| parse_id(&shard.status.cluster_id));
        let set = RunningSet {
            id: shards.set_id.as_deref().and_then(parse_id),
            clusters: clusters.collect(),
            timelines: leaders.values().map(|leader| leader.timeline).collect(),
        };
        Ok(Destination { set, leaders })
    }

    /// Whether `cluster` is one of the shards, and is not known to write another timeline.
    pub(super) fn may_write(&self, cluster: u128, timeline: u128) -> bool {
        self.set.clusters.contains(&cluster)
            && (self.leaders.get(&cluster)).is_none_or(|leader| leader.timeline == timeline)
    }

    /// Whether a shard writes this timeline, and had no entry after `index` when it was asked.
    pub(super) fn is_idle_since(&self, timeline: u128, index: u64) -> bool {
        (self.leaders.values()).any(|it| (it.timeline, it.last_index) == (timeline, index))
    }
}
