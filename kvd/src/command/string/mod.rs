//! String commands that read or replace whole values: GET, SET and their variants.

pub(super) mod counter;
pub(super) mod lcs;
pub(super) mod long_double;
pub(super) mod range;

use crate::command::args::{Deadline, Unit, deadline, error, is_word, syntax_error};
use crate::command::bounded_array::BoundedArray;
use crate::command::flag_sets::{FAST, GROWS};
use crate::command::key::expire;
use crate::command::{Call, Failure, Group, Spec};
use crate::keyspace::{Expire, Txn, View};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &[
    Spec::read("get", 2, get).keys(1, 1, 1).flags(FAST).docs(
        Group::String,
        "1.0.0",
        "key",
        "Returns the value of a key",
    ),
    Spec::write("set", -3, set)
        .keys(1, 1, 1)
        .flags(GROWS)
        .check(check_set)
        .docs(
            Group::String,
            "1.0.0",
            "key value [NX | XX] [GET] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
             PXAT unix-time-milliseconds | KEEPTTL]",
            "Sets the value of a key, with an optional condition and expiry",
        ),
    Spec::write("setnx", 3, setnx)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .docs(
            Group::String,
            "1.0.0",
            "key value",
            "Sets the value of a key that does not exist",
        ),
    Spec::write("setex", 4, setex)
        .keys(1, 1, 1)
        .flags(GROWS)
        .check(check_setex)
        .docs(
            Group::String,
            "2.0.0",
            "key seconds value",
            "Sets the value of a key with an expiry in seconds",
        ),
    Spec::write("psetex", 4, psetex)
        .keys(1, 1, 1)
        .flags(GROWS)
        .check(check_psetex)
        .docs(
            Group::String,
            "2.6.0",
            "key milliseconds value",
            "Sets the value of a key with an expiry in milliseconds",
        ),
    Spec::write("getset", 3, getset)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .docs(
            Group::String,
            "1.0.0",
            "key value",
            "Sets the value of a key and returns the previous value",
        ),
    Spec::write("getex", -2, getex)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(check_getex)
        .docs(
            Group::String,
            "6.2.0",
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
             PXAT unix-time-milliseconds | PERSIST]",
            "Returns the value of a key and changes its expiry",
        ),
    Spec::write("getdel", 2, getdel)
        .keys(1, 1, 1)
        .flags(FAST)
        .docs(
            Group::String,
            "6.2.0",
            "key",
            "Returns the value of a key and deletes it",
        ),
    Spec::read("mget", -2, mget)
        .keys(1, -1, 1)
        .flags(FAST)
        .complexity("O(N) with N keys")
        .docs(
            Group::String,
            "1.0.0",
            "key [key ...]",
            "Returns the values of several keys",
        ),
    Spec::write("mset", -3, mset)
        .keys(1, -1, 2)
        .flags(GROWS)
        .check(check_mset)
        .complexity("O(N) with N keys")
        .docs(
            Group::String,
            "1.0.1",
            "key value [key value ...]",
            "Sets the values of several keys at once",
        ),
    Spec::write("msetnx", -3, msetnx)
        .keys(1, -1, 2)
        .flags(GROWS)
        .check(check_msetnx)
        .complexity("O(N) with N keys")
        .docs(
            Group::String,
            "1.0.1",
            "key value [key value ...]",
            "Sets the values of several keys at once if none of them exists",
        ),
];

type Answer = Result<Reply, Failure>;

/// The value of a key as a reply.
fn bulk_of(view: &View<'_>, key: &[u8]) -> Answer {
    Ok(view.get_string(key)?.into())
}

/// Applies `read` to a key's value without copying it; `None` if the key is missing.
fn read_string<T>(
    view: &View<'_>,
    key: &[u8],
    mut read: impl FnMut(&[u8]) -> T,
) -> Result<Option<T>, Failure> {
    let mut out = None;
    view.string(key, |value| out = Some(read(value)))?;
    Ok(out)
}

