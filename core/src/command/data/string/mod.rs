//! String commands that read or replace whole values: GET, SET and their variants.

pub(crate) mod bounded_counter;
pub(crate) mod compare;
pub(crate) mod counter;
pub(crate) mod lcs;
pub(crate) mod long_double;
mod options;
pub(crate) mod range;
#[cfg(test)]
mod tests;

use self::compare::Comparison;
use self::options::{Condition, SetOptions, expiry_option};
use crate::command::args::{Unit, deadline, error, integer, is_word, pairs, syntax_error};
use crate::command::data::key::expire;
use crate::command::reply::range_reply::{RangeReply, Written, streamed_read};
use crate::command::table::columns::MovableKeys;
use crate::command::table::flag_sets::{FAST, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Flags, Group, Role, Spec};
use crate::keyspace::{self, Expire, Txn, View};
use crate::level::DATA_TYPES_LEVEL;
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Group::String.rows([
    Spec::read("get", 2, get)
        .streamed(write_value)
        .role(Role::Get)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("1.0.0", "key", "Returns the value of a key"),
    Spec::write("set", -3, set)
        .level_by(options::set_level)
        .access_by(set_access)
        .keys(1, 1, 1)
        .flags(GROWS)
        .check(check_set)
        .about(
            "1.0.0",
            "key value [NX | XX | IFEQ expected | IFNE other | IFDEQ digest | IFDNE other-digest] \
             [GET] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
             PXAT unix-time-milliseconds | KEEPTTL]",
            "Sets the value of a key, with an optional condition and expiry",
        ),
    Spec::write("setnx", 3, setnx)
        .access(KeyFlags::CREATE)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .about(
            "1.0.0",
            "key value",
            "Sets the value of a key that does not exist",
        ),
    Spec::write("setex", 4, setex)
        .access(KeyFlags::OVERWRITE)
        .keys(1, 1, 1)
        .flags(GROWS)
        .check(|args| deadline(args[2], Unit::Ex, "setex").map(drop))
        .about(
            "2.0.0",
            "key seconds value",
            "Sets the value of a key with an expiry in seconds",
        ),
    Spec::write("psetex", 4, psetex)
        .access(KeyFlags::OVERWRITE)
        .keys(1, 1, 1)
        .flags(GROWS)
        .check(|args| deadline(args[2], Unit::Px, "psetex").map(drop))
        .about(
            "2.6.0",
            "key milliseconds value",
            "Sets the value of a key with an expiry in milliseconds",
        ),
    Spec::write("getset", 3, getset)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .about(
            "1.0.0",
            "key value",
            "Sets the value of a key and returns the previous value",
        ),
    Spec::write("getex", -2, getex)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| GetexOption::parse(args).map(drop))
        .about(
            "6.2.0",
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
             PXAT unix-time-milliseconds | PERSIST]",
            "Returns the value of a key and changes its expiry",
        ),
    Spec::write("getdel", 2, getdel)
        .access(KeyFlags::POP)
        .keys(1, 1, 1)
        .flags(FAST)
        .about("6.2.0", "key", "Returns the value of a key and deletes it"),
    streamed_read!("mget", -2, mget)
        .keys(1, -1, 1)
        .flags(FAST)
        .complexity("O(N) with N keys")
        .about(
            "1.0.0",
            "key [key ...]",
            "Returns the values of several keys",
        ),
    Spec::write("mset", -3, mset)
        .access(KeyFlags::OVERWRITE)
        .keys(1, -1, 2)
        .flags(GROWS)
        .check(|args| pairs(args, 1).map(drop))
        .complexity("O(N) with N keys")
        .about(
            "1.0.1",
            "key value [key value ...]",
            "Sets the values of several keys at once",
        ),
    Spec::write("msetnx", -3, msetnx)
        .access(KeyFlags::CREATE)
        .keys(1, -1, 2)
        .flags(GROWS)
        .check(|args| pairs(args, 1).map(drop))
        .complexity("O(N) with N keys")
        .about(
            "1.0.1",
            "key value [key value ...]",
            "Sets the values of several keys at once if none of them exists",
        ),
    Spec::write("msetex", -4, msetex)
        .access(KeyFlags::OVERWRITE)
        .movable_keys(MovableKeys::CountedPairs)
        .flags(GROWS.with(Flags::FROM_VALKEY))
        .check(|args| parse_msetex(args).map(drop))
        .complexity("O(N) with N keys")
        .level(DATA_TYPES_LEVEL)
        .about(
            "9.1.0",
            "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | \
             EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
            "Sets the values of several keys at once, with an optional condition and expiry",
        ),
]);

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

