//! The functions of expressions.

use std::ops::RangeInclusive;

use bytes::Bytes;
use memchr::memmem;

use super::value::{VALUE_BYTES, Value};
use crate::resp::{Reply, refusal};
use crate::search::arguments::{at_most, is, unsupported_value};
use crate::search::text;

/// The largest result of a function. Nested calls could otherwise double a text at each level.
const RESULT_BYTES_MAX: usize = 1 << 20;

/// The most arguments of `format`, which are all held at once.
const ARGUMENTS_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Function {
    name: &'static str,
    pub(super) arity: RangeInclusive<usize>,
    body: fn(&[Value]) -> Result<Value, Reply>,
}

const fn function(
    name: &'static str,
    arity: RangeInclusive<usize>,
    body: fn(&[Value]) -> Result<Value, Reply>,
) -> Function {
    Function { name, arity, body }
}

static FUNCTIONS: &[Function] = &[
    function("abs", 1..=1, |args| mathematical(args, f64::abs)),
    function("ceil", 1..=1, |args| mathematical(args, f64::ceil)),
    function("floor", 1..=1, |args| mathematical(args, f64::floor)),
    function("sqrt", 1..=1, |args| mathematical(args, f64::sqrt)),
    function("exp", 1..=1, |args| mathematical(args, libm::exp)),
    function("log", 1..=1, |args| mathematical(args, libm::log)),
    function("log2", 1..=1, |args| mathematical(args, libm::log2)),
    function("to_number", 1..=1, |args| Ok(number(&args[0])?.into())),
    function("to_str", 1..=1, |args| Ok(Value::Text(string(&args[0])?))),
    function("strlen", 1..=1, |args| {
        Ok((string(&args[0])?.len() as f64).into())
    }),
    function("lower", 1..=1, |args| {
        recased(args, unicode_case_mapping::to_lowercase)
    }),
    function("upper", 1..=1, |args| {
        recased(args, unicode_case_mapping::to_uppercase)
    }),
    function("startswith", 2..=2, |args| {
        Ok(string(&args[0])?.starts_with(&string(&args[1])?).into())
    }),
    function("contains", 2..=2, contains),
    function("substr", 3..=3, substr),
    function("format", 1..=ARGUMENTS_MAX, format),
    function("split", 1..=3, split),
];

impl Function {
    pub(super) fn find(name: &[u8]) -> Result<&'static Function, Reply> {
        let found = FUNCTIONS.iter().find(|function| is(name, function.name));
        found.ok_or_else(|| unsupported_value("the function", name))
    }

    /// `arguments` must suit the arity.
    pub(super) fn call(&self, arguments: &[Value]) -> Result<Value, Reply> {
        let result = (self.body)(arguments)?;
        check_size(result.bytes())?;
        Ok(result)
    }
}

fn check_size(bytes: usize) -> Result<(), Reply> {
    at_most(bytes, RESULT_BYTES_MAX, "bytes in the result of a function")
}

pub(super) fn number(value: &Value) -> Result<f64, Reply> {
    value
        .number()
        .ok_or(Reply::error("Could not convert value to a number"))
}

fn string(value: &Value) -> Result<Bytes, Reply> {
    value
        .text()
        .ok_or(Reply::error("Could not convert value to a string"))
}

fn mathematical(args: &[Value], compute: fn(f64) -> f64) -> Result<Value, Reply> {
    Ok(args[0].number().map_or(f64::NAN, compute).into())
}

fn recased<const N: usize>(args: &[Value], mapping: fn(char) -> [u32; N]) -> Result<Value, Reply> {
    let Value::Text(original) = &args[0] else {
        return Ok(Value::Null);
    };
    check_size(original.len())?;
    let mut mapped = Vec::with_capacity(original.len());
    text::map_case(original, mapping, &mut mapped);
    Ok(Value::Text(mapped.into()))
}

/// The number of occurrences.
fn contains(args: &[Value]) -> Result<Value, Reply> {
    let count = memmem::find_iter(&string(&args[0])?, &string(&args[1])?).count();
    Ok((count as f64).into())
}

/// A negative offset counts from the end, and a count of -1 takes the rest.
fn substr(args: &[Value]) -> Result<Value, Reply> {
    let whole = string(&args[0])?;
    let (offset, count, len) = (number(&args[1])?, number(&args[2])?, whole.len() as f64);
    let start = if offset < 0.0 { len + offset } else { offset };
    let rest = &whole[(start as usize).min(whole.len())..];
    let count = if count < 0.0 {
        rest.len() as f64 + count + 1.0
    } else {
        count
    };
    // A copy, because a slice would keep the whole text without counting it.
    Ok(Value::Text(Bytes::copy_from_slice(
        &rest[..(count as usize).min(rest.len())],
    )))
}

fn format(args: &[Value]) -> Result<Value, Reply> {
    let template = string(&args[0])?;
    let (mut bytes, mut values) = (template.iter(), args[1..].iter());
    let mut output = Vec::new();
    while let Some(&byte) = bytes.next() {
        if byte != b'%' {
            output.push(byte);
            continue;
        }
        match bytes.next() {
            Some(b'%') => output.push(b'%'),
            Some(b's') => {
                let value = values
                    .next()
                    .ok_or(Reply::error("Not enough arguments for format"))?;
                let piece = if value.is_absent() {
                    "(null)".into()
                } else {
                    string(value)?
                };
                check_size(output.len() + piece.len())?;
                output.extend_from_slice(&piece);
            }
            _ => return refusal("Unknown format specifier passed"),
        }
    }
    Ok(Value::Text(output.into()))
}

/// Splits at any byte of the second argument, and trims those of the third. Drops empty parts.
fn split(args: &[Value]) -> Result<Value, Reply> {
    let set = |at: usize, default: &'static str| -> Result<[bool; 256], Reply> {
        let mut set = [false; 256];
        for byte in args.get(at).map_or(Ok(default.into()), string)? {
            set[usize::from(byte)] = true;
        }
        Ok(set)
    };
    let (separators, trimmed) = (set(1, ",")?, set(2, " ")?);
    let is_kept = |byte: &u8| !trimmed[usize::from(*byte)];
    let mut items = Vec::new();
    for part in string(&args[0])?.split(|&byte| separators[usize::from(byte)]) {
        if let (Some(first), Some(last)) = (
            part.iter().position(is_kept),
            part.iter().rposition(is_kept),
        ) {
            items.push(Value::Text(Bytes::copy_from_slice(&part[first..=last])));
            check_size(items.len() * VALUE_BYTES)?;
        }
    }
    Ok(Value::List(items.into()))
}
