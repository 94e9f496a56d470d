//! CLIENT and its subcommands, including client tracking.

use std::time::Duration;

use bytes::Bytes;

use super::Answer;
use crate::command::args::{
    at_least, error, integer, is_plain, is_word, keyword, owned, printable, syntax_error,
    timeout_ms, wrong_subcommand,
};
use crate::command::replicated::acl::{DEFAULT_USER, no_such_user};
use crate::command::session::effect::{
    Caching, Client, ClientKind, Effect, KillFilter, LibraryInfo, ReplyMode, TrackingOptions,
    Unblocked, ok,
};
use crate::command::table::container;
use crate::command::table::flag_sets::{ADMIN, ALWAYS, NOSCRIPT};
use crate::command::{Action, Flags, Group, Spec};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &[container::row("client", CLIENT)
    .flags(Flags::CLIENT_CONTROL.with(Flags::NODE_LOCAL))
    .docs(
        Group::Connection,
        "2.4.0",
        "",
        "Commands about this connection and the others",
    )];

const CLIENT: &[Spec] = &Group::Connection.rows([
    Spec::session("client|id", 2, |_| Ok(Effect::Client(Client::Id)))
        .flags(Flags::SENTINEL)
        .flags(ALWAYS.with(NOSCRIPT))
        .about("5.0.0", "", "Returns the client id"),
    Spec::session("client|info", 2, |_| Ok(Effect::Client(Client::Info)))
        .flags(Flags::ENDS_BATCH)
        .flags(Flags::SENTINEL)
        .flags(ALWAYS.with(NOSCRIPT))
        .about("6.2.0", "", "Describes this connection"),
    Spec::session("client|list", -2, client_list)
        .flags(ADMIN)
        .complexity("O(N) with N connections")
        .about(
            "2.4.0",
            "[TYPE type | ID client-id [client-id ...]]",
            "Lists the connections",
        ),
    Spec::session("client|setname", 3, client_setname)
        .flags(Flags::SENTINEL)
        .flags(ALWAYS.with(NOSCRIPT))
        .about("2.6.9", "connection-name", "Names this connection"),
    Spec::session("client|getname", 2, |_| Ok(Effect::Client(Client::GetName)))
        .flags(Flags::SENTINEL)
        .flags(ALWAYS.with(NOSCRIPT))
        .about("2.6.9", "", "Returns this connection's name"),
    Spec::session("client|setinfo", 4, client_setinfo)
        .flags(Flags::SENTINEL)
        .flags(ALWAYS.with(NOSCRIPT))
        .about(
            "7.2.0",
            "LIB-NAME libname | LIB-VER libver",
            "Sets the name or version of the client library",
        ),
    Spec::session("client|kill", -3, client_kill)
        .action(|args| kill_action(args).map(Ok))
        .flags(ADMIN)
        .complexity("O(N) with N connections")
        .about(
            "2.4.0",
            "ip:port | [ID client-id] [TYPE type] [USER username] [ADDR ip:port] [LADDR ip:port] \
             [SKIPME yesno] [MAXAGE seconds]",
            "Closes connections",
        ),
    Spec::session("client|reply", 3, client_reply)
        .flags(Flags::ENDS_BATCH)
        .flags(Flags::SENTINEL)
        .flags(ALWAYS.with(NOSCRIPT).with(Flags::NO_MULTI))
        .about(
            "3.2.0",
            "ON | OFF | SKIP",
            "Turns replies on or off, or skips the next one",
        ),
    Spec::session("client|no-evict", 3, client_no)
        .action(|args| Some(yes_or_no(args[2], "ON", "OFF").map(Action::NoEvict)))
        .flags(Flags::SENTINEL)
        .flags(ADMIN)
        .about(
            "7.0.0",
            "ON | OFF",
            "Changes nothing: clients are not evicted",
        ),
    Spec::session("client|no-touch", 3, client_no)
        .action(|args| Some(yes_or_no(args[2], "ON", "OFF").map(Action::NoTouch)))
        .flags(Flags::SENTINEL)
        .flags(ALWAYS.with(NOSCRIPT))
        .about(
            "7.2.0",
            "ON | OFF",
            "Changes nothing: access times are not recorded",
        ),
    Spec::session("client|tracking", -3, tracking)
        .flags(Flags::ENDS_BATCH)
        .flags(Flags::SENTINEL)
        .flags(ALWAYS.with(NOSCRIPT).with(Flags::TRACKING_CONTROL))
        .complexity("O(1), and O(N) with N keys for each invalidation")
        .about(
            "6.0.0",
            "OFF | ON [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] \
             [OPTOUT] [NOLOOP]",
            "Turns invalidation messages for client-side caching on or off",
        ),
    Spec::session("client|caching", 3, caching)
        .flags(Flags::PREPARES)
        .flags(ALWAYS.with(NOSCRIPT).with(Flags::TRACKING_CONTROL))
        .about(
            "6.0.0",
            "YES | NO",
            "Sets whether the keys of the next command are tracked",
        ),
    Spec::session("client|getredir", 2, getredir)
        .flags(ALWAYS.with(NOSCRIPT))
        .about(
            "6.0.0",
            "",
            "Returns the id of the client that receives this connection's invalidations",
        ),
    Spec::session("client|trackinginfo", 2, trackinginfo)
        .flags(Flags::ENDS_BATCH)
        .flags(ALWAYS.with(NOSCRIPT))
        .about("6.2.0", "", "Returns this connection's tracking options"),
    Spec::session("client|capa", -3, client_capa)
        .flags(Flags::ENDS_BATCH)
        .flags(ALWAYS.with(NOSCRIPT).with(Flags::FROM_VALKEY))
        .about(
            "8.0.0",
            "capability [capability ...]",
            "Declares client capabilities; `redirect` enables -REDIRECT to the leader",
        ),
    Spec::session("client|pause", -3, client_pause)
        .flags(ADMIN)
        .about(
            "3.0.0",
            "timeout [WRITE | ALL]",
            "Pauses all commands, or only writes, on this node",
        ),
    Spec::session("client|unpause", 2, |_| Ok(Effect::Client(Client::Unpause)))
        .flags(ADMIN)
        .complexity("O(N) with N held clients")
        .about("6.2.0", "", "Ends a pause"),
    Spec::session("client|unblock", -3, client_unblock)
        .flags(ADMIN)
        .complexity("O(log N) with N connections")
        .about(
            "5.0.0",
            "client-id [TIMEOUT | ERROR]",
            "Unblocks a waiting client, as if by a timeout or with an error",
        ),
    container::help("client|help", "5.0.0"),
]);

