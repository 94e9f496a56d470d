//! Commands that name a database or act on a whole one.

use crate::command::args::{error, integer, is_flush_mode, is_word, syntax_error};
use crate::command::data::wait_queue::Serves;
use crate::command::table::flag_sets::{COSTLY, FAST, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Flags, Group, Role, Spec};
use crate::keyspace::{Db, Kind, Txn};
use crate::level::{DATA_TYPES_LEVEL, FIRST_LEVEL};
use crate::resp::{Reply, refusal};
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &Group::Generic.rows([
    Spec::write("copy", -3, copy)
        .serves(Serves::AcrossDatabases)
        .level_by(copy_level)
        .access_apart(KeyFlags::READ, KeyFlags::OVERWRITE)
        .keys(1, 2, 1)
        .flags(GROWS)
        .check(|args| CopyOptions::parse(args).map(drop))
        .complexity("O(N) with N bytes of value")
        .about(
            "6.2.0",
            "source destination [DB destination-db] [REPLACE]",
            "Copies a key's value and expiry to another key",
        ),
    Spec::write("move", 3, move_key)
        .serves(Serves::AcrossDatabases)
        .keys(1, 1, 1)
        .flags(FAST)
        .level(DATA_TYPES_LEVEL)
        .check(|args| parse(args[2]).map(drop))
        .about(
            "1.0.0",
            "key db",
            "Moves a key to another database, unless it exists there",
        ),
    Spec::write("swapdb", 3, swapdb)
        .serves(Serves::AcrossDatabases)
        .flags(FAST.with(Flags::DANGEROUS))
        .level(DATA_TYPES_LEVEL)
        .check(|args| swapped(args).map(drop))
        .about(
            "4.0.0",
            "index1 index2",
            "Exchanges the contents of two databases",
        ),
    Spec::write("flushdb", -1, flushdb)
        .role(Role::Flush)
        .flags(Flags::DANGEROUS)
        .check(check_flush)
        .about(
            "1.0.0",
            "[ASYNC | SYNC]",
            "Deletes all keys of the selected database in constant time",
        ),
    Spec::write("flushall", -1, flushall)
        .role(Role::Flush)
        .flags(Flags::DANGEROUS)
        .check(check_flush)
        .about(
            "1.0.0",
            "[ASYNC | SYNC]",
            "Deletes all keys in constant time",
        ),
    // Costly because it looks up every key that has an unflushed change.
    Spec::read("dbsize", 1, |_, view| Ok(Reply::Int(view.len()? as i64)))
        .flags(FAST.with(COSTLY))
        .about("1.0.0", "", "Returns the number of keys"),
]);

/// SELECT inside a command batch. It lasts until the end of the batch.
pub(crate) static LOGGED_SELECT: Spec = Spec::write("select", 2, select).level(DATA_TYPES_LEVEL);

const SAME_OBJECT: &str = "ERR source and destination objects are the same";

/// The database with the number `arg`.
pub(in crate::command) fn parse(arg: &[u8]) -> Result<Db, Reply> {
    numbered(number(arg)?)
}

fn number(arg: &[u8]) -> Result<i32, Reply> {
    i32::try_from(integer(arg)?).or_else(|_| {
        error("ERR value is out of range, value must between -2147483648 and 2147483647")
    })
}

fn numbered(number: i32) -> Result<Db, Reply> {
    Db::new(number).ok_or_else(|| Reply::error("ERR DB index is out of range"))
}

/// The database that a valid SELECT names; `None` for any other request.
pub fn selected(spec: &Spec, args: &[&[u8]]) -> Option<Db> {
    match args {
        [_, number] if spec.is(Role::Select) => parse(number).ok(),
        _ => None,
    }
}

/// A SELECT that can succeed only if there are several databases needs their level.
pub(crate) fn select_level(args: &[&[u8]]) -> u16 {
    match args {
        [_, number] if parse(number).is_ok_and(|db| db != Db::FIRST) => DATA_TYPES_LEVEL,
        _ => FIRST_LEVEL,
    }
}

/// The same for COPY.
fn copy_level(args: &[&[u8]]) -> u16 {
    match args.len() >= 3 && CopyOptions::parse(args).is_ok_and(|options| options.needs_databases) {
        true => DATA_TYPES_LEVEL,
        false => FIRST_LEVEL,
    }
}

fn select(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    txn.select(parse(call.args[1])?);
    Ok(Reply::Ok)
}

#[derive(Default)]
struct CopyOptions {
    replace: bool,
    db: Option<Db>,
    needs_databases: bool,
}

impl CopyOptions {
    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let (mut options, mut rest) = (CopyOptions::default(), &args[3..]);
        let same_name = args[1] == args[2];
        loop {
            rest = match rest {
                [] if same_name && options.db.is_none() => return error(SAME_OBJECT),
                [] => return Ok(options),
                [option, rest @ ..] if is_word(option, "REPLACE") => {
                    options.replace = true;
                    rest
                }
                [option, number, rest @ ..] if is_word(option, "DB") => {
                    let db = parse(number)?;
                    options.db = Some(db);
                    options.needs_databases |= same_name || db != Db::FIRST;
                    rest
                }
                _ => return Err(syntax_error()),
            };
        }
    }
}

fn copy(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let options = CopyOptions::parse(call.args)?;
    let (from, db, to) = (call.args[1], options.db.unwrap_or(txn.db()), call.args[2]);
    if (txn.db(), from) == (db, to) {
        return refusal(SAME_OBJECT);
    }
    let kind = txn.view().kind(from)?;
    if kind.is_none() || (!options.replace && txn.view().select(db)?.exists(to)?) {
        return Ok(Reply::Int(0));
    }
    // Strings and documents are already bounded by the limit on values.
    if !matches!(kind, Some(Kind::String | Kind::Json)) {
        let bytes = txn.view().value_bytes(from)?.unwrap_or(0);
        ResultSize::new(0, bytes)?.charge(txn)?;
    }
    txn.copy_to(from, db, to)?;
    txn.in_database(db, |txn| txn.tell("copy_to", to));
    Ok(Reply::Int(1))
}

fn move_key(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, db) = (call.args[1], parse(call.args[2])?);
    if db == txn.db() {
        return refusal(SAME_OBJECT);
    }
    if txn.view().select(db)?.exists(key)? || !txn.move_to(key, db, key)? {
        return Ok(Reply::Int(0));
    }
    txn.tell("move_from", key);
    txn.in_database(db, |txn| txn.tell("move_to", key));
    Ok(Reply::Int(1))
}

fn swapped(args: &[&[u8]]) -> Result<(Db, Db), Reply> {
    let first = number(args[1]).or_else(|_| error("ERR invalid first DB index"))?;
    let second = number(args[2]).or_else(|_| error("ERR invalid second DB index"))?;
    Ok((numbered(first)?, numbered(second)?))
}

fn swapdb(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (first, second) = swapped(call.args)?;
    if txn.slot_state().is_shared {
        return refusal("ERR SWAPDB is not allowed in cluster mode");
    }
    txn.swap_databases(first, second)?;
    Ok(Reply::Ok)
}

/// Both modes take the same time.
fn check_flush(args: &[&[u8]]) -> Result<(), Reply> {
    is_flush_mode(&args[1..])
        .then_some(())
        .ok_or_else(syntax_error)
}

fn flushdb(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    check_flush(call.args)?;
    txn.flush_database()?;
    Ok(Reply::Ok)
}

fn flushall(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    check_flush(call.args)?;
    txn.flush_all()?;
    Ok(Reply::Ok)
}
