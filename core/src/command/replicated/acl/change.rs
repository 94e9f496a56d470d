//! ACL SETUSER and DELUSER: checked and rewritten by the node that receives them, then applied by all.
//!
//! ```text
//! ACL SETUSER name record rule*
//! ACL DELUSER name+
//! ```
//!
//! `record` is the user to start from if there is none of that name. It carries what the receiving
//! node's settings contribute, so that applying the entry needs no local state.

use super::command_rules::check_name;
use super::denial::RuleError;
use super::quoted;
use super::secrets::without_password;
use super::selector::{edit_rules, inner_rules, is_separator};
use super::user::{DEFAULT_USER, PasswordHash, User};
use super::users::{Records, USERS_KEY, decode_user, encode_user};
use crate::command::args::{error, is_word, syntax_error};
use crate::command::{Answer, Call, Failure, Flags, Spec};
use crate::keyspace::{self, Txn};
use crate::level::OPERATIONS_LEVEL;
use crate::resp::{Reply, refusal};

/// The limit on one user, and on one request. Parsing rules takes quadratic time.
const USER_BYTES_MAX: usize = 64 << 10;

/// The limit on all users, since every change rewrites them.
pub(super) const USERS_BYTES_MAX: u64 = 4 << 20;

pub(super) static LOGGED_SETUSER: Spec = Spec::write("acl|setuser", -4, set_user)
    .flags(Flags::ADMIN)
    .level(OPERATIONS_LEVEL);

pub(super) static LOGGED_DELUSER: Spec = Spec::write("acl|deluser", -3, delete_users)
    .flags(Flags::ADMIN)
    .level(OPERATIONS_LEVEL);

/// A checked change. It holds no clear password.
#[derive(Debug)]
pub enum Change {
    Set { name: Vec<u8>, rules: Vec<Vec<u8>> },
    Delete(Vec<Vec<u8>>),
}

impl Change {
    pub(super) fn set(name: &[u8], args: &[&[u8]]) -> Result<Self, Reply> {
        Ok(Change::Set {
            name: name.to_vec(),
            rules: Self::checked_rules(name, args)?,
        })
    }

    /// The rules as they are logged: passwords are hashed, and selectors are single rules.
    pub(super) fn checked_rules(name: &[u8], args: &[&[u8]]) -> Result<Vec<Vec<u8>>, Reply> {
        if name.iter().any(is_separator) {
            return error("ERR Usernames can't contain spaces or null characters");
        }
        check_size(name.len() + args.iter().map(|arg| arg.len() + 1).sum::<usize>())?;
        let rules = edit_rules(join_selectors(args)?, &mut remove_database_rules)?;
        let rules: Vec<_> = rules.into_iter().map(hashed).collect();
        // An invalid rule may be a mistyped password, so it must not get as far as the log.
        let mut trial = User::default();
        for rule in &rules {
            let named = match inner_rules(rule) {
                Some(mut inner) => inner.try_for_each(check_name),
                None => check_name(rule),
            };
            match named.and_then(|()| trial.apply(rule)) {
                Ok(()) | Err(RuleError::NoSuchPassword) => {}
                Err(error) => return Err(error.reply(rule)),
            }
        }
        Ok(rules)
    }

    pub(super) fn delete(names: &[&[u8]]) -> Result<Self, Reply> {
        if names.contains(&DEFAULT_USER) {
            return error("ERR The 'default' user cannot be removed");
        }
        Ok(Change::Delete(
            names.iter().map(|name| name.to_vec()).collect(),
        ))
    }

    /// The command for the log. With `all_channels`, new users and selectors start with `&*`.
    pub fn logged(self, requirepass: Option<&str>, all_channels: bool) -> Vec<Vec<u8>> {
        let (name, mut rules) = match self {
            Change::Delete(names) => return [vec!["ACL".into(), "DELUSER".into()], names].concat(),
            Change::Set { name, rules } => (name, rules),
        };
        let mut initial = match &name[..] {
            DEFAULT_USER => User::local_default(requirepass),
            _ => User::default(),
        };
        if all_channels {
            initial.apply(b"&*").expect("the rule is valid");
            rules = with_all_channels(rules);
        }
        let args = vec!["ACL".into(), "SETUSER".into(), name, encode_user(&initial)];
        [args, rules].concat()
    }
}