fn write_value(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    if !reply.string(view, call.args[1], |len| 0..len)?? {
        reply.element(Reply::Null)?;
    }
    Ok(())
}

/// MGET answers nil for keys of other types, as Redis does.
fn mget(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    let keys = &call.args[1..];
    reply.array(keys.len() as u64)?;
    for key in keys {
        match reply.string(view, key, |len| 0..len)? {
            Ok(true) => {}
            Ok(false) | Err(keyspace::Failure::WrongType) => reply.element(Reply::Null)?,
            Err(failure) => return Err(failure.into()),
        }
    }
    Ok(())
}

fn check_set(args: &[&[u8]]) -> Result<(), Reply> {
    SetOptions::parse(&args[3..], "set").map(|_| ())
}

fn set(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let options = SetOptions::parse(&call.args[3..], "set")?;
    let (key, value) = (call.args[1], call.args[2]);
    let expire = options.expire(txn.now_ms())?;
    let old = if options.get {
        Some(bulk_of(&txn.view(), key)?)
    } else {
        None
    };
    if !options.condition.holds(txn, key)? {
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

fn setex(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    set_for(call, txn, Unit::Ex, "setex")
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

fn mset(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    set_pairs(txn, pairs(call.args, 1)?, Condition::Any, Expire::Clear)?;
    Ok(Reply::Ok)
}

fn msetnx(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    set_pairs(txn, pairs(call.args, 1)?, Condition::Absent, Expire::Clear)
}

/// The keys and values of MSETEX, and its options.
fn parse_msetex<'a>(args: &'a [&'a [u8]]) -> Result<(&'a [&'a [u8]], SetOptions<'a>), Reply> {
    let Ok(Ok(count @ 1..)) = integer(args[1]).map(i32::try_from) else {
        return error("ERR invalid numkeys value or out of range");
    };
    let (pairs, options) = args[2..]
        .split_at_checked(2 * count as usize)
        .ok_or_else(syntax_error)?;
    Ok((pairs, SetOptions::parse(options, "msetex")?))
}

fn msetex(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (pairs, options) = parse_msetex(call.args)?;
    let expire = options.expire(txn.now_ms())?;
    set_pairs(txn, pairs, options.condition, expire)
}

/// Sets all keys if each meets the condition, and replies whether it did.
fn set_pairs(
    txn: &mut Txn<'_>,
    pairs: &[&[u8]],
    condition: Condition<'_>,
    expire: Expire,
) -> Answer {
    let (pairs, _) = pairs.as_chunks::<2>();
    for [key, _] in pairs {
        if !condition.holds(txn, key)? {
            return Ok(Reply::Int(0));
        }
    }
    for [key, value] in pairs {
        put(txn, key, value, expire)?;
    }
    Ok(Reply::Int(1))
}

fn set_access(args: &[&[u8]]) -> KeyFlags {
    let reads = |arg: &&[u8]| is_word(arg, "GET") || is_word(arg, "IFEQ");
    let compares = |arg: &&[u8]| Comparison::from_option(arg).is_some();
    match args.get(3..).unwrap_or_default() {
        options if options.iter().any(reads) => KeyFlags::MODIFY,
        options if options.iter().any(compares) => KeyFlags::UPDATE,
        _ => KeyFlags::OVERWRITE,
    }
}
