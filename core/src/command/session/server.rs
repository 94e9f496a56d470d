//! Server administration: INFO, CONFIG, BACKUP and SHUTDOWN.

use super::Answer;
use crate::command::args::{error, integer, is_word, owned, printable, syntax_error};
use crate::command::replicated::acl::Categories;
use crate::command::session::effect::{Backup, Config, Effect, Shutdown, ok};
use crate::command::table::container;
use crate::command::table::flag_sets::{ADMIN, ALWAYS, FAST, NOSCRIPT};
use crate::command::{Action, Flags, Group, Spec};
use crate::level::Redis;
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Group::Server.rows([
    Spec::session("info", -1, info)
        .flags(Flags::ENDS_BATCH)
        .flags(Flags::SENTINEL)
        .flags(ALWAYS.with(Flags::DANGEROUS))
        .about(
            "1.0.0",
            "[section [section ...]]",
            "Returns the state of the server as text",
        ),
    container::row("config", CONFIG)
        .flags(Flags::NODE_LOCAL)
        .about("2.0.0", "", "Commands about settings"),
    Spec::session("time", 1, |_| Ok(Effect::Time))
        .flags(ALWAYS.with(FAST))
        .about("2.6.0", "", "Returns the time in seconds and microseconds"),
    Spec::node("bgsave", -1, |args| Some(bgsave(args)))
        .flags(Flags::ADMIN.with(NOSCRIPT).with(Flags::NO_ASYNC_LOADING))
        .about(
            "1.0.0",
            "[SCHEDULE]",
            "Starts a backup to this node's backup directory",
        ),
    Spec::session("lastsave", 1, |_| Ok(Effect::LastSave))
        .categories(Categories::ADMIN, Categories::NONE)
        .flags(ALWAYS.with(FAST))
        .about(
            "1.0.0",
            "",
            "Returns the time of this node's last backup, or of its start if it has none",
        ),
    Spec::session("lolwut", -1, lolwut)
        .action(lolwut_action)
        .categories(Categories::READ, Categories::NONE)
        .flags(FAST)
        .about(
            "5.0.0",
            "[VERSION version]",
            "Draws a picture and shows the version",
        ),
    Spec::session("role", 1, |_| Ok(Effect::Role))
        .flags(Flags::SENTINEL)
        .categories(Categories::ADMIN, Categories::NONE)
        .flags(ALWAYS.with(NOSCRIPT).with(FAST).with(Flags::DANGEROUS))
        .about("2.8.12", "", "Returns this node's replication role"),
    Spec::session("shutdown", -1, shutdown)
        .action(shutdown_action)
        .flags(
            ADMIN
                .with(Flags::NO_MULTI)
                .with(Flags::ALLOW_BUSY)
                .with(Flags::NODE_LOCAL),
        )
        .about(
            "1.0.0",
            "[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]",
            "Stops this node",
        ),
    container::row("backup", BACKUP)
        .flags(ADMIN.with(Flags::NO_MULTI))
        .about(
            "kvd 0.1.0",
            "",
            "Online backup commands, used by `kvd snapshot save`",
        ),
]);

const CONFIG: &[Spec] = &Group::Server.rows([
    Spec::session("config|get", -3, config_get)
        .flags(ADMIN)
        .complexity("O(N) with N settings")
        .about(
            "2.0.0",
            "pattern [pattern ...]",
            "Returns the settings whose names match",
        ),
    Spec::session("config|set", -4, config_set)
        .flags(ADMIN)
        .complexity("O(N) with N settings")
        .about(
            "2.0.0",
            "setting value [setting value ...]",
            "Changes settings of this node, all or none",
        ),
    Spec::session("config|resetstat", 2, config_resetstat)
        .flags(ADMIN)
        .about("2.0.0", "", "Sets the counters of INFO to zero"),
    Spec::session("config|rewrite", 2, |_| Ok(Effect::Config(Config::Rewrite)))
        .flags(ADMIN)
        .about(
            "2.8.0",
            "",
            "Refused: kvd never writes its configuration file",
        ),
    container::help("config|help", "5.0.0"),
]);