pub(crate) fn client_name(arg: &[u8]) -> Result<Bytes, Reply> {
    if !is_plain(arg) {
        return error("ERR Client names cannot contain spaces, newlines or special characters.");
    }
    Ok(owned(arg))
}

fn client_setname(args: &[&[u8]]) -> Answer {
    Ok(Effect::Client(Client::SetName(client_name(args[2])?)))
}

fn client_setinfo(args: &[&[u8]]) -> Answer {
    let (info, name) = if is_word(args[2], "LIB-NAME") {
        (LibraryInfo::Name, "lib-name")
    } else if is_word(args[2], "LIB-VER") {
        (LibraryInfo::Version, "lib-ver")
    } else {
        return error(format!("ERR Unrecognized option '{}'", printable(args[2])));
    };
    if !is_plain(args[3]) {
        return error(format!(
            "ERR {name} cannot contain spaces, newlines or special characters."
        ));
    }
    Ok(Effect::Client(Client::SetInfo(info, owned(args[3]))))
}

fn client_list(args: &[&[u8]]) -> Answer {
    let (mut ids, mut kind) = (None, None);
    match &args[2..] {
        [] => {}
        [option, name] if is_word(option, "TYPE") => {
            kind = Some(client_kind(name)?);
        }
        [option, numbers @ ..] if is_word(option, "ID") && !numbers.is_empty() => {
            let id = |arg: &&[u8]| at_least(1, arg, "ERR Invalid client ID");
            ids = Some(numbers.iter().map(id).collect::<Result<_, _>>()?);
        }
        _ => return Err(syntax_error()),
    }
    Ok(Effect::Client(Client::List { ids, kind }))
}

