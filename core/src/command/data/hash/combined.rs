//! Commands that read or write fields and also expire or delete them: HGETEX, HSETEX and HGETDEL.

use super::expire::deadline_ms;
use super::{Answer, edit, field_list, per_field, value_or_null};
use crate::command::args::{Unit, is_word, syntax_error};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{FAST, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Spec};
use crate::keyspace::Txn;
use crate::keyspace::types::hash::Hash;
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Hash.rows([
    Spec::write("hgetex", -5, hgetex)
        .level_by(|args| field_list::level(args, 1, |args| parse_hgetex(args).map(drop)))
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| parse_hgetex(args).map(drop))
        .about(
            "8.0.0",
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT \
             unix-time-milliseconds | PERSIST] FIELDS numfields field [field ...]",
            "Returns the values of fields and changes their expiry",
        )
        .complexity("O(log N) per field"),
    Spec::write("hsetex", -6, hsetex)
        .level_by(|args| field_list::level(args, 2, |args| parse_hsetex(args).map(drop)))
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(GROWS.with(FAST))
        .check(|args| parse_hsetex(args).map(drop))
        .about(
            "8.0.0",
            "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
             PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value \
             ...]",
            "Sets fields together with their expiry",
        )
        .complexity("O(log N) per field"),
    Spec::write("hgetdel", -5, hgetdel)
        .access(KeyFlags::POP)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| field_list::after_key(args).map(drop))
        .about(
            "8.0.0",
            "key FIELDS numfields field [field ...]",
            "Removes fields and returns their values",
        )
        .complexity("O(log N) per field"),
]);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expiry {
    Keep,
    Persist,
    Set(Unit),
}

#[derive(Debug, Default)]
struct Options<'a> {
    /// XX or NX.
    key_exists: Option<bool>,
    /// FXX or FNX.
    fields_exist: Option<bool>,
    expiry: Option<Expiry>,
    /// The argument of [`Expiry::Set`]. It is parsed late, because WRONGTYPE takes precedence.
    time: &'a [u8],
}

/// The options, and the arguments after `numfields`.
type Request<'a> = (Options<'a>, &'a [&'a [u8]]);

impl<'a> Options<'a> {
    /// `words` lists the options that the command takes besides an expiry time.
    fn parse(mut args: &[&'a [u8]], words: &[&str]) -> Result<Self, Reply> {
        let mut options = Options::default();
        while let Some(arg) = args.split_off_first() {
            match words.iter().copied().find(|word| is_word(arg, word)) {
                Some(word @ ("NX" | "XX")) => choose(&mut options.key_exists, word == "XX")?,
                Some(word @ ("FNX" | "FXX")) => choose(&mut options.fields_exist, word == "FXX")?,
                Some("KEEPTTL") => choose(&mut options.expiry, Expiry::Keep)?,
                Some("PERSIST") => choose(&mut options.expiry, Expiry::Persist)?,
                _ => {
                    let unit = Unit::from_option(arg).ok_or_else(syntax_error)?;
                    choose(&mut options.expiry, Expiry::Set(unit))?;
                    options.time = args.split_off_first().ok_or_else(syntax_error)?;
                }
            }
        }
        Ok(options)
    }

    fn deadline_ms(&self, call: &Call<'_>, now_ms: u64) -> Result<Option<u64>, Reply> {
        match self.expiry {
            Some(Expiry::Set(unit)) => deadline_ms(call.args, self.time, unit, now_ms).map(Some),
            _ => Ok(None),
        }
    }

    fn allows_fields(&self, hash: &Hash<'_>, pairs: &[&[u8]]) -> Result<bool, Failure> {
        if let Some(exists) = self.fields_exist {
            for name in pairs.iter().step_by(2) {
                if hash.meta(name)?.is_some() != exists {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// Records one of several exclusive options. Repeating the same one is allowed.
fn choose<T: Copy + PartialEq>(slot: &mut Option<T>, choice: T) -> Result<(), Reply> {
    if *slot.get_or_insert(choice) != choice {
        return Err(syntax_error());
    }
    Ok(())
}

fn parse_hgetex<'a>(args: &'a [&'a [u8]]) -> Result<Request<'a>, Reply> {
    field_list::with_options(&args[2..], 1, |args| Options::parse(args, &["PERSIST"]))
}

fn hgetex(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (options, names) = parse_hgetex(call.args)?;
    let (key, now_ms) = (call.args[1], txn.replicated_ms());
    let mut hash = Hash::open(&txn.view(), key)?;
    let at_ms = options.deadline_ms(call, now_ms)?;
    let values = per_field(call, names, |name| {
        let Some(field) = hash.get(name)? else {
            return Ok(Reply::Null);
        };
        let persists = options.expiry == Some(Expiry::Persist) && field.expires_at_ms.is_some();
        if persists || at_ms.is_some() {
            hash.set(name, &field.value, at_ms)?;
        }
        Ok(field.value.into())
    })?;
    let event = match at_ms {
        None => "hpersist",
        Some(at_ms) if at_ms > now_ms => "hexpire",
        Some(_) => "hexpired",
    };
    txn.save(key, hash.finish()?, &[event])?;
    Ok(values)
}

fn parse_hsetex<'a>(args: &'a [&'a [u8]]) -> Result<Request<'a>, Reply> {
    let words = ["NX", "XX", "FNX", "FXX", "KEEPTTL"];
    field_list::with_options(&args[2..], 2, |args| Options::parse(args, &words))
}

fn hsetex(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (options, pairs) = parse_hsetex(call.args)?;
    let (key, now_ms) = (call.args[1], txn.replicated_ms());
    let mut hash = Hash::open(&txn.view(), key)?;
    if options.key_exists == Some(!hash.index().exists()) {
        return Ok(Reply::Int(0));
    }
    let at_ms = options.deadline_ms(call, now_ms)?;
    if !options.allows_fields(&hash, pairs)? {
        return Ok(Reply::Int(0));
    }
    for pair in pairs.chunks(2) {
        let at_ms = match options.expiry {
            Some(Expiry::Keep) => hash.meta(pair[0])?.and_then(|old| old.expires_at_ms),
            _ => at_ms,
        };
        hash.set(pair[0], pair[1], at_ms)?;
    }
    let events: &[_] = match at_ms {
        None => &["hset"],
        Some(at_ms) if at_ms > now_ms => &["hset", "hexpire"],
        Some(_) => &["hset", "hexpire", "hexpired"],
    };
    txn.save(key, hash.finish()?, events)?;
    Ok(Reply::Int(1))
}

fn hgetdel(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let names = field_list::after_key(call.args)?;
    edit(call, txn, &["hdel"], |hash| {
        per_field(call, names, |name| Ok(value_or_null(hash.remove(name)?)))
    })
}
