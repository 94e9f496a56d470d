//! INCREX: increments a number within bounds, and sets its expiry.

use super::long_double::LongDouble;
use super::{Answer, read_string};
use crate::command::args::{Deadline, Unit, deadline, error, integer, syntax_error, take};
use crate::command::data::key::expire;
use crate::command::table::flag_sets::{FAST, GROWS};
use crate::command::{Call, Group, Spec};
use crate::keyspace::{Expire, Txn};
use crate::level::REDIS_8_LEVEL;
use crate::resp::{Reply, number};

pub(crate) const ROWS: &[Spec] = &[Spec::write("increx", -2, increx)
    .level(REDIS_8_LEVEL)
    .keys(1, 1, 1)
    .flags(GROWS.with(FAST))
    .check(|args| Options::parse(args).map(drop))
    .docs(
        Group::String,
        "8.8.0",
        "key [BYINT increment | BYFLOAT increment] [LBOUND lower] [UBOUND upper] [SATURATE] \
         [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | \
         PERSIST] [ENX]",
        "Increments a number within bounds and sets its expiry; returns it and the change",
    )];

/// The integers of BYINT, or the floats of BYFLOAT.
trait Number: Copy + PartialOrd {
    const ZERO: Self;
    /// How errors name a valid argument, and a change that does not fit.
    const VALID: &str;
    const OVERFLOW: &str;
    const EVENT: &str;

    /// The default bounds.
    fn range() -> [Self; 2];
    fn parse(text: &[u8]) -> Option<Self>;
    /// The value of a key.
    fn stored(text: &[u8]) -> Result<Self, Reply>;
    /// `None` on overflow.
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn text(self) -> String;
    fn reply(self) -> Reply;
}