/// The filters of CLIENT KILL for which the public [`KillFilter`] has no field.
#[derive(Debug, Default, PartialEq)]
pub struct ExtraFilters {
    pub user: Option<Bytes>,
    /// MAXAGE: younger connections are spared.
    pub age: Option<Duration>,
}

/// The action of a valid CLIENT KILL that an [`Effect`] cannot express.
fn kill_action(args: &[&[u8]]) -> Option<Action> {
    let (filter, extra) = kill_filter(&args[2..]).ok()?;
    (extra != ExtraFilters::default()).then_some(Action::Kill(filter, extra))
}

fn client_kill(args: &[&[u8]]) -> Answer {
    if let [addr] = args[2..] {
        return Ok(Effect::Client(Client::KillAddr(printable(addr))));
    }
    match kill_filter(&args[2..])? {
        (_, ExtraFilters { age: Some(_), .. }) => Err(syntax_error()),
        (
            _,
            ExtraFilters {
                user: Some(user), ..
            },
        ) if user != DEFAULT_USER => Err(no_such_user(&user)),
        (filter, _) => Ok(Effect::Client(Client::Kill(filter))),
    }
}

fn kill_filter(options: &[&[u8]]) -> Result<(KillFilter, ExtraFilters), Reply> {
    let mut extra = ExtraFilters::default();
    let mut filter = KillFilter {
        id: None,
        addr: None,
        local_addr: None,
        kind: None,
        skip_me: true,
    };
    let (pairs, []) = options.as_chunks::<2>() else {
        return Err(syntax_error());
    };
    for &[option, value] in pairs {
        if is_word(option, "ID") {
            filter.id = Some(at_least(
                1,
                value,
                "ERR client-id should be greater than 0",
            )?);
        } else if is_word(option, "ADDR") {
            filter.addr = Some(printable(value));
        } else if is_word(option, "LADDR") {
            filter.local_addr = Some(printable(value));
        } else if is_word(option, "TYPE") {
            filter.kind = Some(client_kind(value)?);
        } else if is_word(option, "USER") {
            extra.user = Some(owned(value));
        } else if is_word(option, "MAXAGE") {
            extra.age = Some(max_age(value)?);
        } else if is_word(option, "SKIPME") {
            filter.skip_me = yes_or_no(value, "yes", "no")?;
        } else {
            return Err(syntax_error());
        }
    }
    Ok((filter, extra))
}

fn max_age(seconds: &[u8]) -> Result<Duration, Reply> {
    match integer(seconds) {
        Ok(seconds @ 1..) => Ok(Duration::from_secs(seconds as u64)),
        Ok(_) => error("ERR maxage should be greater than 0"),
        Err(_) => error("ERR maxage is not an integer or out of range"),
    }
}

fn yes_or_no(value: &[u8], yes: &str, no: &str) -> Result<bool, Reply> {
    keyword(value, &[(yes, true), (no, false)]).ok_or_else(syntax_error)
}

/// NO-EVICT only shows in CLIENT LIST, since kvd evicts no clients.
fn client_no(args: &[&[u8]]) -> Answer {
    yes_or_no(args[2], "ON", "OFF")?;
    ok(Reply::Ok)
}

fn client_reply(args: &[&[u8]]) -> Answer {
    let mode = match args[2] {
        mode if is_word(mode, "ON") => ReplyMode::On,
        mode if is_word(mode, "OFF") => ReplyMode::Off,
        mode if is_word(mode, "SKIP") => ReplyMode::Skip,
        _ => return Err(syntax_error()),
    };
    Ok(Effect::ReplyMode(mode))
}

