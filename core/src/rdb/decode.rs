//! Turns a serialized collection into items. It holds one element or one node at a time.

use super::format::Layout;
use super::input::{non_negative, optional, take_signed, take_unsigned};
use super::listpack::Listpack;
use super::ziplist::Ziplist;
use super::{
    Elements, Encoding, Error, Input, Item, Packed, Result, Visitor, ensure, stream, template,
    zipmap,
};
use crate::keyspace::Kind;
use crate::resp::number;

// The tags of a list's nodes.
const SINGLE_ELEMENT: u64 = 1;
const LISTPACK: u64 = 2;

/// Reads one collection. After an error the visitor must discard what it has seen.
pub(super) fn items(
    input: &mut Input<'_>,
    Encoding { kind, layout }: Encoding,
    visit: &mut Visitor<'_>,
) -> Result<()> {
    match layout {
        Layout::Plain => counted(input, |input| plain(input, kind, visit)),
        Layout::TextScores => counted(input, |input| {
            visit(Item::Scored(&input.string()?, text_score(input)?))
        }),
        Layout::Zipmap => zipmap::decode(&input.node()?, visit),
        Layout::Intset => intset(&input.node()?, visit),
        Layout::Ziplist => packed(Ziplist::open(&input.node()?)?, kind, visit),
        Layout::Listpack => packed(Listpack::open(&input.node()?)?, kind, visit),
        Layout::ZiplistNodes => counted(input, |input| {
            packed(Ziplist::open(&input.node()?)?, kind, visit)
        }),
        Layout::ListpackNodes => counted(input, |input| match input.length()? {
            SINGLE_ELEMENT => plain(input, kind, visit),
            LISTPACK => packed(Listpack::open(&input.node()?)?, kind, visit),
            _ => Err(Error::Malformed),
        }),
        Layout::RelativeDeadlines => {
            let earliest_ms = input.fixed()?;
            relative_deadlines(input, earliest_ms, visit)
        }
        Layout::DraftDeadlines => relative_deadlines(input, 1, visit),
        Layout::AbsoluteDeadlines => counted(input, |input| {
            let (name, value) = (input.string()?, input.string()?);
            visit(Item::Field(&name, &value, optional(input.fixed()?)?))
        }),
        Layout::ListpackDeadlines => {
            let _earliest_ms = input.fixed()?;
            listpack_deadlines(&input.node()?, visit)
        }
        Layout::DraftListpackDeadlines => listpack_deadlines(&input.node()?, visit),
        Layout::Template {
            is_shared,
            is_packed,
        } => template::decode(input, is_shared, is_packed, visit),
        Layout::Stream(revision) => stream::decode(input, revision, visit),
    }
}

/// Reads a count and calls `each` that often. Each call must consume input, which bounds the loop.
pub(super) fn counted(
    input: &mut Input<'_>,
    mut each: impl FnMut(&mut Input<'_>) -> Result<()>,
) -> Result<()> {
    (0..input.length()?).try_for_each(|_| each(input))
}

fn plain(input: &mut Input<'_>, kind: Kind, visit: &mut Visitor<'_>) -> Result<()> {
    let first = input.string()?;
    match kind {
        Kind::Hash => visit(Item::Field(&first, &input.string()?, None)),
        Kind::SortedSet => {
            let score = f64::from_bits(input.fixed()?);
            ensure(!score.is_nan())?;
            visit(Item::Scored(&first, score))
        }
        _ => visit(Item::Element(&first)),
    }
}

fn packed<'a>(mut node: impl Elements<'a>, kind: Kind, visit: &mut Visitor<'_>) -> Result<()> {
    while let Some(first) = node.advance()? {
        let first = first.bytes();
        match kind {
            Kind::Hash => visit(Item::Field(&first, &node.required()?.bytes(), None))?,
            Kind::SortedSet => {
                let score = number::parse_double(&node.required()?.bytes());
                visit(Item::Scored(&first, score.ok_or(Error::Malformed)?))?;
            }
            _ => visit(Item::Element(&first))?,
        }
    }
    Ok(())
}

/// An intset is `width u32 | count u32 | integers`.
fn intset(mut node: &[u8], visit: &mut Visitor<'_>) -> Result<()> {
    let (width, count) = (take_unsigned(&mut node, 4)?, take_unsigned(&mut node, 4)?);
    ensure(matches!(width, 2 | 4 | 8) && width * count == node.len() as u64)?;
    (0..count).try_for_each(|_| {
        let member = Packed::Integer(take_signed(&mut node, width as usize)?);
        visit(Item::Element(&member.bytes()))
    })
}

/// A score before Redis 4.0: a length byte and the digits, or a byte that stands for an infinity.
fn text_score(input: &mut Input<'_>) -> Result<f64> {
    match input.array()? {
        [255] => Ok(f64::NEG_INFINITY),
        [254] => Ok(f64::INFINITY),
        // NaN, which Redis refuses too.
        [253] => Err(Error::Malformed),
        [len] => number::parse_double(&input.bytes(len.into())?).ok_or(Error::Malformed),
    }
}

/// An offset of 1 stands for `earliest_ms`, and 0 for no deadline.
fn relative_deadlines(
    input: &mut Input<'_>,
    earliest_ms: u64,
    visit: &mut Visitor<'_>,
) -> Result<()> {
    counted(input, |input| {
        let deadline = match input.length()? {
            0 => None,
            offset => Some(non_negative(earliest_ms.saturating_add(offset - 1))?),
        };
        visit(Item::Field(&input.string()?, &input.string()?, deadline))
    })
}

fn listpack_deadlines(node: &[u8], visit: &mut Visitor<'_>) -> Result<()> {
    let mut node = Listpack::open(node)?;
    while let Some(name) = node.advance()? {
        let (value, at_ms) = (node.required()?, non_negative(node.integer()? as u64)?);
        visit(Item::Field(
            &name.bytes(),
            &value.bytes(),
            (at_ms > 0).then_some(at_ms),
        ))?;
    }
    Ok(())
}
