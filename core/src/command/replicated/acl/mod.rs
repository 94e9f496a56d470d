//! Access control lists: the ACL command, the rule language, and the users in the replicated state.
//!
//! The rows are session commands, so a client's arguments never enter the log. The server proposes a
//! rewritten SETUSER instead, whose passwords are hashes (`change`).

mod category;
mod change;
mod command_rules;
mod declared;
mod denial;
mod secrets;
mod selector;
#[cfg(test)]
mod tests;
mod user;
mod users;

use bytes::Bytes;

pub(crate) use self::category::Categories;
pub use self::change::Change;
pub(crate) use self::command_rules::is_only_in_redis;
pub use self::declared::{Declared, Reading};
pub use self::denial::Denial;
pub use self::secrets::redacted;
pub use self::user::{DEFAULT_USER, PasswordHash, User};
pub(crate) use self::users::adopt_users;
pub use self::users::{USERS_KEY, Users};
use crate::command::args::{
    error, integer, is_word, owned, printable, wrong_arity, wrong_subcommand,
};
use crate::command::session::effect::ok;
use crate::command::table::container;
use crate::command::table::flag_sets::{ADMIN, ALWAYS, NOSCRIPT};
use crate::command::{Action, Effect, Flags, Group, Spec};
use crate::level::{OPERATIONS_LEVEL, Redis};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &[container::row("acl", ACL).flags(Flags::NODE_LOCAL).docs(
    Group::Server,
    "6.0.0",
    "",
    "Manages users and permissions",
)];

const ANYONE: Flags = ALWAYS.with(NOSCRIPT);

const ACL: &[Spec] = &Group::Server.rows([
    Spec::session("acl|cat", -2, cat).flags(ANYONE).about(
        "6.0.0",
        "[category]",
        "Lists the categories, or the commands of one",
    ),
    Spec::node("acl|deluser", -3, |args| {
        ask(Change::delete(args.get(2..)?).map(AclRequest::Change))
    })
    .logged_as(&change::LOGGED_DELUSER)
    .flags(ADMIN.with(Flags::NEEDS_QUORUM))
    .level(OPERATIONS_LEVEL)
    .complexity("O(N) with N users")
    .about(
        "6.0.0",
        "username [username ...]",
        "Deletes users and closes their connections on all nodes",
    ),
    Spec::node("acl|dryrun", -4, parse_dry_run)
        .flags(ADMIN)
        .about(
            "7.0.0",
            "username command [arg [arg ...]]",
            "Reports whether a user may run a command",
        ),
    Spec::node("acl|genpass", -2, parse_genpass)
        .flags(ANYONE)
        .about(
            "6.0.0",
            "[bits]",
            "Returns a random password, of 256 bits by default",
        ),
    Spec::node("acl|getuser", 3, |args| {
        ask(Ok(AclRequest::GetUser(owned(args.get(2)?))))
    })
    .flags(ADMIN)
    .complexity("O(N) with N rules")
    .about("6.0.0", "username", "Returns a user's rules"),
    Spec::node("acl|list", 2, |_| ask(Ok(AclRequest::List)))
        .flags(ADMIN)
        .complexity("O(N) with N users")
        .about("6.0.0", "", "Returns the rules of all users"),
    Spec::session("acl|load", 2, refuse_file)
        .flags(ADMIN)
        .about("6.0.0", "", "Refused: there is no ACL file"),
    Spec::node("acl|log", -2, parse_log)
        .flags(ADMIN)
        .complexity("O(N) with N entries")
        .about(
            "6.0.0",
            "[count | RESET]",
            "Returns or clears this node's latest denials",
        ),
    Spec::session("acl|save", 2, refuse_file)
        .flags(ADMIN)
        .about("6.0.0", "", "Refused: users are always durable"),
    Spec::node("acl|setuser", -3, |args| {
        ask(Change::set(args.get(2)?, &args[3..]).map(AclRequest::Change))
    })
    .logged_as(&change::LOGGED_SETUSER)
    .flags(ADMIN.with(Flags::NEEDS_QUORUM))
    .level(OPERATIONS_LEVEL)
    .complexity("O(N) with N users")
    .about(
        "6.0.0",
        "username [rule [rule ...]]",
        "Creates or changes a user on all nodes",
    ),
    Spec::node("acl|users", 2, |_| ask(Ok(AclRequest::Names)))
        .flags(ADMIN)
        .complexity("O(N) with N users")
        .about("6.0.0", "", "Lists the user names"),
    Spec::node("acl|whoami", 2, |_| ask(Ok(AclRequest::WhoAmI)))
        .flags(ANYONE)
        .about("6.0.0", "", "Returns this connection's user name"),
    container::help("acl|help", "6.0.0"),
]);

