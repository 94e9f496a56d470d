//! What each command does with its keys, in the terms of Redis's key specifications.

use std::ops::Range;

use crate::command::args::is_word;
use crate::command::{Keys, Spec};
use crate::resp::Reply;

const RO: u16 = 1;
const RW: u16 = 1 << 1;
const OW: u16 = 1 << 2;
const RM: u16 = 1 << 3;
const ACCESS: u16 = 1 << 4;
const UPDATE: u16 = 1 << 5;
const INSERT: u16 = 1 << 6;
const DELETE: u16 = 1 << 7;
const NOT_KEY: u16 = 1 << 8;
const VARIABLE: u16 = 1 << 9;

const NAMES: [(u16, &str); 10] = [
    (RO, "RO"),
    (RW, "RW"),
    (OW, "OW"),
    (RM, "RM"),
    (ACCESS, "access"),
    (UPDATE, "update"),
    (INSERT, "insert"),
    (DELETE, "delete"),
    (NOT_KEY, "not_key"),
    (VARIABLE, "variable_flags"),
];

const SOURCE: u16 = RO | ACCESS;
const DESTINATION: u16 = OW | UPDATE;
const MODIFY: u16 = RW | ACCESS | UPDATE;
const POP: u16 = RW | ACCESS | DELETE;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyFlags(u16);

impl KeyFlags {
    /// The flags of a row's first key, and those of its other keys. A write that is not listed needs
    /// both permissions.
    pub(crate) fn of(spec: &Spec) -> [KeyFlags; 2] {
        let flags = match spec.name {
            "exists" | "hexists" | "hlen" | "hstrlen" | "llen" | "memory|usage"
            | "object|encoding" | "object|freq" | "object|idletime" | "object|refcount"
            | "scard" | "sismember" | "strlen" | "touch" | "type" | "watch" | "xlen" | "zcard" => {
                [RO; 2]
            }
            "xreadgroup" => [SOURCE; 2],
            "pfcount" | "pfdebug" => [RW | ACCESS; 2],
            "del" | "unlink" => [RM | DELETE; 2],
            "msetnx" | "setnx" => [OW | INSERT; 2],
            "mset" | "msetex" | "psetex" | "restore" | "restore-asking" | "setex" => {
                [DESTINATION; 2]
            }
            "append"
            | "hsetnx"
            | "linsert"
            | "lpush"
            | "lpushx"
            | "pfadd"
            | "rpush"
            | "rpushx"
            | "sadd"
            | "xgroup|create"
            | "xgroup|createconsumer" => [RW | INSERT; 2],
            "expire" | "expireat" | "geoadd" | "hexpire" | "hexpireat" | "hmset" | "hpersist"
            | "hpexpire" | "hpexpireat" | "hset" | "hsetex" | "lset" | "persist" | "pexpire"
            | "pexpireat" | "setrange" | "xack" | "xadd" | "xclaim" | "xgroup|setid" | "xsetid"
            | "zadd" => [RW | UPDATE; 2],
            "hdel" | "lrem" | "ltrim" | "srem" | "xautoclaim" | "xdel" | "xgroup|delconsumer"
            | "xgroup|destroy" | "xtrim" | "zrem" | "zremrangebylex" | "zremrangebyrank"
            | "zremrangebyscore" => [RW | DELETE; 2],
            "blmpop" | "blpop" | "brpop" | "bzmpop" | "bzpopmax" | "bzpopmin" | "delifeq"
            | "getdel" | "hgetdel" | "lmpop" | "lpop" | "migrate" | "rpop" | "spop" | "zmpop"
            | "zpopmax" | "zpopmin" => [POP; 2],
            "blmove" | "brpoplpush" | "lmove" | "rpoplpush" | "smove" => [POP, RW | INSERT],
            "rename" => [POP, DESTINATION],
            "renamenx" => [POP, OW | INSERT],
            "copy" | "georadius" | "georadiusbymember" | "sort" => [SOURCE, DESTINATION],
            "bitop" | "geosearchstore" | "sdiffstore" | "sunionstore" | "zdiffstore"
            | "zinterstore" | "zrangestore" | "zunionstore" => [DESTINATION, SOURCE],
            "sinterstore" => [RW | UPDATE, SOURCE],
            "pfmerge" => [RW | ACCESS | INSERT, SOURCE],
            "bitfield" | "set" => [MODIFY | VARIABLE; 2],
            _ if matches!(spec.keys, Keys::Routed(_)) => [NOT_KEY; 2],
            _ if spec.is_read() => [SOURCE; 2],
            _ => [MODIFY; 2],
        };
        flags.map(KeyFlags)
    }

    /// Whether the value is returned or copied. Its type, size and existence do not count.
    pub(super) fn reads(self) -> bool {
        self.0 & ACCESS != 0
    }

    pub(super) fn writes(self) -> bool {
        self.0 & (UPDATE | INSERT | DELETE) != 0
    }

    pub(crate) fn reply(self) -> Reply {
        let set = NAMES.iter().filter(|(bit, _)| self.0 & bit != 0);
        Reply::Set(set.map(|(_, name)| Reply::simple(*name)).collect())
    }
}

/// The position and the flags of each key of a request.
pub(crate) fn keys_with_flags(
    spec: &Spec,
    args: &[&[u8]],
) -> impl Iterator<Item = (usize, KeyFlags)> + use<> {
    let has = |from, word| args.iter().skip(from).any(|arg| is_word(arg, word));
    let flags = match spec.name {
        "set" if has(3, "GET") || has(3, "IFEQ") => [KeyFlags(MODIFY); 2],
        "set" => [KeyFlags(DESTINATION); 2],
        "bitfield" if has(2, "SET") || has(2, "INCRBY") => [KeyFlags(MODIFY); 2],
        "bitfield" => [KeyFlags(SOURCE); 2],
        _ => KeyFlags::of(spec),
    };
    let migrated = if spec.name == "migrate" {
        migrated_keys(args)
    } else {
        0..0
    };
    let positions = spec.all_key_positions(args).chain(migrated);
    positions
        .enumerate()
        .map(move |(nth, position)| (position, flags[nth.min(1)]))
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
