//! A digest of one value that is equal for its serialized and its stored form.
//!
//! It leaves out what a Redis replica may have otherwise than its primary: the times and counters of
//! streams, consumers without pending entries, the tokens of producers, and the encoding of a
//! HyperLogLog.

use sha2::{Digest as _, Sha256};

use super::Answer;
use crate::command::Call;
use crate::command::args::count;
use crate::command::data::hyperloglog;
use crate::command::data::key::database;
use crate::keyspace::collection::Tree;
use crate::keyspace::types::hash::Hash;
use crate::keyspace::types::sorted_set::SortedSet;
use crate::keyspace::types::stream::Stream;
use crate::keyspace::{Failure, Kind, View};
use crate::rdb::Item;
use crate::resp::Reply;

pub struct Digest {
    /// Hash fields that expire by this time are left out, since one side may have lost them already.
    horizon_ms: u64,
    items: u64,
    /// The sum of the items' hashes, so their order does not matter.
    sum: u128,
}

impl Digest {
    pub fn new(horizon_ms: u64) -> Self {
        Digest {
            horizon_ms,
            items: 0,
            sum: 0,
        }
    }

    pub fn add(&mut self, kind: Kind, item: Item<'_>) {
        match item {
            Item::Element(element) => match kind {
                Kind::List => self.hash("list", &[&self.items.to_le_bytes(), element]),
                Kind::Set => self.hash("set", &[element]),
                Kind::Json => self.hash("document", &[element]),
                _ => match hyperloglog::registers(element) {
                    Some(registers) => self.hash("hyperloglog", &[&registers]),
                    None => self.hash("string", &[element]),
                },
            },
            // Adding zero turns -0 into 0.
            Item::Scored(member, score) => {
                self.hash("score", &[member, &(score + 0.0).to_le_bytes()])
            }
            Item::Field(_, _, Some(at_ms)) if at_ms <= self.horizon_ms => {}
            Item::Field(name, value, at_ms) => {
                self.hash("field", &[name, value, &at_ms.unwrap_or(0).to_le_bytes()])
            }
            Item::Entry(id, fields) => self.hash("entry", &[&[&id.encode()[..]], fields].concat()),
            Item::History(history) => self.hash("history", &[&history.last_id.encode()]),
            Item::Group { name, group, .. } => {
                self.hash("group", &[name, &group.last_delivered_id.encode()])
            }
            Item::Consumer { .. } | Item::Token(..) | Item::Deduplication(_) => {}
            Item::Pending { group, pending } => {
                self.hash("pending", &[group, &pending.id.encode(), &pending.consumer])
            }
        }
    }

    /// `None` if there was no item.
    pub fn finish(&self) -> Option<String> {
        (self.items > 0).then(|| format!("{:032x}", self.sum))
    }

    fn hash(&mut self, label: &str, parts: &[&[u8]]) {
        let mut hash = Sha256::new_with_prefix(label);
        for part in parts {
            hash.update((part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        let half = *hash.finalize().first_chunk().expect("SHA-256 has 32 bytes");
        self.sum = self.sum.wrapping_add(u128::from_le_bytes(half));
        self.items += 1;
    }
}

/// IMPORT DIGEST: for each key null, or its digest and its expiry or -1.
pub(super) fn command(call: &Call<'_>, view: &View<'_>) -> Answer {
    let (view, horizon_ms) = (
        view.select(database::parse(call.args[2])?)?,
        count(call.args[3])?,
    );
    let describe = |key: &&[u8]| -> Answer {
        let Some(meta) = view.meta(key)? else {
            return Ok(Reply::Null);
        };
        let mut digest = Digest::new(horizon_ms);
        visit_stored(&view, key, meta.kind, &mut |item| {
            digest.add(meta.kind, item)
        })?;
        let expiry = Reply::Int(meta.expires_at_ms.map_or(-1, |at_ms| at_ms as i64));
        Ok(digest.finish().map_or(Reply::Null, |digest| {
            vec![Reply::bulk(digest), expiry].into()
        }))
    };
    call.args[4..]
        .iter()
        .map(describe)
        .collect::<Result<_, _>>()
        .map(Reply::Array)
}

fn visit_stored(
    view: &View<'_>,
    key: &[u8],
    kind: Kind,
    visit: &mut dyn FnMut(Item<'_>),
) -> Result<(), Failure> {
    let all = 0..u64::MAX;
    match kind {
        Kind::String => view
            .string(key, |value| visit(Item::Element(value)))
            .map(drop),
        Kind::Json => view
            .document(key, |text| visit(Item::Element(text)))
            .map(drop),
        Kind::List => view
            .collection(key, kind)?
            .entries(Tree::MAIN, all, false)
            .try_for_each(|entry| entry.map(|entry| visit(Item::Element(&entry.value)))),
        Kind::Set => view
            .collection(key, kind)?
            .members(all)
            .try_for_each(|entry| entry.map(|entry| visit(Item::Element(&entry.key)))),
        Kind::SortedSet => SortedSet::open(view, key)?
            .range(all, false)
            .try_for_each(|entry| {
                entry.map(|entry| visit(Item::Scored(&entry.member, entry.score)))
            }),
        Kind::Hash => Hash::open(view, key)?.fields(all).try_for_each(|entry| {
            entry.map(|(name, field)| visit(Item::Field(&name, &field.value, field.expires_at_ms)))
        }),
        Kind::Stream => visit_stream(&Stream::open(view, key)?, visit),
    }
}

fn visit_stream(stream: &Stream<'_>, visit: &mut dyn FnMut(Item<'_>)) -> Result<(), Failure> {
    for entry in stream.range(.., false)? {
        let entry = entry?;
        visit(Item::Entry(
            entry.id,
            &Vec::from_iter(entry.fields.iter().map(|field| &field[..])),
        ));
    }
    visit(Item::History(stream.history));
    for row in stream.groups() {
        let (ref name, group) = row?;
        visit(Item::Group {
            name,
            group,
            has_counter: true,
        });
        for pending in stream.pending_range(name, None, .., false)? {
            visit(Item::Pending {
                group: name,
                pending: pending?,
            });
        }
    }
    Ok(())
}
