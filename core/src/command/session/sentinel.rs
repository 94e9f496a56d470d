//! The SENTINEL subcommands with which clients find the leader.

use bytes::Bytes;

use crate::command::args::owned;
use crate::command::table::behaviour::ActionFn;
use crate::command::table::container;
use crate::command::table::flag_sets::{ADMIN, ALWAYS, NOSCRIPT};
use crate::command::{Action, Flags, Group, Spec};
use crate::resp::Reply;

const SINCE: &str = "2.8.4";

pub(crate) const ROWS: &[Spec] = &[container::row("sentinel", SUBCOMMANDS)
    .flags(Flags::ENDS_BATCH)
    .flags(Flags::SENTINEL)
    .flags(Flags::NODE_LOCAL)
    .docs(
        Group::Cluster,
        SINCE,
        "",
        "Commands that present the cluster to Sentinel clients",
    )];

const SUBCOMMANDS: &[Spec] = &Group::Cluster.rows([
    query(
        "sentinel|get-master-addr-by-name",
        3,
        |args| ask(Subcommand::MasterAddr, args),
        "Returns the leader's host and port",
    ),
    query(
        "sentinel|masters",
        2,
        |args| ask(Subcommand::Masters, args),
        "Lists the leader as the only master",
    ),
    query(
        "sentinel|master",
        3,
        |args| ask(Subcommand::Master, args),
        "Describes the leader",
    ),
    query(
        "sentinel|replicas",
        3,
        |args| ask(Subcommand::Replicas, args),
        "Lists the members other than the leader",
    ),
    query(
        "sentinel|slaves",
        3,
        |args| ask(Subcommand::Replicas, args),
        "Older name of SENTINEL REPLICAS",
    ),
    query(
        "sentinel|sentinels",
        3,
        |args| ask(Subcommand::Sentinels, args),
        "Lists the members other than this node",
    ),
    query(
        "sentinel|ckquorum",
        3,
        |args| ask(Subcommand::CheckQuorum, args),
        "Checks that a majority of the voters is reachable",
    ),
    query(
        "sentinel|myid",
        2,
        |args| ask(Subcommand::MyId, args),
        "Returns this node's id",
    ),
    Spec::node("sentinel|failover", 3, |args| {
        ask(Subcommand::Failover, args)
    })
    .flags(ADMIN.with(Flags::NO_MULTI).with(Flags::NEEDS_QUORUM))
    .about(
        SINCE,
        "master-name",
        "Transfers leadership to another voter",
    ),
    container::help("sentinel|help", "6.2.0"),
]);

/// Unlike in Redis, queries are not admin commands: applications send them as their own user.
const fn query(name: &'static str, arity: i32, action: ActionFn, summary: &'static str) -> Spec {
    let syntax = if arity == 3 { "master-name" } else { "" };
    Spec::node(name, arity, action)
        .flags(ALWAYS.with(NOSCRIPT))
        .complexity("O(N) with N members")
        .docs(Group::Cluster, SINCE, syntax, summary)
}

/// A parsed SENTINEL command.
#[derive(Debug)]
pub struct Request {
    pub subcommand: Subcommand,
    /// The master's name, if the subcommand takes one.
    pub master: Option<Bytes>,
}

#[derive(Debug, Clone, Copy)]
pub enum Subcommand {
    MasterAddr,
    Masters,
    Master,
    Replicas,
    Sentinels,
    CheckQuorum,
    MyId,
    Failover,
}

fn ask(subcommand: Subcommand, args: &[&[u8]]) -> Option<Result<Action, Reply>> {
    let master = args.get(2).map(|name| owned(name));
    Some(Ok(Action::Sentinel(Request { subcommand, master })))
}