/// Sets a key and emits its keyspace events.
fn put(txn: &mut Txn<'_>, key: &[u8], value: &[u8], expire: Expire) -> Result<(), Failure> {
    // An expiry in the past deletes the key.
    txn.set_string(key, value, expire)?;
    txn.tell("set", key);
    if let Expire::At(at_ms) = expire {
        txn.tell("expire", key);
        if at_ms <= txn.replicated_ms() {
            txn.tell("expired", key);
        }
    }
    Ok(())
}

fn get(call: &Call<'_>, view: &View<'_>) -> Answer {
    bulk_of(view, call.args[1])
}

/// MGET answers nil for keys of other types, as Redis does.
fn mget(call: &Call<'_>, view: &View<'_>) -> Answer {
    let mut values = BoundedArray::new(call);
    for key in &call.args[1..] {
        let room = values.push(match bulk_of(view, key) {
            Err(Failure::Answer(_)) => Reply::Null,
            other => other?,
        });
        if !room {
            break;
        }
    }
    values.finish()
}

/// The options of SET.
#[derive(Debug, Default)]
struct SetOptions {
    only_if: Option<Presence>,
    get: bool,
    keep_ttl: bool,
    expire: Option<Deadline>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    Absent,
    Present,
}

impl SetOptions {
    fn parse(args: &[&[u8]]) -> Result<SetOptions, Reply> {
        let mut options = SetOptions::default();
        let mut expire: Option<(Unit, &[u8])> = None;
        let mut rest = args[3..].iter();
        while let Some(option) = rest.next() {
            if is_word(option, "NX") && options.only_if != Some(Presence::Present) {
                options.only_if = Some(Presence::Absent);
            } else if is_word(option, "XX") && options.only_if != Some(Presence::Absent) {
                options.only_if = Some(Presence::Present);
            } else if is_word(option, "GET") {
                options.get = true;
            } else if is_word(option, "KEEPTTL") && expire.is_none() {
                options.keep_ttl = true;
            } else {
                expire = Some(expiry_option(option, &mut rest, expire)?);
                if options.keep_ttl {
                    return Err(syntax_error());
                }
            }
        }
        if let Some((unit, value)) = expire {
            options.expire = Some(deadline(value, unit, "set")?);
        }
        Ok(options)
    }
}

/// Parses EX, PX, EXAT or PXAT with its value. Redis allows repeating one, but not mixing them.
fn expiry_option<'a>(
    option: &[u8],
    rest: &mut std::slice::Iter<'_, &'a [u8]>,
    before: Option<(Unit, &'a [u8])>,
) -> Result<(Unit, &'a [u8]), Reply> {
    let unit = Unit::from_option(option).ok_or_else(syntax_error)?;
    if before.is_some_and(|(other, _)| other != unit) {
        return Err(syntax_error());
    }
    let value = rest.next().ok_or_else(syntax_error)?;
    Ok((unit, value))
}

fn check_set(args: &[&[u8]]) -> Result<(), Reply> {
    SetOptions::parse(args).map(|_| ())
}

fn set(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let options = SetOptions::parse(call.args)?;
    let (key, value) = (call.args[1], call.args[2]);
    let expire = match options.expire {
        Some(deadline) => Expire::At(deadline.resolve(txn.view().now_ms(), "set")?),
        None if options.keep_ttl => Expire::Keep,
        None => Expire::Clear,
    };
    let old = if options.get {
        Some(bulk_of(&txn.view(), key)?)
    } else {
        None
    };
    if let Some(wanted) = options.only_if
        && txn.view().exists(key)? != (wanted == Presence::Present)
    {
        return Ok(old.unwrap_or(Reply::Null));
    }
    put(txn, key, value, expire)?;
    Ok(old.unwrap_or(Reply::Ok))
}

fn setnx(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, value) = (call.args[1], call.args[2]);
    if txn.view().exists(key)? {
        return Ok(Reply::Int(0));
    }
    put(txn, key, value, Expire::Clear)?;
    Ok(Reply::Int(1))
}

