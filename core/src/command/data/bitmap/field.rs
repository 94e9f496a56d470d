//! Integers at any bit offset: BITFIELD, and SETBIT and GETBIT as its one-bit cases.

use super::words::{Bits, Words};
use crate::command::args::{STRING_BYTES_MAX, error, integer, is_word, syntax_error};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{FAST, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::{Txn, View};
use crate::resp::number::parse_int;
use crate::resp::{Reply, refusal};

pub(crate) const ROWS: &[Spec] = &Family::Bitmap.rows([
    Spec::write("setbit", 4, setbit)
        .keys(1, 1, 1)
        .flags(GROWS)
        .check(|args| parse_setbit(args).map(drop))
        .complexity("O(log N) with N bytes")
        .about(
            "2.2.0",
            "key offset value",
            "Sets or clears a bit and returns its previous value",
        ),
    Spec::read("getbit", 3, getbit)
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(log N) with N bytes")
        .about("2.2.0", "key offset", "Returns a bit of a string"),
    Spec::write("bitfield", -2, bitfield)
        .access_by(bitfield_access)
        .keys(1, 1, 1)
        .flags(GROWS)
        .check(|args| parse_operations(args).map(drop))
        .complexity("O(log N) per operation, with N bytes")
        .about(
            "3.2.0",
            "key [GET encoding offset | SET encoding offset value | \
             INCRBY encoding offset increment | OVERFLOW (WRAP | SAT | FAIL) ...]",
            "Reads, sets and increments integers in a string",
        ),
    Spec::read("bitfield_ro", -2, bitfield_ro)
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(log N) per operation, with N bytes")
        .about(
            "6.0.0",
            "key [GET encoding offset [GET encoding offset ...]]",
            "Reads integers from a string",
        ),
]);

#[derive(Debug, Clone, Copy)]
struct Operation {
    field: Field,
    /// `None` for GET.
    write: Option<Write>,
    overflow: Overflow,
}

/// An integer in a string. Arithmetic uses `i128`, where it cannot overflow.
#[derive(Debug, Clone, Copy)]
struct Field {
    bits: Bits,
    signed: bool,
}

#[derive(Debug, Clone, Copy)]
enum Write {
    Set(i64),
    Increment(i64),
}

#[derive(Debug, Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl Field {
    fn parse(encoding: &[u8], offset: &[u8]) -> Result<Self, Reply> {
        let (signed, width) = match encoding
            .split_first()
            .map(|(sign, width)| (sign, parse_int(width)))
        {
            Some((b'i', Some(width @ 1..=64))) => (true, width as u32),
            Some((b'u', Some(width @ 1..=63))) => (false, width as u32),
            _ => {
                return error(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
                     supported but i64 is.",
                );
            }
        };
        let offset = match offset {
            [b'#', index @ ..] => bit_offset(index, width)?,
            _ => bit_offset(offset, 1)?,
        };
        Ok(Field {
            bits: Bits { offset, width },
            signed,
        })
    }

    fn single_bit(offset: &[u8]) -> Result<Self, Reply> {
        let offset = bit_offset(offset, 1)?;
        Ok(Field {
            bits: Bits { offset, width: 1 },
            signed: false,
        })
    }

    /// The least and the greatest value.
    fn bounds(self) -> (i128, i128) {
        let values = 1 << self.bits.width;
        let min = if self.signed { -values / 2 } else { 0 };
        (min, min + values - 1)
    }

    fn wrap(self, value: i128) -> i128 {
        let (min, max) = self.bounds();
        min + ((value - min) & (max - min))
    }
}

impl Operation {
    fn apply(&self, words: &mut Words) -> Reply {
        let field = self.field;
        let old = field.wrap(words.get(field.bits).into());
        let wanted = match self.write {
            None => return Reply::Int(old as i64),
            Some(Write::Increment(amount)) => old + i128::from(amount),
            Some(Write::Set(value)) if field.signed => value.into(),
            // In Redis, setting an unsigned field to a negative value saturates upwards.
            Some(Write::Set(value)) => (value as u64).into(),
        };
        let (min, max) = field.bounds();
        let new = match self.overflow {
            Overflow::Wrap => field.wrap(wanted),
            Overflow::Saturate => wanted.clamp(min, max),
            Overflow::Fail if (min..=max).contains(&wanted) => wanted,
            Overflow::Fail => return Reply::Null,
        };
        words.set(field.bits, new as u64);
        match self.write {
            Some(Write::Set(_)) => Reply::Int(old as i64),
            _ => Reply::Int(new as i64),
        }
    }
}

/// An offset that counts units of `unit` bits.
fn bit_offset(arg: &[u8], unit: u32) -> Result<u64, Reply> {
    parse_int(arg)
        .and_then(|count| u64::try_from(count).ok()?.checked_mul(unit.into()))
        .filter(|offset| offset / 8 < STRING_BYTES_MAX)
        .ok_or_else(invalid_offset)
}

