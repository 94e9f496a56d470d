//! `kvd shard list`, and the shards in `kvd status`.

use kvd::metrics::shards::{ShardMember, ShardStatus, ShardsStatus};
use kvd_core::keyspace::SlotRange;

use super::goal::CLAIM_HINT;
use super::shards::Shards;
use super::users::ALIGN_HINT;
use crate::Result;
use crate::client::{Endpoint, SlotSet};
use crate::output::{self, printable, say};

const HEADINGS: [&str; 8] = [
    "SHARD", "STATE", "SLOTS", "SHARE", "KEYS", "LEADER", "MEMBERS", "RANGES",
];

pub(super) fn list(seed: &Endpoint, json: bool) -> Result {
    let status = Shards::open(seed)?.status;
    if json {
        say!("{}", status.to_json());
        return Ok(());
    }
    say!("{}", render(&status));
    if let Some(fence) = &status.fenced {
        say!("fenced: {}", printable(fence));
    } else if !status.sharded {
        say!("this cluster has no other shard; `kvd shard add` adds one");
    }
    Ok(())
}

/// A table of the shards, then a line for each move, each shard's lost slots, each other shard's
/// fence and each difference of users or functions. There is no final newline.
pub(crate) fn render(status: &ShardsStatus) -> String {
    let rows = status.shards.iter().map(|shard| row(status, shard));
    let mut lines = vec![output::table(HEADINGS, rows)];
    let moves = status.moves().into_iter();
    lines.extend(moves.map(|it| printable(&format!("moving: {it}"))));
    for shard in status.shards.iter().filter(|it| !it.lost_slots.is_empty()) {
        let (name, lost) = (printable(&shard.name), SlotSet::of(&shard.lost_slots));
        lines.push(format!("{name} has lost {}; {CLAIM_HINT}", lost.phrase()));
    }
    for shard in status.shards.iter().filter(|it| it.name != status.own) {
        let fence = shard.fenced.iter();
        lines.extend(fence.map(|it| printable(&format!("{} is fenced: {it}", shard.name))));
    }
    let differences = status.differences();
    lines.extend(differences.iter().map(|it| printable(it)));
    if !differences.is_empty() {
        lines.push(ALIGN_HINT.to_owned());
    }
    let unknown =
        (status.shards.iter()).filter(|it| status.sharded && it.reachable && it.users_as.is_none());
    let unknown = Vec::from_iter(unknown.map(|shard| &*shard.name)).join(", ");
    if !unknown.is_empty() {
        lines.push(printable(&format!(
            "the users and functions of {unknown} are not compared, since 0.3.0 does not report them; \
             `kvd shard align --from SHARD --dry-run` compares them"
        )));
    }
    lines.join("\n")
}

fn row(status: &ShardsStatus, shard: &ShardStatus) -> [String; HEADINGS.len()] {
    let unknown = || "-".to_owned();
    let share = 100.0 * shard.slot_count() as f64 / SlotRange::ALL.count() as f64;
    let member = |member: &ShardMember| {
        let addr = member.client_addr.as_ref().or(member.tls_addr.as_ref());
        let is_down = member.down && shard.reachable;
        let mark = if is_down { "(down)" } else { "" };
        format!("{}{mark}", addr.unwrap_or(&member.name))
    };
    let leader = shard.leader.clone().filter(|_| shard.reachable);
    [
        shard.name.clone(),
        status.state_of(shard).to_owned(),
        shard.slot_count().to_string(),
        format!("{share:.1}%"),
        shard.keys.map_or_else(unknown, |keys| keys.to_string()),
        leader.unwrap_or_else(unknown),
        Vec::from_iter(shard.members.iter().map(member)).join(","),
        SlotSet::of(&shard.slots).brief(),
    ]
}