const BACKUP: &[Spec] = &Group::Server.rows([
    Spec::session("backup|open", 2, |_| Ok(Effect::Backup(Backup::Open)))
        .flags(ADMIN.with(Flags::NO_MULTI))
        .complexity("O(N) with N keys")
        .about(
            "kvd 0.1.0",
            "",
            "Takes a snapshot of all acknowledged writes; returns its log index and size",
        ),
    Spec::session("backup|read", 3, backup_read)
        .flags(ADMIN.with(Flags::NO_MULTI))
        .about(
            "kvd 0.1.0",
            "offset",
            "Returns up to 1 MiB of this connection's snapshot",
        ),
    Spec::session("backup|close", 2, |_| Ok(Effect::Backup(Backup::Close)))
        .flags(ADMIN.with(Flags::NO_MULTI))
        .about(
            "kvd 0.1.0",
            "",
            "Deletes this connection's snapshot, as disconnecting does",
        ),
    container::help("backup|help", "kvd 0.1.0"),
]);

fn info(args: &[&[u8]]) -> Answer {
    Ok(Effect::Info {
        sections: args[1..]
            .iter()
            .map(|arg| printable(arg).to_ascii_lowercase())
            .collect(),
    })
}

fn config_get(args: &[&[u8]]) -> Answer {
    Ok(Effect::Config(Config::Get(
        args[2..].iter().map(|arg| owned(arg)).collect(),
    )))
}

fn config_set(args: &[&[u8]]) -> Answer {
    let (pairs, []) = args[2..].as_chunks::<2>() else {
        return Err(syntax_error());
    };
    Ok(Effect::Config(Config::Set(
        pairs
            .iter()
            .map(|[name, value]| (printable(name).to_ascii_lowercase(), owned(value)))
            .collect(),
    )))
}

fn config_resetstat(_: &[&[u8]]) -> Answer {
    Ok(Effect::Config(Config::ResetStat))
}

/// In Redis, SCHEDULE waits for an AOF rewrite. kvd has none to wait for.
fn bgsave(args: &[&[u8]]) -> Result<Action, Reply> {
    match args {
        [_] => Ok(Action::BackgroundSave),
        [_, option] if is_word(option, "SCHEDULE") => Ok(Action::BackgroundSave),
        _ => Err(syntax_error()),
    }
}

fn lolwut(args: &[&[u8]]) -> Answer {
    // Other arguments size the pictures of Redis 5 and 6.
    if let [_, option, version, ..] = args
        && is_word(option, "VERSION")
    {
        integer(version)?;
    }
    ok(art(Redis::NEWEST))
}

fn lolwut_action(args: &[&[u8]]) -> Option<Result<Action, Reply>> {
    Some(lolwut(args).map(|_| Action::Art))
}

/// The reply of LOLWUT.
pub fn art(redis: Redis) -> Reply {
    let (redis, version) = (redis.version(), env!("CARGO_PKG_VERSION"));
    Reply::text(format!(
        "  [1]--[2]--[3]     one of them leads,\n   |    |    |      two of them agree,\n  \
         ===  ===  ===     three of them remember.\n\nRedis ver. {redis}, kvd ver. {version}\n"
    ))
}

fn shutdown(args: &[&[u8]]) -> Answer {
    let mut shutdown = Shutdown::default();
    let (mut save, mut nosave) = (false, false);
    for option in &args[1..] {
        if is_word(option, "NOSAVE") {
            nosave = true;
        } else if is_word(option, "SAVE") {
            save = true;
        } else if is_word(option, "NOW") {
            shutdown.now = true;
        } else if is_word(option, "FORCE") {
            shutdown.force = true;
        } else if is_word(option, "ABORT") {
            shutdown.abort = true;
        } else {
            return Err(syntax_error());
        }
    }
    if (shutdown.abort && args.len() > 2) || (save && nosave) {
        return Err(syntax_error());
    }
    Ok(Effect::Shutdown(shutdown))
}

fn shutdown_action(args: &[&[u8]]) -> Option<Result<Action, Reply>> {
    let Ok(Effect::Shutdown(shutdown)) = shutdown(args) else {
        return None;
    };
    let has = |option| args.iter().any(|arg| is_word(arg, option));
    if has("SAVE") {
        Some(Ok(Action::SaveAndShutdown(shutdown)))
    } else {
        has("NOSAVE").then_some(Ok(Action::ShutdownWithoutSave(shutdown)))
    }
}

fn backup_read(args: &[&[u8]]) -> Answer {
    match u64::try_from(integer(args[2])?) {
        Ok(offset) => Ok(Effect::Backup(Backup::Read(offset))),
        Err(_) => error("ERR offset is out of range"),
    }
}

/// The reply of TIME, for microseconds since the Unix epoch.
pub fn time_reply(us: u64) -> Reply {
    Reply::Array(
        [us / 1_000_000, us % 1_000_000]
            .map(|part| Reply::bulk(part.to_string()))
            .into(),
    )
}
