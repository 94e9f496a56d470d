//! The `bit` library: operations on signed 32-bit integers.

use mlua::{Lua, Result, Table};

use super::native::{Args, define};

const UNARY: [(&str, fn(i32) -> i32); 3] = [
    ("tobit", |x| x),
    ("bnot", |x| !x),
    ("bswap", i32::swap_bytes),
];

const FOLDS: [(&str, fn(i32, i32) -> i32); 3] = [
    ("band", |a, b| a & b),
    ("bor", |a, b| a | b),
    ("bxor", |a, b| a ^ b),
];

const SHIFTS: [(&str, fn(i32, u32) -> i32); 5] = [
    ("lshift", i32::wrapping_shl),
    ("rshift", |x, by| (x as u32).wrapping_shr(by) as i32),
    ("arshift", i32::wrapping_shr),
    ("rol", i32::rotate_left),
    ("ror", i32::rotate_right),
];

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    for (name, op) in UNARY {
        define(lua, &table, name, move |args| Ok(op(bits(args, 1)?)))?;
    }
    for (name, op) in FOLDS {
        define(lua, &table, name, move |args| {
            (2..=args.len()).try_fold(bits(args, 1)?, |all, position| {
                Ok(op(all, bits(args, position)?))
            })
        })?;
    }
    for (name, op) in SHIFTS {
        define(lua, &table, name, move |args| {
            Ok(op(bits(args, 1)?, bits(args, 2)? as u32))
        })?;
    }
    define(lua, &table, "tohex", tohex)?;
    Ok(table)
}

/// The argument, rounded, modulo 2^32.
fn bits(args: &Args<'_>, position: usize) -> Result<i32> {
    Ok(args.number(position)?.round_ties_even() as i64 as i32)
}

/// A negative number of digits asks for upper case.
fn tohex(args: &Args<'_>) -> Result<String> {
    let value = bits(args, 1)?;
    let digits = if args.len() < 2 { 8 } else { bits(args, 2)? };
    let mut text = if digits < 0 {
        format!("{value:08X}")
    } else {
        format!("{value:08x}")
    };
    Ok(text.split_off(8 - digits.unsigned_abs().min(8) as usize))
}
