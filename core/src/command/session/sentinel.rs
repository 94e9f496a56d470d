//! The SENTINEL subcommands with which clients find the leader.

use bytes::Bytes;

use crate::command::args::owned;
use crate::command::session::node::needs_node;
use crate::command::table::container;
use crate::command::table::flag_sets::{ADMIN, ALWAYS, NOSCRIPT};
use crate::command::{Flags, Group, Spec};

const SINCE: &str = "2.8.4";

pub(crate) const ROWS: &[Spec] = &[Spec::session("sentinel", -2, container::missing_subcommand)
    .subcommands(SUBCOMMANDS)
    .complexity("Depends on the subcommand")
    .docs(
        Group::Cluster,
        SINCE,
        "",
        "Commands that present the cluster to Sentinel clients",
    )];

const SUBCOMMANDS: &[Spec] = &[
    query(
        "sentinel|get-master-addr-by-name",
        3,
        "Returns the leader's host and port",
    ),
    query("sentinel|masters", 2, "Lists the leader as the only master"),
    query("sentinel|master", 3, "Describes the leader"),
    query(
        "sentinel|replicas",
        3,
        "Lists the members other than the leader",
    ),
    query("sentinel|slaves", 3, "Older name of SENTINEL REPLICAS"),
    query(
        "sentinel|sentinels",
        3,
        "Lists the members other than this node",
    ),
    query(
        "sentinel|ckquorum",
        3,
        "Checks that a majority of the voters is reachable",
    ),
    query("sentinel|myid", 2, "Returns this node's id"),
    Spec::session("sentinel|failover", 3, needs_node)
        .flags(ADMIN.with(Flags::NO_MULTI))
        .docs(
            Group::Cluster,
            SINCE,
            "master-name",
            "Transfers leadership to another voter",
        ),
    container::help("sentinel|help", Group::Cluster, "6.2.0"),
];

/// Unlike in Redis, queries are not admin commands: applications send them as their own user.
const fn query(name: &'static str, arity: i32, summary: &'static str) -> Spec {
    let syntax = if arity == 3 { "master-name" } else { "" };
    Spec::session(name, arity, needs_node)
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

/// The request of a row of this family; `None` for other rows.
pub(crate) fn request(spec: &Spec, args: &[&[u8]]) -> Option<Request> {
    let subcommand = match spec.name.strip_prefix("sentinel|")? {
        "get-master-addr-by-name" => Subcommand::MasterAddr,
        "masters" => Subcommand::Masters,
        "master" => Subcommand::Master,
        "replicas" | "slaves" => Subcommand::Replicas,
        "sentinels" => Subcommand::Sentinels,
        "ckquorum" => Subcommand::CheckQuorum,
        "myid" => Subcommand::MyId,
        "failover" => Subcommand::Failover,
        _ => return None,
    };
    let master = args.get(2).map(|name| owned(name));
    Some(Request { subcommand, master })
}