/// The options. Numbers stay unparsed, since their type is known only at the end.
#[derive(Default)]
struct Options<'a> {
    increment: Option<&'a [u8]>,
    is_float: bool,
    bounds: [Option<&'a [u8]>; 2],
    saturates: bool,
    /// `Some(None)` for PERSIST.
    expiry: Option<Option<(Unit, &'a [u8])>>,
    /// ENX: an existing expiry stays.
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<Self, Reply> {
        let (mut options, mut rest) = (Options::default(), &args[2..]);
        while let Some(option) = rest.split_off_first() {
            let mut value = || take(&mut rest).map(|[value]| value);
            let is_repeated = match &*option.to_ascii_uppercase() {
                b"BYINT" | b"BYFLOAT" if options.increment.is_some() => true,
                b"BYINT" => {
                    argument::<i64>(options.increment.insert(value()?), "Increment")?;
                    false
                }
                b"BYFLOAT" => {
                    let increment = options.increment.insert(value()?);
                    if !argument::<LongDouble>(increment, "Increment")?.is_finite() {
                        return error("ERR BYFLOAT increment cannot be Infinity");
                    }
                    std::mem::replace(&mut options.is_float, true)
                }
                b"LBOUND" => options.bounds[0].replace(value()?).is_some(),
                b"UBOUND" => options.bounds[1].replace(value()?).is_some(),
                b"SATURATE" => std::mem::replace(&mut options.saturates, true),
                b"ENX" => std::mem::replace(&mut options.keeps_expiry, true),
                b"PERSIST" => options.expiry.replace(None).is_some(),
                _ => {
                    let unit = Unit::from_option(option).ok_or_else(syntax_error)?;
                    options.expiry.replace(Some((unit, value()?))).is_some()
                }
            };
            if is_repeated || options.keeps_expiry && options.expiry == Some(None) {
                return Err(syntax_error());
            }
        }
        Ok(options)
    }

    fn bounds<N: Number>(&self) -> Result<[N; 2], Reply> {
        let bound =
            |at: usize, name| self.bounds[at].map_or(Ok(N::range()[at]), |arg| argument(arg, name));
        match [bound(0, "LBOUND")?, bound(1, "UBOUND")?] {
            [lower, upper] if lower > upper => error("ERR LBOUND can't be greater than UBOUND"),
            bounds => Ok(bounds),
        }
    }

    fn deadline(&self) -> Result<Option<Deadline>, Reply> {
        match self.expiry.flatten() {
            Some((unit, time)) => deadline(time, unit, "increx").map(Some),
            None if self.keeps_expiry => error("ERR ENX flag requires an expiration"),
            None => Ok(None),
        }
    }
}

fn argument<N: Number>(arg: &[u8], name: &str) -> Result<N, Reply> {
    N::parse(arg).ok_or_else(|| Reply::error(format!("ERR {name} is not {}", N::VALID)))
}

fn increx(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let options = Options::parse(call.args)?;
    match options.is_float {
        true => increment::<LongDouble>(call.args[1], &options, txn),
        false => increment::<i64>(call.args[1], &options, txn),
    }
}

fn increment<N: Number>(key: &[u8], options: &Options<'_>, txn: &mut Txn<'_>) -> Answer {
    let step: N = argument(options.increment.unwrap_or(b"1"), "Increment")?;
    let [lower, upper] = options.bounds::<N>()?;
    let resolve = |deadline: Deadline| deadline.resolve(txn.now_ms(), "increx");
    let mut at_ms = options.deadline()?.map(resolve).transpose()?;
    let old = read_string(&txn.view(), key, N::stored)?.unwrap_or(Ok(N::ZERO))?;
    let new = match old.plus(step) {
        Some(sum) if (lower..=upper).contains(&sum) => sum,
        _ if !options.saturates => return Ok(vec![old.reply(), N::ZERO.reply()].into()),
        Some(sum) if sum < lower => lower,
        None if step < N::ZERO => lower,
        _ => upper,
    };
    let Some(change) = new.minus(old) else {
        return Ok(error(format!(
            "ERR applied increment would {}",
            N::OVERFLOW
        ))?);
    };
    if options.keeps_expiry {
        let meta = txn.view().meta(key)?;
        at_ms = at_ms.filter(|_| meta.is_none_or(|meta| meta.expires_at_ms.is_none()));
    }
    if at_ms.is_some_and(|at_ms| at_ms <= txn.replicated_ms()) {
        if txn.delete(key)? {
            txn.tell("del", key);
        }
    } else {
        let expire = at_ms.map_or(Expire::Keep, Expire::At);
        txn.set_string(key, new.text().as_bytes(), expire)?;
        txn.tell(N::EVENT, key);
        if at_ms.is_some() {
            txn.tell("expire", key);
        } else if options.expiry == Some(None) {
            expire::clear(txn, key)?;
        }
    }
    Ok(vec![new.reply(), change.reply()].into())
}

impl Number for i64 {
    const ZERO: Self = 0;
    const VALID: &str = "an integer or out of range";
    const OVERFLOW: &str = "overflow";
    const EVENT: &str = "incrby";

    fn range() -> [Self; 2] {
        [i64::MIN, i64::MAX]
    }

    fn parse(text: &[u8]) -> Option<Self> {
        number::parse_int(text)
    }

    fn stored(text: &[u8]) -> Result<Self, Reply> {
        integer(text)
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }

    fn text(self) -> String {
        number::format_int(self)
    }

    fn reply(self) -> Reply {
        Reply::Int(self)
    }
}

impl Number for LongDouble {
    const ZERO: Self = LongDouble::ZERO;
    const VALID: &str = "a valid float";
    const OVERFLOW: &str = "be Infinity";
    const EVENT: &str = "incrbyfloat";

    fn range() -> [Self; 2] {
        LongDouble::range()
    }

    fn parse(text: &[u8]) -> Option<Self> {
        LongDouble::parse(text)
    }

    fn stored(text: &[u8]) -> Result<Self, Reply> {
        match LongDouble::parse(text) {
            Some(value) if value.is_finite() => Ok(value),
            Some(_) => error("ERR value cannot be Infinity"),
            None => error("ERR value is not a valid float"),
        }
    }

    fn plus(self, other: Self) -> Option<Self> {
        Some(self.add(other)).filter(|sum| sum.is_finite())
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.plus(other.negated())
    }

    fn text(self) -> String {
        self.to_text().expect("the number is finite")
    }

    fn reply(self) -> Reply {
        Reply::Double(self.text().parse().expect("the text is a decimal"))
    }
}
