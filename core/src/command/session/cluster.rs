//! CLUSTER and its subcommands, for Redis Cluster clients.

use super::Answer;
use crate::command::args::{error, integer, is_word, printable, syntax_error};
use crate::command::reply::range_reply::{Heading, RangeReply, Written, streamed_read};
use crate::command::session::effect::{Cluster, Effect, Successor, ok};
use crate::command::session::shard;
use crate::command::table::container;
use crate::command::table::flag_sets::{ADMIN, ALWAYS, COSTLY};
use crate::command::{Action, Call, Failure, Flags, Group, Spec};
use crate::keyspace::{self, View};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &[container::row("cluster", CLUSTER)
    .flags(Flags::ENDS_BATCH)
    .flags(Flags::CLUSTER_ONLY.with(Flags::NODE_LOCAL))
    .docs(Group::Cluster, "3.0.0", "", "Commands about the cluster")];

const CLUSTER: &[Spec] = &Group::Cluster.rows([
    Spec::session("cluster|slots", 2, |_| Ok(Effect::Cluster(Cluster::Slots)))
        .flags(Flags::STALE)
        .about("3.0.0", "", "Returns the mapping of slots to nodes"),
    Spec::session("cluster|shards", 2, cluster_shards)
        .flags(Flags::STALE)
        .about(
            "7.0.0",
            "",
            "Returns the mapping of slots to nodes, by shard",
        ),
    Spec::session("cluster|nodes", 2, |_| Ok(Effect::Cluster(Cluster::Nodes)))
        .flags(Flags::STALE)
        .complexity("O(N) with N members")
        .about("3.0.0", "", "Lists the members"),
    Spec::session("cluster|info", 2, |_| Ok(Effect::Cluster(Cluster::Info)))
        .flags(Flags::STALE)
        .about("3.0.0", "", "Returns the state of the cluster as text"),
    Spec::session("cluster|myid", 2, |_| Ok(Effect::Cluster(Cluster::MyId)))
        .flags(Flags::STALE)
        .about("3.0.0", "", "Returns this node's id"),
    Spec::node("cluster|myshardid", 2, |_| Some(Ok(Action::ShardId)))
        .flags(Flags::STALE)
        .about("7.2.0", "", "Returns the id of this node's shard"),
    Spec::session("cluster|keyslot", 3, cluster_keyslot)
        .flags(Flags::STALE)
        .complexity("O(N) with N bytes of the key")
        .about("3.0.0", "key", "Returns the slot of a key"),
    Spec::read("cluster|countkeysinslot", 3, cluster_countkeysinslot)
        .flags(Flags::STALE.with(Flags::LOCAL).with(COSTLY))
        .check(|args| slot(args[2]).map(drop))
        .complexity("O(N) with N keys in the slot")
        .about(
            "3.0.0",
            "slot",
            "Returns how many keys this node holds in a slot",
        ),
    streamed_read!("cluster|getkeysinslot", 4, cluster_getkeysinslot)
        .flags(Flags::STALE.with(Flags::LOCAL).with(COSTLY))
        .check(|args| slot_and_count(args).map(drop))
        .complexity("O(N) with a count of N")
        .about(
            "3.0.0",
            "slot count",
            "Returns some keys that this node holds in a slot",
        ),
    Spec::session("cluster|links", 2, |_| Ok(Effect::Cluster(Cluster::Links)))
        .flags(ALWAYS)
        .complexity("O(N) with N members")
        .about(
            "7.0.0",
            "",
            "Returns this node's connections to the other members",
        ),
    Spec::session("cluster|replicas", 3, cluster_replicas)
        .flags(ADMIN)
        .complexity("O(N) with N members")
        .about("5.0.0", "node-id", "Lists the replicas of the leader"),
    Spec::session("cluster|slaves", 3, cluster_replicas)
        .flags(ADMIN)
        .complexity("O(N) with N members")
        .about("3.0.0", "node-id", "Alias of CLUSTER REPLICAS"),
    Spec::session("cluster|failover", -2, cluster_failover)
        .flags(ADMIN.with(Flags::NEEDS_QUORUM))
        .about(
            "3.0.0",
            "[FORCE | TAKEOVER]",
            "Transfers leadership to this node",
        ),
    shard::SETSLOT,
    shard::refused("cluster|addslots", "3.0.0"),
    shard::refused("cluster|addslotsrange", "7.0.0"),
    shard::refused("cluster|bumpepoch", "3.0.0"),
    shard::refused("cluster|delslots", "3.0.0"),
    shard::refused("cluster|delslotsrange", "7.0.0"),
    shard::refused("cluster|flushslots", "3.0.0"),
    shard::refused("cluster|forget", "3.0.0"),
    shard::refused("cluster|meet", "3.0.0"),
    shard::refused("cluster|replicate", "3.0.0"),
    shard::refused("cluster|reset", "3.0.0"),
    shard::refused("cluster|set-config-epoch", "3.0.0"),
    container::help("cluster|help", "5.0.0"),
]);

fn cluster_shards(_: &[&[u8]]) -> Answer {
    Ok(Effect::Cluster(Cluster::Shards))
}

fn cluster_replicas(args: &[&[u8]]) -> Answer {
    Ok(Effect::Cluster(Cluster::Replicas(printable(args[2]))))
}

/// FORCE and TAKEOVER act like the plain form: Raft elects a new leader by itself when the old one
/// is unreachable.
fn cluster_failover(args: &[&[u8]]) -> Answer {
    match args[2..] {
        [] => {}
        [word] if is_word(word, "FORCE") || is_word(word, "TAKEOVER") => {}
        _ => return Err(syntax_error()),
    }
    Ok(Effect::TransferLeader(Successor::This))
}

fn cluster_keyslot(args: &[&[u8]]) -> Answer {
    ok(Reply::Int(i64::from(keyspace::slot(args[2]))))
}

/// The number of slots.
const SLOTS: i64 = 16384;

fn slot(arg: &[u8]) -> Result<u16, Reply> {
    let slot = integer(arg)?;
    if !(0..SLOTS).contains(&slot) {
        return error("ERR Invalid slot");
    }
    Ok(slot as u16)
}

fn cluster_countkeysinslot(call: &Call<'_>, view: &View<'_>) -> Result<Reply, Failure> {
    Ok(Reply::Int(
        view.count_keys_in_slot(slot(call.args[2])?)? as i64
    ))
}

/// The most keys that CLUSTER GETKEYSINSLOT returns.
const KEYS_MAX: usize = 100_000;

fn slot_and_count(args: &[&[u8]]) -> Result<(u16, usize), Reply> {
    let (slot, count) = (integer(args[2])?, integer(args[3])?);
    if !(0..SLOTS).contains(&slot) || count < 0 {
        return error("ERR Invalid slot or number of keys");
    }
    let count = usize::try_from(count).map_or(KEYS_MAX, |count| count.min(KEYS_MAX));
    Ok((slot as u16, count))
}

fn cluster_getkeysinslot(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let (slot, mut left) = slot_and_count(call.args)?;
    reply.listing(|keys| {
        if left > 0 {
            view.keys_in_slot(slot, |key| {
                left -= 1;
                keys.bulk(key) && left > 0
            })?;
        }
        Ok(Heading::Array)
    })
}