fn check_setex(args: &[&[u8]]) -> Result<(), Reply> {
    deadline(args[2], Unit::Ex, "setex").map(|_| ())
}

fn setex(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    set_for(call, txn, Unit::Ex, "setex")
}

fn check_psetex(args: &[&[u8]]) -> Result<(), Reply> {
    deadline(args[2], Unit::Px, "psetex").map(|_| ())
}

fn psetex(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    set_for(call, txn, Unit::Px, "psetex")
}

fn set_for(call: &Call<'_>, txn: &mut Txn<'_>, unit: Unit, command: &str) -> Answer {
    let at_ms = deadline(call.args[2], unit, command)?.resolve(txn.view().now_ms(), command)?;
    put(txn, call.args[1], call.args[3], Expire::At(at_ms))?;
    Ok(Reply::Ok)
}

fn getset(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let old = bulk_of(&txn.view(), call.args[1])?;
    put(txn, call.args[1], call.args[2], Expire::Clear)?;
    Ok(old)
}

fn getdel(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let old = bulk_of(&txn.view(), call.args[1])?;
    if txn.delete(call.args[1])? {
        txn.tell("del", call.args[1]);
    }
    Ok(old)
}

/// The option of GETEX. The expiry stays unparsed, because Redis looks up the key first.
enum GetexOption<'a> {
    None,
    Persist,
    Expire(Unit, &'a [u8]),
}

impl<'a> GetexOption<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<GetexOption<'a>, Reply> {
        let mut expire = None;
        let mut persist = false;
        let mut rest = args[2..].iter();
        while let Some(option) = rest.next() {
            if is_word(option, "PERSIST") && expire.is_none() {
                persist = true;
            } else {
                expire = Some(expiry_option(option, &mut rest, expire)?);
                if persist {
                    return Err(syntax_error());
                }
            }
        }
        Ok(match expire {
            Some((unit, value)) => GetexOption::Expire(unit, value),
            None if persist => GetexOption::Persist,
            None => GetexOption::None,
        })
    }
}

fn check_getex(args: &[&[u8]]) -> Result<(), Reply> {
    GetexOption::parse(args).map(|_| ())
}

fn getex(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let option = GetexOption::parse(call.args)?;
    let key = call.args[1];
    let value = bulk_of(&txn.view(), key)?;
    if value == Reply::Null {
        return Ok(value);
    }
    match option {
        GetexOption::None => {}
        GetexOption::Persist => {
            expire::clear(txn, key)?;
        }
        GetexOption::Expire(unit, arg) => {
            let at_ms = deadline(arg, unit, "getex")?.resolve(txn.view().now_ms(), "getex")?;
            // An expiry in the past deletes the key.
            txn.set_expiry(key, Some(at_ms))?;
            let is_over = at_ms <= txn.replicated_ms();
            txn.tell(if is_over { "del" } else { "expire" }, key);
        }
    }
    Ok(value)
}

fn check_mset(args: &[&[u8]]) -> Result<(), Reply> {
    check_pairs(args, "mset")
}

fn check_msetnx(args: &[&[u8]]) -> Result<(), Reply> {
    check_pairs(args, "msetnx")
}

fn check_pairs(args: &[&[u8]], command: &str) -> Result<(), Reply> {
    if args.len().is_multiple_of(2) {
        return error(format!(
            "ERR wrong number of arguments for '{command}' command"
        ));
    }
    Ok(())
}

fn mset(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    check_mset(call.args)?;
    set_pairs(call, txn)?;
    Ok(Reply::Ok)
}

fn msetnx(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    check_msetnx(call.args)?;
    for pair in call.args[1..].chunks_exact(2) {
        if txn.view().exists(pair[0])? {
            return Ok(Reply::Int(0));
        }
    }
    set_pairs(call, txn)?;
    Ok(Reply::Int(1))
}

fn set_pairs(call: &Call<'_>, txn: &mut Txn<'_>) -> Result<(), Failure> {
    for pair in call.args[1..].chunks_exact(2) {
        put(txn, pair[0], pair[1], Expire::Clear)?;
    }
    Ok(())
}
