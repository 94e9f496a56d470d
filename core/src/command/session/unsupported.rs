//! Redis persistence and replication commands that Raft replaces. Each error names the remedy.

use std::ops::Range;

use super::Answer;
use crate::command::args::error;
use crate::command::replicated::acl::Categories;
use crate::command::session::effect::Effect;
use crate::command::table::flag_sets::NOSCRIPT;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Action, Flags, Group, Spec};
use crate::resp::Reply;

/// The flags that Redis reports for REPLICAOF.
const REFUSED: Flags = Flags::ADMIN
    .with(NOSCRIPT)
    .with(Flags::STALE)
    .with(Flags::NO_ASYNC_LOADING);

pub(crate) const ROWS: &[Spec] = &[
    Spec::session("replicaof", 3, refuse_replicaof)
        .flags(REFUSED)
        .docs(
            Group::Server,
            "5.0.0",
            "host port",
            "Refused: add a member with JOIN",
        ),
    Spec::session("slaveof", 3, refuse_replicaof)
        .flags(REFUSED)
        .docs(
            Group::Server,
            "1.0.0",
            "host port",
            "Refused: add a member with JOIN",
        ),
    Spec::session("failover", -1, refuse_failover)
        .flags(Flags::ADMIN.with(NOSCRIPT).with(Flags::STALE))
        .docs(
            Group::Server,
            "6.2.0",
            "[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]",
            "Refused: Raft elects the leader",
        ),
    Spec::session("psync", -3, |_| Err(no_replication("PSYNC")))
        .flags(
            Flags::ADMIN
                .with(NOSCRIPT)
                .with(Flags::NO_ASYNC_LOADING)
                .with(Flags::NO_MULTI),
        )
        .docs(
            Group::Server,
            "2.8.0",
            "replicationid offset",
            "Refused: nodes replicate by Raft",
        ),
    Spec::session("save", 1, |_| Err(save_refusal()))
        .action(|_| Some(Ok(Action::Save)))
        .flags(
            Flags::ADMIN
                .with(NOSCRIPT)
                .with(Flags::NO_ASYNC_LOADING)
                .with(Flags::NO_MULTI),
        )
        .docs(
            Group::Server,
            "1.0.0",
            "",
            "With redis-files, writes a backup and the RDB file; otherwise refused, since writes are always durable",
        ),
    Spec::session("bgrewriteaof", 1, refuse_rewrite)
        .flags(Flags::ADMIN.with(NOSCRIPT).with(Flags::NO_ASYNC_LOADING))
        .docs(
            Group::Server,
            "1.0.0",
            "",
            "Refused: the log is purged automatically; COMPACT releases disk space",
        ),
    Spec::session("migrate", -6, refuse_migrate)
        .categories(Categories::WRITE, Categories::NONE)
        .unrouted_keys(migrated_keys)
        .access(KeyFlags::POP)
        .flags(Flags::DANGEROUS)
        .docs(
            Group::Generic,
            "2.6.0",
            "host port key destination-db timeout",
            "Refused: all members hold all keys",
        ),
];

fn refuse_replicaof(_: &[&[u8]]) -> Answer {
    Ok(Effect::Refuse {
        cluster: "ERR REPLICAOF not allowed in cluster mode.",
        single: "ERR REPLICAOF not allowed: nodes replicate by Raft. Use JOIN command instead.",
    })
}

fn refuse_failover(_: &[&[u8]]) -> Answer {
    Ok(Effect::Refuse {
        cluster: "ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.",
        single: "ERR FAILOVER not allowed: nodes elect their leader by Raft. Use \
                 RAFT.TRANSFER_LEADER command instead.",
    })
}

pub(crate) fn no_replication(command: &str) -> Reply {
    Reply::error(format!(
        "ERR {command} is not supported: nodes replicate by Raft, add one with JOIN"
    ))
}

/// The reply to SAVE from a node that writes no dump.
pub fn save_refusal() -> Reply {
    Reply::error(
        "ERR SAVE is not supported: every write is on disk on a majority before its reply; to take \
         a backup, run `kvd snapshot save FILE`",
    )
}

fn refuse_rewrite(_: &[&[u8]]) -> Answer {
    error(
        "ERR BGREWRITEAOF is not supported: the Raft log is purged automatically; to release disk \
         space, use COMPACT; to take a backup, run `kvd snapshot save FILE`",
    )
}

fn refuse_migrate(_: &[&[u8]]) -> Answer {
    error(
        "ERR MIGRATE is not supported: all members of the cluster hold all keys; to copy a key to \
         another server, use DUMP and RESTORE",
    )
}

/// MIGRATE is refused, so its row has no keys, but ACL DRYRUN answers for it.
fn migrated_keys(args: &[&[u8]]) -> Range<usize> {
    let mut at = 6;
    while let Some(option) = args.get(at) {
        at += match &*option.to_ascii_uppercase() {
            b"KEYS" => return at + 1..args.len(),
            b"AUTH2" => 3,
            b"AUTH" => 2,
            _ => 1,
        };
    }
    3..args.len().min(4)
}
