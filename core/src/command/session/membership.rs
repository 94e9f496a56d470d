//! Commands that change or compare the members: JOIN, LEAVE and the RedisRaft-style `RAFT.*`.

use super::Answer;
use crate::command::args::{error, is_plain, is_word, syntax_error};
use crate::command::session::effect::{Effect, Successor};
use crate::command::table::flag_sets::{ADMIN, NOSCRIPT};
use crate::command::{Flags, Group, Spec};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Group::Cluster.rows([
    Spec::session("join", -3, join)
        .flags(Flags::ADMIN.with(NOSCRIPT).with(Flags::NO_MULTI))
        .about(
            "kvd 0.1.0",
            "name host:port [NONVOTER]",
            "Adds a member by its Raft address; a NONVOTER holds the data but does not vote",
        ),
    Spec::session("leave", 2, leave)
        .flags(Flags::ADMIN.with(NOSCRIPT).with(Flags::NO_MULTI))
        .about("kvd 0.1.0", "name", "Removes a member from the cluster"),
    Spec::session("raft.cluster", -2, raft_cluster)
        .flags(ADMIN.with(Flags::NODE_LOCAL))
        .about(
            "kvd 0.1.0",
            "INIT | JOIN host:port [host:port ...]",
            "Bootstraps or joins a cluster from a node that has none, as in RedisRaft",
        ),
    Spec::session("raft.node", -2, raft_node)
        .flags(ADMIN)
        .about(
            "kvd 0.1.0",
            "ADD id host:port | REMOVE id",
            "Adds or removes a member by id, as in RedisRaft",
        ),
    Spec::session("raft.compare", 1, |_| Ok(Effect::Compare))
        .flags(Flags::ADMIN.with(NOSCRIPT).with(Flags::NO_MULTI))
        .complexity("O(N) with N keys, on each member, in the background")
        .about(
            "kvd 0.1.0",
            "",
            "Compares the digests of all members at one log index",
        ),
    Spec::session("raft.transfer_leader", -1, raft_transfer_leader)
        .flags(ADMIN)
        .about(
            "kvd 0.1.0",
            "[name]",
            "Transfers leadership to a member, by name or id, or to the best candidate",
        ),
]);

fn join(args: &[&[u8]]) -> Answer {
    let voter = match args[3..] {
        [] => true,
        [word] if is_word(word, "NONVOTER") => false,
        _ => return Err(syntax_error()),
    };
    Ok(Effect::Join {
        name: member_name(args[1])?,
        addr: member_address(args[2])?,
        voter,
    })
}

fn leave(args: &[&[u8]]) -> Answer {
    Ok(Effect::Leave {
        name: member_name(args[1])?,
    })
}

fn raft_cluster(args: &[&[u8]]) -> Answer {
    match args[1..] {
        [word] if is_word(word, "INIT") => Ok(Effect::Found),
        [word, _, ..] if is_word(word, "JOIN") => {
            let members = args[2..].iter().map(|addr| member_address(addr));
            Ok(Effect::Enter {
                members: members.collect::<Result<_, _>>()?,
            })
        }
        [word, ..] if is_word(word, "INIT") || is_word(word, "JOIN") => {
            error("ERR wrong number of arguments for 'raft.cluster' command")
        }
        _ => error("ERR RAFT.CLUSTER supports INIT / JOIN only"),
    }
}

fn raft_node(args: &[&[u8]]) -> Answer {
    match args[1..] {
        // Ids are chosen by the nodes themselves.
        [word, id, addr] if is_word(word, "ADD") => {
            if id != b"0" {
                return error("ERR invalid node id");
            }
            let addr =
                member_address(addr).map_err(|_| Reply::error("ERR invalid node address"))?;
            Ok(Effect::AddNode { addr })
        }
        [word, id] if is_word(word, "REMOVE") => match member_id(id) {
            Some(id) => Ok(Effect::RemoveNode(id)),
            None => error("ERR invalid node id"),
        },
        [word, ..] if is_word(word, "ADD") || is_word(word, "REMOVE") => {
            error("ERR wrong number of arguments for 'raft.node' command")
        }
        _ => error("ERR RAFT.NODE supports ADD / REMOVE only"),
    }
}

fn raft_transfer_leader(args: &[&[u8]]) -> Answer {
    let successor = match args[1..] {
        [] => Successor::Any,
        [name] => Successor::Named(member_name(name)?),
        _ => {
            return error("ERR wrong number of arguments for 'raft.transfer_leader' command");
        }
    };
    Ok(Effect::TransferLeader(successor))
}

/// Parses a member id in INFO's format.
fn member_id(arg: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(arg).ok()?;
    (text.len() == 16)
        .then(|| u64::from_str_radix(text, 16).ok())
        .flatten()
}

/// The longest name of a member, in bytes.
const MEMBER_NAME_BYTES_MAX: usize = 255;

fn member_name(arg: &[u8]) -> Result<String, Reply> {
    match std::str::from_utf8(arg) {
        Ok(name)
            if !name.is_empty()
                && name.len() <= MEMBER_NAME_BYTES_MAX
                && !name.chars().any(|c| c.is_control() || c.is_whitespace()) =>
        {
            Ok(name.to_owned())
        }
        _ => error("ERR invalid node name"),
    }
}

/// The longest `host:port`: a DNS name has 253 bytes at most.
const ADDRESS_BYTES_MAX: usize = 253 + 1 + 5;

pub(super) fn member_address(arg: &[u8]) -> Result<String, Reply> {
    std::str::from_utf8(arg)
        .ok()
        .filter(|text| text.len() <= ADDRESS_BYTES_MAX)
        .filter(|text| {
            crate::address::parse(text).is_some_and(|(host, port)| {
                is_plain(host.as_bytes()) && !host.is_empty() && port != 0
            })
        })
        .map(str::to_owned)
        .ok_or_else(|| Reply::error("ERR invalid node address, expected host:port"))
}
