//! Commands about the connection: handshake, authentication and read mode.

use std::time::Duration;

use super::Answer;
use crate::command::args::{
    count, error, integer, is_word, owned, printable, syntax_error, timeout_ms,
};
use crate::command::data::key::database;
use crate::command::session::client::client_name;
use crate::command::session::effect::{Credentials, Effect, Hello, ok};
use crate::command::table::flag_sets::{ALWAYS, FAST, NOSCRIPT};
use crate::command::{Action, Flags, Group, Role, Spec};
use crate::keyspace::Db;
use crate::resp::Reply;

/// Allowed before authentication.
const HANDSHAKE: Flags = ALWAYS
    .with(NOSCRIPT)
    .with(FAST)
    .with(Flags::NO_AUTH)
    .with(Flags::ALLOW_BUSY);

pub(crate) const ROWS: &[Spec] = &Group::Connection.rows([
    Spec::session("ping", -1, ping)
        .flags(Flags::SENTINEL)
        .role(Role::Ping)
        .flags(FAST.with(Flags::WHILE_SUBSCRIBED))
        .about("1.0.0", "[message]", "Returns PONG, or the message"),
    Spec::session("echo", 2, |args| ok(Reply::Bulk(owned(args[1]))))
        .flags(ALWAYS.with(FAST))
        .about("1.0.0", "message", "Returns the message"),
    Spec::session("hello", -1, hello)
        .flags(Flags::ENDS_BATCH)
        .flags(Flags::SENTINEL)
        .flags(HANDSHAKE.with(Flags::CREDENTIALS))
        .about(
            "6.0.0",
            "[protover [AUTH username password] [SETNAME clientname]]",
            "Negotiates the protocol, and optionally authenticates and names the connection",
        ),
    Spec::session("auth", -2, auth)
        .flags(Flags::ENDS_BATCH)
        .flags(Flags::SENTINEL)
        .flags(HANDSHAKE.with(Flags::CREDENTIALS))
        .about(
            "1.0.0",
            "[username] password",
            "Authenticates the connection",
        ),
    Spec::session("quit", -1, |_| Ok(Effect::Quit))
        .flags(Flags::ENDS_BATCH)
        .flags(Flags::SENTINEL)
        .flags(Flags::IMMEDIATE.with(Flags::WHILE_SUBSCRIBED))
        .flags(HANDSHAKE)
        .about("1.0.0", "", "Closes the connection"),
    Spec::session("reset", 1, |_| Ok(Effect::Reset))
        .flags(Flags::ENDS_BATCH)
        .flags(Flags::SENTINEL)
        .flags(Flags::IMMEDIATE.with(Flags::WHILE_SUBSCRIBED))
        .flags(HANDSHAKE)
        .about("6.2.0", "", "Resets the connection to its initial state"),
    Spec::session("select", 2, select)
        .flags(Flags::PREPARES)
        .action(|args| {
            database::parse(args.get(1)?)
                .ok()
                .map(Action::Select)
                .map(Ok)
        })
        .logged_as(&database::LOGGED_SELECT)
        .level_by(database::select_level)
        .role(Role::Select)
        .flags(ALWAYS.with(FAST))
        .about("1.0.0", "index", "Selects one of the sixteen databases"),
    Spec::session("wait", 3, wait)
        .flags(Flags::ENDS_BATCH)
        .flags(Flags::NOSCRIPT_IN_7_0)
        .about(
            "3.0.0",
            "numreplicas timeout",
            "Waits until other members hold the last write, and returns how many do",
        ),
    Spec::session("waitaof", 4, waitaof)
        .flags(Flags::ENDS_BATCH)
        .action(waitaof_action)
        .flags(Flags::NOSCRIPT_IN_7_0)
        .about(
            "7.2.0",
            "numlocal numreplicas timeout",
            "As WAIT, since members sync what they hold; returns 1 for the leader, then the count",
        ),
    Spec::session("readonly", 1, |_| Ok(Effect::ReadOnly))
        .flags(Flags::ENDS_BATCH)
        .flags(ALWAYS.with(FAST).with(Flags::CLUSTER_ONLY))
        .about(
            "3.0.0",
            "",
            "Serves this connection's reads from local state, which may be stale",
        ),
    Spec::session("readwrite", 1, |_| Ok(Effect::ReadWrite))
        .flags(Flags::ENDS_BATCH)
        .flags(ALWAYS.with(FAST).with(Flags::CLUSTER_ONLY))
        .about("3.0.0", "", "Ends READONLY"),
    Spec::session("asking", 1, |_| Ok(Effect::Asking))
        .flags(Flags::ENDS_BATCH)
        .flags(FAST.with(Flags::CLUSTER_ONLY))
        .about("3.0.0", "", "Marks the connection as a cluster client"),
]);