/// Unknown capabilities are ignored, since newer clients may send more.
fn client_capa(args: &[&[u8]]) -> Answer {
    if args[2..].iter().any(|name| is_word(name, "REDIRECT")) {
        return Ok(Effect::Client(Client::Redirectable));
    }
    ok(Reply::Ok)
}

fn client_pause(args: &[&[u8]]) -> Answer {
    let all = match args[3..] {
        [] => true,
        [mode] if is_word(mode, "ALL") => true,
        [mode] if is_word(mode, "WRITE") => false,
        [_] => return error("ERR CLIENT PAUSE mode must be WRITE or ALL"),
        _ => return Err(wrong_subcommand("CLIENT", args[1])),
    };
    let ms = timeout_ms(args[2])?;
    // Capped at a few centuries, so that adding it to an instant cannot overflow.
    let time = Duration::from_millis(ms.min(1 << 43));
    Ok(Effect::Client(Client::Pause { time, all }))
}

fn client_unblock(args: &[&[u8]]) -> Answer {
    let with = match args[3..] {
        [] => Unblocked::Timeout,
        [word] if is_word(word, "TIMEOUT") => Unblocked::Timeout,
        [word] if is_word(word, "ERROR") => Unblocked::Error,
        [_] => return error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        _ => return Err(wrong_subcommand("CLIENT", args[1])),
    };
    match u64::try_from(integer(args[2])?) {
        Ok(id) => Ok(Effect::Client(Client::Unblock { id, with })),
        // Client ids are never negative.
        Err(_) => ok(Reply::Int(0)),
    }
}

fn client_kind(name: &[u8]) -> Result<ClientKind, Reply> {
    [
        ("normal", ClientKind::Normal),
        ("slave", ClientKind::Replica),
        ("replica", ClientKind::Replica),
        ("pubsub", ClientKind::PubSub),
        ("master", ClientKind::Master),
    ]
    .into_iter()
    .find_map(|(word, kind)| is_word(name, word).then_some(kind))
    .ok_or_else(|| Reply::error(format!("ERR Unknown client type '{}'", printable(name))))
}

fn tracking(args: &[&[u8]]) -> Answer {
    let mut options = TrackingOptions::default();
    let mut rest = &args[3..];
    while let [option, after @ ..] = rest {
        rest = after;
        match after {
            [number, after @ ..] if is_word(option, "REDIRECT") => {
                rest = after;
                if options.redirect.is_some_and(|client| client != 0) {
                    return error("ERR A client can only redirect to a single other client");
                }
                options.redirect = Some(integer(number)?);
            }
            [prefix, after @ ..] if is_word(option, "PREFIX") => {
                rest = after;
                options.prefixes.push(Bytes::copy_from_slice(prefix));
            }
            _ if is_word(option, "BCAST") => options.broadcast = true,
            _ if is_word(option, "OPTIN") => options.opt_in = true,
            _ if is_word(option, "OPTOUT") => options.opt_out = true,
            _ if is_word(option, "NOLOOP") => options.no_loop = true,
            _ => return Err(syntax_error()),
        }
    }
    Ok(Effect::Caching(match yes_or_no(args[2], "ON", "OFF")? {
        true => Caching::Begin(options),
        false => Caching::End,
    }))
}

fn caching(args: &[&[u8]]) -> Answer {
    let wanted = keyword(args[2], &[("YES", true), ("NO", false)]);
    Ok(Effect::Caching(Caching::Next(wanted)))
}

fn getredir(_: &[&[u8]]) -> Answer {
    Ok(Effect::Caching(Caching::Redirection))
}

fn trackinginfo(_: &[&[u8]]) -> Answer {
    Ok(Effect::Caching(Caching::Info))
}
