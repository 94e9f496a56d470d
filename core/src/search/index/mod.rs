//! A stored index: seven counted B+trees in one collection.
//!
//! | tree | key | value |
//! | --- | --- | --- |
//! | ids | the document's key | its number, then each term, sized, and its posting's value: as a count, or in the second format sized |
//! | documents | number | see [`Summary`] |
//! | postings | term, number | see [`Occurrences`] |
//! | words | field, stem, word | |
//! | vectors | field, number, position u16 | the vector, padded |
//! | codes | field; or field, row, position u16 | the centre; or up to four blocks of `search::codes`, padded |
//! | lengths | number / 128 | see [`lengths`]; only in the second format |
//!
//! A document keeps its number until it leaves the index, so an update writes only what has changed.

mod check;
mod codes;
mod lengths;
pub(super) mod occurrences;
mod read;
mod rows;
mod summary;
pub(super) mod terms;
mod update;

use bytes::Bytes;

pub(super) use self::occurrences::Occurrences;
pub(super) use self::read::ROWS_PER_DESCENT;
pub(super) use self::rows::{END, Rows};
pub(super) use self::summary::{SortValue, Summary};
use super::schema::Format;
use crate::keyspace::collection::{
    Collection, Edit, Tree, damaged, put_sized, put_varint, sized, varint,
};
use crate::keyspace::{Failure, View};

pub(super) const IDS: Tree = Tree::MAIN;
pub(super) const DOCUMENTS: Tree = Tree(1);
pub(super) const POSTINGS: Tree = Tree(2);
pub(super) const WORDS: Tree = Tree(3);
pub(super) const VECTORS: Tree = Tree(4);
const CODES: Tree = Tree(5);
const LENGTHS: Tree = Tree(6);

/// An open index. After a failure it must be dropped.
pub(super) struct Index<'a> {
    trees: Collection<'a>,
    pub(super) counters: Counters,
}

/// The collection's attributes.
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// The number that was given to the newest document. The first is 1.
    pub(super) last_number: u64,
    /// The words of all documents.
    pub(super) total_length: u64,
    /// Where a fill goes on; see `View::records_from`.
    pub(super) fill_cursor: u64,
    /// How often a document was left out.
    pub(super) failures: u64,
    /// The start of the last such document's key, and the reason.
    pub(super) last_failure: [Bytes; 2],
}

impl<'a> Index<'a> {
    pub(super) fn open(view: &View<'a>, number: u64) -> Result<Self, Failure> {
        let trees = view.index(number)?;
        let counters = match trees.attributes() {
            [] => Counters::default(),
            bytes => Counters::decode(bytes).ok_or_else(damaged)?,
        };
        Ok(Index { trees, counters })
    }

    pub(super) fn page_bytes(&self) -> u64 {
        self.trees.page_bytes()
    }

    /// The changes, for `Txn::save_index`.
    pub(super) fn finish(mut self) -> Edit {
        self.trees.set_attributes(&self.counters.encode());
        self.trees.finish()
    }
}

impl Counters {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(32);
        for number in [
            self.last_number,
            self.total_length,
            self.fill_cursor,
            self.failures,
        ] {
            put_varint(&mut bytes, number);
        }
        for text in &self.last_failure {
            put_sized(&mut bytes, text);
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let at = &mut 0;
        Some(Counters {
            last_number: varint(bytes, at)?,
            total_length: varint(bytes, at)?,
            fill_cursor: varint(bytes, at)?,
            failures: varint(bytes, at)?,
            last_failure: [sized(bytes, at)?, sized(bytes, at)?].map(Bytes::copy_from_slice),
        })
    }
}

/// A value of the tree of ids.
pub(super) struct Listing(Bytes);

/// A term, and the value of its posting.
type Posting<'a> = (&'a [u8], &'a [u8]);

impl Listing {
    fn encode(number: u64, terms: &[(Vec<u8>, Vec<u8>)], format: Format) -> Vec<u8> {
        let mut bytes = terms::number_bytes(number).to_vec();
        for (term, value) in terms {
            put_sized(&mut bytes, term);
            match format {
                Format::First => put_varint(&mut bytes, occurrences::count(value, format)),
                Format::Second => put_sized(&mut bytes, value),
            }
        }
        bytes
    }

    pub(super) fn number(&self) -> Result<u64, Failure> {
        terms::number_at(&self.0, 0)
    }

    /// The document's postings, in order.
    pub(super) fn terms(&self, format: Format) -> Result<Vec<Posting<'_>>, Failure> {
        let (mut terms, mut at) = (Vec::new(), terms::NUMBER_BYTES);
        while at < self.0.len() {
            let term = sized(&self.0, &mut at).ok_or_else(damaged)?;
            let start = at;
            let value = match format {
                Format::First => varint(&self.0, &mut at).map(|count| {
                    if count == 1 {
                        &[][..]
                    } else {
                        &self.0[start..at]
                    }
                }),
                Format::Second => sized(&self.0, &mut at),
            };
            terms.push((term, value.ok_or_else(damaged)?));
        }
        Ok(terms)
    }
}

fn vector_key(field: usize, number: u64, position: usize) -> Vec<u8> {
    let mut key = terms::with_number(&terms::of_field(field), number);
    key.extend((position as u16).to_be_bytes());
    key
}