/// Adds `&*` wherever a selector or the user starts afresh.
pub(super) fn with_all_channels(rules: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut changed = Vec::new();
    for rule in rules {
        match &rule[..] {
            [b'(', rest @ ..] => changed.push([b"(&* ", rest].concat()),
            word if is_word(word, "reset") => changed.extend([rule, "&*".into()]),
            _ => changed.push(rule),
        }
    }
    changed
}

/// Removes Valkey's rules about databases, if they end by allowing all. They never reach the log, so
/// that members of any version can apply the rest.
fn remove_database_rules(rules: &mut Vec<Vec<u8>>) -> Result<(), Reply> {
    let restricts = |rule: &[u8]| {
        is_word(rule, "resetdbs") || rule.get(..3).is_some_and(|start| is_word(start, "db="))
    };
    let lifts = |rule: &[u8]| is_word(rule, "alldbs") || is_word(rule, "reset");
    match rules.iter().rfind(|rule| restricts(rule) || lifts(rule)) {
        Some(last) if restricts(last) => return Err(RuleError::Databases.reply(last)),
        _ => rules.retain(|rule| !restricts(rule) && !is_word(rule, "alldbs")),
    }
    Ok(())
}

/// Makes one rule of each selector that spans several arguments.
pub(super) fn join_selectors(mut args: &[&[u8]]) -> Result<Vec<Vec<u8>>, Reply> {
    let mut rules = Vec::new();
    while let Some(first) = args.first() {
        let ends_rule = |arg: &&[u8]| !first.starts_with(b"(") || arg.ends_with(b")");
        let Some(last) = args.iter().position(ends_rule) else {
            let first = quoted(&without_password(first));
            return error(format!(
                "ERR Unmatched parenthesis in acl selector starting at '{first}'."
            ));
        };
        rules.push(args[..=last].join(&b' '));
        args = &args[last + 1..];
    }
    Ok(rules)
}

fn hashed(rule: Vec<u8>) -> Vec<u8> {
    match &rule[..] {
        [b'>', password @ ..] => PasswordHash::of(password).rule(b'#'),
        [b'<', password @ ..] => PasswordHash::of(password).rule(b'!'),
        _ => rule,
    }
}

pub(super) fn check_size(bytes: usize) -> Result<(), Reply> {
    match bytes {
        ..=USER_BYTES_MAX => Ok(()),
        _ => error(format!(
            "ERR the user's name and rules are longer than {USER_BYTES_MAX} bytes"
        )),
    }
}

fn set_user(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (name, initial, rules) = (call.args[2], call.args[3], &call.args[4..]);
    if name.iter().any(is_separator) {
        return Err(syntax_error().into());
    }
    let stored = txn.view().system(USERS_KEY)?.unwrap_or_default();
    let mut records = Records::decode(&stored).ok_or_else(damaged)?;
    records.version += 1;
    let mut user = match records.by_name.get(name) {
        Some(record) => decode_user(record).ok_or_else(damaged)?,
        None => {
            let mut user = decode_user(initial).ok_or_else(syntax_error)?;
            user.id = records.version;
            user
        }
    };
    for rule in rules {
        user.apply(rule).map_err(|error| error.reply(rule))?;
    }
    let record = encode_user(&user);
    check_size(name.len() + record.len())?;
    records.by_name.insert(name, &record);
    let (changed, limit) = (
        records.encode(),
        USERS_BYTES_MAX.min(txn.limits().value_bytes_max),
    );
    if changed.len() as u64 > limit {
        txn.exceeded_limit.set(Some(limit));
        return refusal(format!(
            "ERR all users together are longer than {limit} bytes"
        ));
    }
    txn.set_system(USERS_KEY, Some(&changed));
    Ok(Reply::Ok)
}

fn delete_users(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let stored = txn.view().system(USERS_KEY)?.unwrap_or_default();
    let mut records = Records::decode(&stored).ok_or_else(damaged)?;
    let names = call.args[2..].iter();
    let deleted = names
        .filter_map(|name| records.by_name.remove(name))
        .count();
    if deleted > 0 {
        records.version += 1;
        txn.set_system(USERS_KEY, Some(&records.encode()));
    }
    Ok(Reply::Int(deleted as i64))
}

fn damaged() -> Failure {
    keyspace::Failure::corrupt("the stored users are not readable").into()
}