fn invalid_offset() -> Reply {
    Reply::error("ERR bit offset is not an integer or out of range")
}

fn parse_operations(args: &[&[u8]]) -> Result<Vec<Operation>, Reply> {
    let (mut operations, mut overflow, mut rest) = (Vec::new(), Overflow::Wrap, &args[2..]);
    loop {
        let (field, write, tail) = match rest {
            [] => return Ok(operations),
            [name, behavior, tail @ ..] if is_word(name, "OVERFLOW") => {
                (overflow, rest) = (parse_overflow(behavior)?, tail);
                continue;
            }
            [name, encoding, offset, tail @ ..] if is_word(name, "GET") => {
                (Field::parse(encoding, offset)?, None, tail)
            }
            [name, encoding, offset, value, tail @ ..] if is_word(name, "SET") => (
                Field::parse(encoding, offset)?,
                Some(Write::Set(integer(value)?)),
                tail,
            ),
            [name, encoding, offset, amount, tail @ ..] if is_word(name, "INCRBY") => (
                Field::parse(encoding, offset)?,
                Some(Write::Increment(integer(amount)?)),
                tail,
            ),
            _ => return Err(syntax_error()),
        };
        operations.push(Operation {
            field,
            write,
            overflow,
        });
        rest = tail;
    }
}

fn parse_overflow(arg: &[u8]) -> Result<Overflow, Reply> {
    match arg.to_ascii_uppercase().as_slice() {
        b"WRAP" => Ok(Overflow::Wrap),
        b"SAT" => Ok(Overflow::Saturate),
        b"FAIL" => Ok(Overflow::Fail),
        _ => error("ERR Invalid OVERFLOW type specified"),
    }
}

fn parse_setbit(args: &[&[u8]]) -> Result<Operation, Reply> {
    let field = Field::single_bit(args[2])?;
    let Some(bit @ 0..=1) = parse_int(args[3]) else {
        return error("ERR bit is not an integer or out of range");
    };
    Ok(Operation {
        field,
        write: Some(Write::Set(bit)),
        overflow: Overflow::Wrap,
    })
}

/// Applies the operations to a working copy, and returns it with their replies.
fn evaluate(
    view: &View<'_>,
    key: &[u8],
    operations: &[Operation],
) -> Result<(Words, Vec<Reply>), Failure> {
    let mut words = Words::read(view, key, operations.iter().map(|op| op.field.bits))?;
    let replies = operations.iter().map(|op| op.apply(&mut words)).collect();
    Ok((words, replies))
}

/// Applies the operations to the key. The string grows to hold every write, even one that
/// overflows.
fn execute(txn: &mut Txn<'_>, key: &[u8], operations: &[Operation]) -> Result<Vec<Reply>, Failure> {
    let writes = operations.iter().filter(|op| op.write.is_some());
    let len = writes.map(|op| op.field.bits.end_byte()).max().unwrap_or(0);
    if len as u64 > txn.limits().value_bytes_max {
        return Err(match invalid_offset() {
            Reply::Error(text) if txn.level() >= crate::level::REDIS_8_LEVEL => {
                Reply::error(format!("{text} (max-entry-bytes)"))
            }
            reply => reply,
        }
        .into());
    }
    let (words, replies) = evaluate(&txn.view(), key, operations)?;
    if words.write(txn, key, len)? {
        txn.tell("setbit", key);
    }
    Ok(replies)
}

fn setbit(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    Ok(execute(txn, call.args[1], &[parse_setbit(call.args)?])?.remove(0))
}

fn getbit(call: &Call<'_>, view: &View<'_>) -> Answer {
    let bits = Field::single_bit(call.args[2])?.bits;
    let words = Words::read(view, call.args[1], std::iter::once(bits))?;
    Ok(Reply::Int(words.get(bits) as i64))
}

fn bitfield(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    execute(txn, call.args[1], &parse_operations(call.args)?).map(Reply::Array)
}

fn bitfield_ro(call: &Call<'_>, view: &View<'_>) -> Answer {
    let operations = parse_operations(call.args)?;
    if operations.iter().any(|op| op.write.is_some()) {
        return refusal("ERR BITFIELD_RO only supports the GET subcommand");
    }
    Ok(Reply::Array(evaluate(view, call.args[1], &operations)?.1))
}

fn bitfield_access(args: &[&[u8]]) -> KeyFlags {
    let writes = |arg: &&[u8]| is_word(arg, "SET") || is_word(arg, "INCRBY");
    match args.iter().skip(2).any(writes) {
        true => KeyFlags::MODIFY,
        false => KeyFlags::READ,
    }
}