fn ping(args: &[&[u8]]) -> Answer {
    match args {
        [_] => ok(Reply::pong()),
        [_, message] => ok(Reply::Bulk(owned(message))),
        _ => error("ERR wrong number of arguments for 'ping' command"),
    }
}

fn hello(args: &[&[u8]]) -> Answer {
    let mut hello = Hello::default();
    let Some(version) = args.get(1) else {
        return Ok(Effect::Hello(hello));
    };
    hello.protocol = match integer(version) {
        Ok(2) => Some(2),
        Ok(3) => Some(3),
        Ok(_) => return error("NOPROTO unsupported protocol version"),
        Err(_) => return error("ERR Protocol version is not an integer or out of range"),
    };
    let mut rest = &args[2..];
    while let [option, values @ ..] = rest {
        match values {
            [username, password, after @ ..] if is_word(option, "AUTH") => {
                hello.auth = Some(Credentials {
                    username: Some(owned(username)),
                    password: owned(password),
                });
                rest = after;
            }
            [name, after @ ..] if is_word(option, "SETNAME") => {
                hello.name = Some(client_name(name)?);
                rest = after;
            }
            _ => {
                return error(format!(
                    "ERR Syntax error in HELLO option '{}'",
                    printable(option)
                ));
            }
        }
    }
    Ok(Effect::Hello(hello))
}

fn auth(args: &[&[u8]]) -> Answer {
    match args {
        [_, password] => Ok(Effect::Auth(Credentials {
            username: None,
            password: owned(password),
        })),
        [_, username, password] => Ok(Effect::Auth(Credentials {
            username: Some(owned(username)),
            password: owned(password),
        })),
        _ => Err(syntax_error()),
    }
}

/// [`Effect`] cannot name a database, so the server gets a valid SELECT from the row's action.
fn select(args: &[&[u8]]) -> Answer {
    match database::parse(args[1])? {
        Db::FIRST => ok(Reply::Ok),
        _ => Ok(Effect::Refuse {
            cluster: "ERR SELECT is not allowed in cluster mode",
            single: "ERR DB index is out of range",
        }),
    }
}

fn wait(args: &[&[u8]]) -> Answer {
    let replicas = integer(args[1])?;
    let timeout_ms = timeout_ms(args[2])?;
    Ok(Effect::Wait {
        replicas: u64::try_from(replicas).unwrap_or(0),
        timeout: (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms)),
    })
}

/// The leader has synced every acknowledged write, so only the wait for other members remains.
fn waitaof(args: &[&[u8]]) -> Answer {
    if !(0..=1).contains(&integer(args[1])?) {
        return error("ERR value is out of range, value must between 0 and 1");
    }
    count(args[2])?;
    wait(&args[1..])
}

fn waitaof_action(args: &[&[u8]]) -> Option<Result<Action, Reply>> {
    match waitaof(args) {
        Ok(Effect::Wait { replicas, timeout }) => Some(Ok(Action::WaitAof { replicas, timeout })),
        _ => None,
    }
}
