//! BITOP: combines strings bit by bit, holding only the result in memory.

use std::ops::ControlFlow;

use super::Answer;
use crate::command::args::{error, syntax_error};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::GROWS;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Spec};
use crate::keyspace::{Expire, Txn, View};
use crate::resp::Reply;
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &[Spec::write("bitop", -4, bitop)
    .access_apart(KeyFlags::OVERWRITE, KeyFlags::READ)
    .keys(2, -1, 1)
    .flags(GROWS)
    .check(|args| Operator::parse(args).map(drop))
    .complexity("O(N) with N bytes in all sources")
    .about(
        Family::Bitmap,
        "2.6.0",
        "(AND | OR | XOR | NOT) destination key [key ...]",
        "Stores the AND, OR or XOR of strings, or the NOT of one",
    )];

/// The most bytes in all sources. Every write waits for BITOP, and a short request can name a long
/// string many times. Changing this needs a feature level.
const SOURCE_BYTES_MAX: u64 = 2 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    And,
    Or,
    Xor,
    Not,
}

impl Operator {
    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        match args[1].to_ascii_uppercase().as_slice() {
            b"AND" => Ok(Operator::And),
            b"OR" => Ok(Operator::Or),
            b"XOR" => Ok(Operator::Xor),
            b"NOT" if args.len() == 4 => Ok(Operator::Not),
            b"NOT" => error("ERR BITOP NOT must be called with a single source key."),
            _ => Err(syntax_error()),
        }
    }

    fn combine(self, result: &mut [u8], source: &[u8]) {
        let pairs = result.iter_mut().zip(source);
        match self {
            Operator::And => pairs.for_each(|(result, source)| *result &= source),
            Operator::Or => pairs.for_each(|(result, source)| *result |= source),
            Operator::Xor => pairs.for_each(|(result, source)| *result ^= source),
            Operator::Not => pairs.for_each(|(result, source)| *result = !source),
        }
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
    let (mut result, mut needed) = (vec![0; longest], longest);
    if operator == Operator::And {
        // A source continues with zeros, so the result is zero beyond the shortest.
        needed = shortest;
        result[..needed].fill(u8::MAX);
    }
    for source in sources {
        let mut at = 0;
        txn.view().string_pieces(
            source,
            |_| 0..needed,
            |piece| {
                operator.combine(&mut result[at..], piece);
                at += piece.len();
                ControlFlow::Continue(())
            },
        )?;
    }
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
            return Err(Reply::error(text).into());
        }
    }
    Ok((shortest, longest))
}