const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
const LOG_ENTRIES: usize = 10;

/// The most bytes of an argument that an error quotes.
const QUOTED_BYTES_MAX: usize = 128;

/// An operation that needs the node's users.
#[derive(Debug)]
pub enum AclRequest {
    Change(Change),
    GetUser(Bytes),
    List,
    Names,
    WhoAmI,
    DryRun { user: Bytes, args: Vec<Bytes> },
    GeneratePassword { digits: usize },
    Log { count: usize },
    ResetLog,
}

type Parsed = Option<Result<Action, Reply>>;

fn ask(request: Result<AclRequest, Reply>) -> Parsed {
    Some(request.map(Action::Acl))
}

fn parse_dry_run(args: &[&[u8]]) -> Parsed {
    ask(Ok(AclRequest::DryRun {
        user: owned(args.get(2)?),
        args: args[3..].iter().copied().map(owned).collect(),
    }))
}

fn parse_genpass(args: &[&[u8]]) -> Parsed {
    ask(match args.get(2..)? {
        [] => generate_password(PASSWORD_BITS),
        [bits] => integer(bits).and_then(generate_password),
        _ => Err(wrong_subcommand("ACL", args[1])),
    })
}

fn parse_log(args: &[&[u8]]) -> Parsed {
    ask(match args.get(2..)? {
        [] => Ok(AclRequest::Log { count: LOG_ENTRIES }),
        [word] if is_word(word, "RESET") => Ok(AclRequest::ResetLog),
        [count] => integer(count).map(|count| AclRequest::Log {
            count: count.max(0) as usize,
        }),
        _ => Err(wrong_subcommand("ACL", args[1])),
    })
}

/// The reply of ACL DRYRUN for an existing user.
pub fn dry_run(name: &[u8], user: &User, args: &[&[u8]], redis: Redis) -> Reply {
    match crate::command::lookup(args) {
        Err(_) => Reply::error(format!("ERR Command '{}' not found", quoted(args[0]))),
        Ok(spec) if !spec.accepts(args.len()) => wrong_arity(spec),
        Ok(spec) => user
            .check(spec, args)
            .map_or_else(|denial| denial.explanation(name, redis), |()| Reply::Ok),
    }
}

/// An argument as an error shows it.
pub fn quoted(arg: &[u8]) -> String {
    printable(&arg[..arg.len().min(QUOTED_BYTES_MAX)])
}

pub fn no_such_user(name: &[u8]) -> Reply {
    Reply::error(format!("ERR No such user '{}'", quoted(name)))
}

fn generate_password(bits: i64) -> Result<AclRequest, Reply> {
    match bits {
        1..=PASSWORD_BITS_MAX => Ok(AclRequest::GeneratePassword {
            digits: (bits as usize).div_ceil(4),
        }),
        _ => error(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a \
             positive number up to {PASSWORD_BITS_MAX}"
        )),
    }
}

fn cat(args: &[&[u8]]) -> Result<Effect, Reply> {
    let names = match args[2..] {
        [] => Categories::ALL.names().map(Reply::bulk).collect(),
        [name] => {
            let Some(category) = Categories::find(name) else {
                return error(format!("ERR Unknown category '{}'", quoted(name)));
            };
            let rows = crate::command::all().filter(|spec| Categories::of(spec).has(category));
            rows.map(|spec| Reply::bulk(spec.name)).collect()
        }
        _ => return Err(wrong_subcommand("ACL", args[1])),
    };
    ok(Reply::Array(names))
}

fn refuse_file(_: &[&[u8]]) -> Result<Effect, Reply> {
    error(
        "ERR This Redis instance is not configured to use an ACL file. kvd needs none: ACL SETUSER \
         stores users durably on all members.",
    )
}
