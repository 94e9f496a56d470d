//! REPLCONF and SYNC, as far as a client needs them to fetch an RDB file.
//!
//! SYNC is refused without `REPLCONF rdb-only 1`. A Redis replica never sends that, so it cannot
//! mistake a file for the start of a replication stream.

use crate::command::args::{integer, printable, syntax_error};
use crate::command::session::effect::ok;
use crate::command::session::unsupported::no_replication;
use crate::command::table::flag_sets::{ADMIN, NOSCRIPT};
use crate::command::{Action, Effect, Flags, Group, Spec};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Group::Server.rows([
    Spec::session("sync", 1, sync).action(|_| Some(Ok(Action::Sync)))
        .flags(
            Flags::ADMIN
                .with(NOSCRIPT)
                .with(Flags::NO_ASYNC_LOADING)
                .with(Flags::NO_MULTI),
        )
        .complexity("O(N) with N bytes of data")
        .about("1.0.0",
            "",
            "After REPLCONF RDB-ONLY 1, sends an RDB file and closes the connection; otherwise refused",
        ),
    Spec::session("replconf", -1, replconf).action(|args| Some(options(args).map(Action::ConfigureSync)))
        .flags(ADMIN.with(Flags::ALLOW_BUSY))
        .about("3.0.0",
            "[CAPA capability] [RDB-ONLY flag] [RDB-FILTER-ONLY filters] [RDB-SHORT-BACKLEN flag]",
            "Configures the RDB file that SYNC sends; a replica's options are refused",
        ),
]);

/// One option of REPLCONF.
#[derive(Debug, Clone, Copy)]
pub enum SyncOption {
    RdbOnly(bool),
    /// Leaves out the keys, and unless `functions` is set the functions too.
    Filter {
        functions: bool,
    },
    /// `CAPA valkey-rdb`: field TTLs are written in Valkey's encoding.
    Valkey,
    /// Stream nodes are written for Redis 8.8 and Valkey 9.1. Not a capability, which an older node
    /// would ignore.
    ShortBacklen(bool),
    /// `CAPA summary`: a status line that describes the file precedes it.
    Summary,
    /// `CAPA shards`: a shard answers SYNC with [`SHARDED`], and the client then asks all shards.
    Shards,
}

/// The error with which a shard refuses a file that would be taken for the whole cluster's.
pub const SHARDED: &str = "ERR this node has only one shard's keys";

/// The reply to SYNC from a client that expects a replication stream.
pub fn refusal() -> Reply {
    no_replication("SYNC")
}

fn sync(_: &[&[u8]]) -> Result<Effect, Reply> {
    Err(refusal())
}

fn replconf(args: &[&[u8]]) -> Result<Effect, Reply> {
    options(args).and_then(|_| ok(Reply::Ok))
}

fn options(args: &[&[u8]]) -> Result<Vec<SyncOption>, Reply> {
    match args[1..].as_chunks() {
        ([], _) => Err(no_replication("REPLCONF")),
        (pairs, []) => pairs
            .iter()
            .filter_map(|[name, value]| option(name, value).transpose())
            .collect(),
        _ => Err(syntax_error()),
    }
}

/// `None` for a capability that kvd does not use.
fn option(name: &[u8], value: &[u8]) -> Result<Option<SyncOption>, Reply> {
    let (name, value) = (name.to_ascii_lowercase(), value.to_ascii_lowercase());
    Ok(Some(match (name.as_slice(), value.as_slice()) {
        (b"capa", b"valkey-rdb") => SyncOption::Valkey,
        (b"capa", b"summary") => SyncOption::Summary,
        (b"capa", b"shards") => SyncOption::Shards,
        (b"capa", _) => return Ok(None),
        (b"rdb-only", flag) => SyncOption::RdbOnly(integer(flag)? != 0),
        (b"rdb-short-backlen", flag) => SyncOption::ShortBacklen(integer(flag)? != 0),
        (b"rdb-filter-only", b"") => SyncOption::Filter { functions: false },
        (b"rdb-filter-only", b"functions") => SyncOption::Filter { functions: true },
        (b"rdb-filter-only", filter) => {
            let text = format!(
                "ERR Unsupported rdb-filter-only option: {}",
                printable(filter)
            );
            return Err(Reply::error(text));
        }
        _ => return Err(no_replication("REPLCONF")),
    }))
}
