//! BITOP: combines strings bit by bit, without holding the sources in memory.

use std::ops::ControlFlow;

use crate::command::args::{error, printable, syntax_error};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::GROWS;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::{Expire, Txn, View};
use crate::level::{FIRST_LEVEL, REDIS_8_LEVEL};
use crate::resp::{Reply, refusal};
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &Family::Bitmap.rows([Spec::write("bitop", -4, bitop)
    .level_by(level)
    .access_apart(KeyFlags::OVERWRITE, KeyFlags::READ)
    .keys(2, -1, 1)
    .flags(GROWS)
    .check(|args| Operator::parse(args).map(drop))
    .complexity("O(N) with N bytes in all sources")
    .about(
        "2.6.0",
        "(AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE) destination key [key ...]",
        "Stores a bitwise combination of strings",
    )]);

/// The most bytes in all sources. Every write waits for BITOP, and a short request can name a long
/// string many times. Changing this needs a feature level.
const SOURCE_BYTES_MAX: u64 = 2 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first source that no other has.
    Diff,
    /// The bits of the other sources that the first lacks.
    Diff1,
    /// The bits of the first source that another has.
    AndOr,
    /// The bits that exactly one source has.
    One,
}

impl Operator {
    fn named(name: &[u8]) -> Option<Self> {
        Some(match &*name.to_ascii_uppercase() {
            b"AND" => Operator::And,
            b"OR" => Operator::Or,
            b"XOR" => Operator::Xor,
            b"NOT" => Operator::Not,
            b"DIFF" => Operator::Diff,
            b"DIFF1" => Operator::Diff1,
            b"ANDOR" => Operator::AndOr,
            b"ONE" => Operator::One,
            _ => return None,
        })
    }

    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let operator = Self::named(args[1]).ok_or_else(syntax_error)?;
        let sources = match (operator, args.len() - 3) {
            (Operator::Not, 2..) => "a single source key",
            (Operator::Diff | Operator::Diff1 | Operator::AndOr, 1) => "at least two source keys",
            _ => return Ok(operator),
        };
        let name = printable(args[1]).to_ascii_uppercase();
        error(format!("ERR BITOP {name} must be called with {sources}."))
    }

    /// The first `len` bytes of the result.
    fn apply(self, view: &View<'_>, sources: &[&[u8]], len: usize) -> Result<Vec<u8>, Failure> {
        let (mut result, (first, others)) = (vec![0; len], sources.split_at(1));
        let or = |bits, byte| bits | byte;
        match self {
            Operator::Or => fold(view, sources, &mut result, or)?,
            Operator::Xor => fold(view, sources, &mut result, |bits, byte| bits ^ byte)?,
            Operator::Not => fold(view, sources, &mut result, |_, byte| !byte)?,
            Operator::And => {
                result.fill(u8::MAX);
                fold(view, sources, &mut result, |bits, byte| bits & byte)?;
            }
            Operator::Diff => {
                fold(view, first, &mut result, or)?;
                fold(view, others, &mut result, |bits, byte| bits & !byte)?;
            }
            Operator::Diff1 => {
                fold(view, others, &mut result, or)?;
                fold(view, first, &mut result, |bits, byte| bits & !byte)?;
            }
            Operator::AndOr => {
                fold(view, others, &mut result, or)?;
                fold(view, first, &mut result, |bits, byte| bits & byte)?;
            }
            Operator::One => {
                let mut seen = vec![(0, 0); len];
                fold(view, sources, &mut seen, |(any, several), byte| {
                    (any | byte, several | (any & byte))
                })?;
                for (bits, (any, several)) in result.iter_mut().zip(seen) {
                    *bits = any & !several;
                }
            }
        }
        Ok(result)
    }
}

/// Combines each source into `states`, byte by byte, as far as both reach.
fn fold<T: Copy>(
    view: &View<'_>,
    sources: &[&[u8]],
    states: &mut [T],
    combine: impl Fn(T, u8) -> T,
) -> Result<(), Failure> {
    for source in sources {
        let (mut at, len) = (0, states.len());
        view.string_pieces(
            source,
            |_| 0..len,
            |piece| {
                for (state, byte) in states[at..].iter_mut().zip(piece) {
                    *state = combine(*state, *byte);
                }
                at += piece.len();
                ControlFlow::Continue(())
            },
        )?;
    }
    Ok(())
}

fn level(args: &[&[u8]]) -> u16 {
    match args.get(1).and_then(|name| Operator::named(name)) {
        Some(Operator::Diff | Operator::Diff1 | Operator::AndOr | Operator::One) => REDIS_8_LEVEL,
        _ => FIRST_LEVEL,
    }
}

fn bitop(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let operator = Operator::parse(call.args)?;
    let (destination, sources) = (call.args[2], &call.args[3..]);
    let (shortest, longest) = lengths(&txn.view(), sources)?;
    if longest == 0 {
        if txn.delete(destination)? {
            txn.tell("del", destination);
        }
        return Ok(Reply::Int(0));
    }
    ResultSize::new(1, longest as u64)?.charge(txn)?;
    // A source continues with zeros, so a result of AND is zero beyond the shortest that it applies to.
    let needed = match operator {
        Operator::And => shortest,
        Operator::AndOr => txn.view().string_len(sources[0])?.unwrap_or(0),
        _ => longest,
    };
    let mut result = operator.apply(&txn.view(), sources, needed)?;
    result.resize(longest, 0);
    txn.set_string(destination, &result, Expire::Clear)?;
    txn.tell("set", destination);
    Ok(Reply::Int(longest as i64))
}

/// Checks the sources, and returns their least and greatest length.
fn lengths(view: &View<'_>, sources: &[&[u8]]) -> Result<(usize, usize), Failure> {
    let (mut shortest, mut longest, mut total) = (usize::MAX, 0, 0);
    for source in sources {
        let len = view.string_len(source)?.unwrap_or(0);
        (shortest, longest) = (shortest.min(len), longest.max(len));
        total += len as u64;
        if total > SOURCE_BYTES_MAX {
            let text = format!("ERR sources of BITOP exceed {SOURCE_BYTES_MAX} bytes");
            return refusal(text);
        }
    }
    Ok((shortest, longest))
}
