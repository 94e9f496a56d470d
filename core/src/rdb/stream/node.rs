//! A listpack of stream entries.
//!
//! ```text
//! node   live entries | deleted entries | [shared name] | 0 | entry...
//! entry  flags | ms | sequence | fields | number of elements before this one
//! ```
//!
//! Ids are relative to the node's base id, and wrap. The fields are one value per shared name, or
//! `[name | value]`.

use std::borrow::Cow;

use bytes::Bytes;

use crate::keyspace::types::stream::{Id, StreamEntry};
use crate::rdb::listpack::{Backlens, Builder, Listpack};
use crate::rdb::{Bounds, Elements, Item, Packed, Result, Visitor, ensure};

// The flags of an entry.
const DELETED: i64 = 1;
const SHARES_NAMES: i64 = 2;

/// Visits the live entries and returns their number.
pub(super) fn decode(
    base: Id,
    node: &[u8],
    bounds: &Bounds,
    visit: &mut Visitor<'_>,
) -> Result<u64> {
    let mut node = Listpack::open(node)?;
    let (declared, _deleted) = (node.integer()?, node.integer()?);
    let mut shared = Vec::new();
    for _ in 0..node.integer()? {
        shared.push(node.required()?);
        bounds.check_buffered(shared.len())?;
    }
    ensure(node.integer()? == 0)?;
    let mut live = 0;
    while let Some(flags) = node.advance()? {
        let flags = flags.integer()?;
        let id = Id {
            ms: base.ms.wrapping_add_signed(node.integer()?),
            sequence: base.sequence.wrapping_add_signed(node.integer()?),
        };
        let names = (flags & SHARES_NAMES != 0).then_some(shared.as_slice());
        let fields = fields(&mut node, names, bounds)?;
        ensure(
            !fields.is_empty() && node.integer()? == elements(fields.len() / 2, names.is_some()),
        )?;
        if flags & DELETED == 0 {
            let fields: Vec<Cow<'_, [u8]>> = fields.into_iter().map(Packed::bytes).collect();
            visit(Item::Entry(
                id,
                &Vec::from_iter(fields.iter().map(Cow::as_ref)),
            ))?;
            live += 1;
        }
    }
    ensure(live == declared)?;
    Ok(live as u64)
}

/// The names and values of one entry, alternating.
fn fields<'a>(
    node: &mut Listpack<'a>,
    names: Option<&[Packed<'a>]>,
    bounds: &Bounds,
) -> Result<Vec<Packed<'a>>> {
    let mut fields = Vec::new();
    if let Some(names) = names {
        for name in names {
            fields.extend([*name, node.required()?]);
        }
    } else {
        for _ in 0..node.integer()? {
            fields.extend([node.required()?, node.required()?]);
            bounds.check_buffered(fields.len() / 2)?;
        }
    }
    Ok(fields)
}

/// Packs at least one entry. The first gives the base id and the shared names.
pub(super) fn encode(entries: &[StreamEntry], backlens: &mut Backlens) -> Result<Vec<u8>> {
    let (first, mut node) = (&entries[0], Builder::new(backlens));
    node.integer(entries.len() as i64);
    node.integer(0);
    node.integer(names(first).len() as i64);
    names(first).for_each(|name| node.string(name));
    node.integer(0);
    for entry in entries {
        let (pairs, shares_names) = (names(entry).len(), names(entry).eq(names(first)));
        node.integer(if shares_names { SHARES_NAMES } else { 0 });
        node.integer(entry.id.ms.wrapping_sub(first.id.ms) as i64);
        node.integer(entry.id.sequence.wrapping_sub(first.id.sequence) as i64);
        if shares_names {
            entry
                .fields
                .iter()
                .skip(1)
                .step_by(2)
                .for_each(|value| node.string(value));
        } else {
            node.integer(pairs as i64);
            entry.fields.iter().for_each(|field| node.string(field));
        }
        node.integer(elements(pairs, shares_names));
    }
    node.finish()
}

fn names(entry: &StreamEntry) -> impl ExactSizeIterator<Item = &Bytes> {
    entry.fields.iter().step_by(2)
}

/// The number of elements that hold an entry's flags, id and fields.
fn elements(pairs: usize, shares_names: bool) -> i64 {
    let fields = if shares_names { pairs } else { 1 + 2 * pairs };
    3 + fields as i64
}
