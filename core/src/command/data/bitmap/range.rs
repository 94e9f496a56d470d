//! BITCOUNT and BITPOS: scans over a range of bits.

use std::cell::Cell;
use std::ops::ControlFlow::{Break, Continue};
use std::ops::{ControlFlow, Range};

use crate::bits::count_ones;
use crate::command::args::{integer, keyword, syntax_error};
use crate::command::data::string::range::{clamped_range, is_reversed};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::COSTLY;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::View;
use crate::level::Redis;
use crate::resp::{Reply, refusal};

pub(crate) const ROWS: &[Spec] = &Family::Bitmap.rows([
    Spec::read("bitcount", -2, bitcount)
        .keys(1, 1, 1)
        .flags(COSTLY)
        .complexity("O(N) with N bytes in the range")
        .about(
            "2.6.0",
            "key [start end [BYTE | BIT]]",
            "Counts the set bits of a string",
        ),
    Spec::read("bitpos", -3, bitpos)
        .keys(1, 1, 1)
        .flags(COSTLY)
        .complexity("O(N) with N bytes in the range")
        .about(
            "2.8.7",
            "key bit [start [end [BYTE | BIT]]]",
            "Finds the first set or clear bit of a string",
        ),
]);

/// A range as clients give it: both ends are included, and negative ones count from the end.
#[derive(Debug, Clone, Copy)]
struct Span {
    start: i64,
    end: i64,
    unit_bits: usize,
}

impl Span {
    const ALL: Span = Span {
        start: 0,
        end: -1,
        unit_bits: 8,
    };
    const EMPTY: Span = Span {
        start: 1,
        end: 0,
        unit_bits: 8,
    };

    fn of_bitcount(args: &[&[u8]], redis: Redis) -> Result<Span, Reply> {
        let (start, end) = match args {
            [] => return Ok(Span::ALL),
            [start, end] | [start, end, _] => (integer(start)?, integer(end)?),
            _ => return Err(syntax_error()),
        };
        if redis >= Redis::V7_4 {
            unit_bits(args.get(2).copied())?;
        }
        if is_reversed(start, end) {
            return Ok(Span::EMPTY);
        }
        Ok(Span {
            start,
            end,
            unit_bits: unit_bits(args.get(2).copied())?,
        })
    }

    fn of_bitpos(args: &[&[u8]]) -> Result<Span, Reply> {
        if args.len() > 3 {
            return Err(syntax_error());
        }
        Ok(Span {
            start: args.first().map_or(Ok(0), |arg| integer(arg))?,
            unit_bits: unit_bits(args.get(2).copied())?,
            end: args.get(1).map_or(Ok(-1), |arg| integer(arg))?,
        })
    }

    /// Its bits in a string of `len` bytes.
    fn bits(self, len: usize) -> Range<usize> {
        let units = clamped_range(self.start, self.end, len * 8 / self.unit_bits);
        units.start * self.unit_bits..units.end * self.unit_bits
    }
}

fn unit_bits(arg: Option<&[u8]>) -> Result<usize, Reply> {
    keyword(arg.unwrap_or(b"BYTE"), &[("BYTE", 8), ("BIT", 1)]).ok_or_else(syntax_error)
}

/// Visits a span in pieces, each with its bit offset. Bits of the first and last byte that are
/// outside it come from `padding`. Returns the span's bits, or `None` if the key is absent.
///
/// In Redis 7.0, an invalid span is an error only if the string exists.
fn scan(
    view: &View<'_>,
    key: &[u8],
    span: Result<Span, Reply>,
    padding: u8,
    mut visit: impl FnMut(usize, &[u8]) -> ControlFlow<()>,
) -> Result<Option<Range<usize>>, Failure> {
    if let (Err(error), Redis::V7_4) = (&span, view.redis()) {
        return Err(error.clone().into());
    }
    let unvisited = Cell::new(0..0);
    let byte_range = |len| {
        let bits = span.as_ref().map_or(0..0, |span| span.bits(len));
        unvisited.set(bits.clone());
        bits.start / 8..bits.end.div_ceil(8)
    };
    let len = view.string_pieces(key, byte_range, |mut piece| {
        let Range { mut start, end } = unvisited.take();
        while let Some(first) = piece.first() {
            let at = start / 8 * 8;
            let whole = if at == start {
                piece.len().min((end - at) / 8)
            } else {
                0
            };
            if whole > 0 {
                visit(at, &piece[..whole])?;
            } else {
                let inside = (u8::MAX >> (start - at)) & (u8::MAX << (at + 8).saturating_sub(end));
                visit(at, &[(first & inside) | (padding & !inside)])?;
            }
            (start, piece) = (at + 8 * whole.max(1), &piece[whole.max(1)..]);
        }
        unvisited.set(start..end);
        Continue(())
    })?;
    len.map(|len| Ok(span?.bits(len))).transpose()
}

fn bitcount(call: &Call<'_>, view: &View<'_>) -> Answer {
    let span = Span::of_bitcount(&call.args[2..], view.redis());
    if let Ok(Span {
        start: 0, end: -1, ..
    }) = span
        && let Some(count) = view.stored_bit_count(call.args[1])?
    {
        return Ok(Reply::Int(count));
    }
    let mut count = 0;
    scan(view, call.args[1], span, 0, |_, piece| {
        count += count_ones(piece);
        Continue(())
    })?;
    Ok(Reply::Int(count))
}

fn bitpos(call: &Call<'_>, view: &View<'_>) -> Answer {
    let (seeks_zero, skipped) = match integer(call.args[2])? {
        0 => (true, u8::MAX),
        1 => (false, 0),
        _ => return refusal("ERR The bit argument must be 1 or 0."),
    };
    let (span, mut found) = (Span::of_bitpos(&call.args[3..]), None);
    let searched = scan(view, call.args[1], span, skipped, |at, piece| {
        let words = piece.as_chunks().0.iter();
        let from = 8 * words.take_while(|word| **word == [skipped; 8]).count();
        let Some(index) = (from..piece.len()).find(|index| piece[*index] != skipped) else {
            return Continue(());
        };
        found = Some(at + index * 8 + (piece[index] ^ skipped).leading_zeros() as usize);
        Break(())
    })?;
    // Without an explicit end, the string continues with zeros.
    let has_end = call.args.len() > 4;
    let implied_zero = match searched {
        None => Some(0),
        Some(bits) => (!has_end && !bits.is_empty()).then_some(bits.end),
    };
    let position = found.or(implied_zero.filter(|_| seeks_zero));
    Ok(Reply::Int(position.map_or(-1, |bit| bit as i64)))
}
