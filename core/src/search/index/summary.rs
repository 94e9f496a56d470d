//! What an index keeps of a document to rank and sort it without reading it.
//!
//! ```text
//! summary  key, sized | length | top frequency | (field | value)...
//! value    0 | f64, little-endian     a number
//!          1 | sized bytes            a text
//!          2                          a text that is too long: read the document
//! ```

use std::cmp::Ordering;

use crate::keyspace::Failure;
use crate::keyspace::collection::{damaged, put_sized, put_varint, sized, varint};
use crate::search::document::Document;
use crate::search::schema::Schema;

/// A longer value of a SORTABLE field is read from the document.
const SORTABLE_BYTES_MAX: usize = 512;

/// The same for other fields. Ids fit, and programs sort by them without declaring it.
const UNDECLARED_BYTES_MAX: usize = 64;

const NUMBER: u8 = 0;
const TEXT: u8 = 1;
const LONG_TEXT: u8 = 2;

/// A value of the tree of documents.
pub(in crate::search) struct Summary<'a> {
    pub(in crate::search) key: &'a [u8],
    /// Its words, without stop words.
    pub(in crate::search) length: u64,
    /// The weighted count of its most frequent word.
    pub(in crate::search) top_frequency: u64,
    sort_values: &'a [u8],
}

/// What a field sorts by. All values of one field are of one variant.
#[derive(Debug, Clone, PartialEq)]
pub(in crate::search) enum SortValue {
    Number(f64),
    Text(Vec<u8>),
}

impl SortValue {
    pub(in crate::search) fn compare(&self, other: &SortValue) -> Ordering {
        match (self, other) {
            (SortValue::Number(left), SortValue::Number(right)) => left.total_cmp(right),
            (SortValue::Text(left), SortValue::Text(right)) => left.cmp(right),
            (SortValue::Number(_), SortValue::Text(_)) => Ordering::Less,
            (SortValue::Text(_), SortValue::Number(_)) => Ordering::Greater,
        }
    }
}

impl<'a> Summary<'a> {
    pub(super) fn encode(key: &[u8], document: &Document, schema: &Schema) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(key.len() + 32);
        put_sized(&mut bytes, key);
        put_varint(&mut bytes, document.length);
        put_varint(&mut bytes, document.top_frequency);
        for (field, value) in &document.sort_values {
            put_varint(&mut bytes, *field as u64);
            let is_sortable = schema.fields[*field].is_sortable;
            let bytes_max = if is_sortable {
                SORTABLE_BYTES_MAX
            } else {
                UNDECLARED_BYTES_MAX
            };
            match value {
                SortValue::Number(number) => {
                    bytes.push(NUMBER);
                    bytes.extend(number.to_le_bytes());
                }
                SortValue::Text(text) if text.len() <= bytes_max => {
                    bytes.push(TEXT);
                    put_sized(&mut bytes, text);
                }
                SortValue::Text(_) => bytes.push(LONG_TEXT),
            }
        }
        bytes
    }

    pub(in crate::search) fn decode(bytes: &'a [u8]) -> Result<Self, Failure> {
        let at = &mut 0;
        let mut decode = || {
            Some(Summary {
                key: sized(bytes, at)?,
                length: varint(bytes, at)?,
                top_frequency: varint(bytes, at)?,
                sort_values: &bytes[*at..],
            })
        };
        decode().ok_or_else(damaged)
    }

    /// The value that `field` sorts by. Calls `read` for one that was too long to keep.
    pub(in crate::search) fn sort_value<E: From<Failure>>(
        &self,
        field: usize,
        read: impl FnOnce() -> Result<Option<SortValue>, E>,
    ) -> Result<Option<SortValue>, E> {
        let (bytes, mut at) = (self.sort_values, 0);
        while at < bytes.len() {
            let is_wanted = varint(bytes, &mut at) == Some(field as u64);
            match varint(bytes, &mut at).and_then(|form| u8::try_from(form).ok()) {
                Some(NUMBER) if is_wanted => {
                    let number = bytes[at..].first_chunk().ok_or_else(damaged)?;
                    return Ok(Some(SortValue::Number(f64::from_le_bytes(*number))));
                }
                Some(NUMBER) => at += size_of::<f64>(),
                Some(TEXT) => {
                    let text = sized(bytes, &mut at).ok_or_else(damaged)?;
                    if is_wanted {
                        return Ok(Some(SortValue::Text(text.to_vec())));
                    }
                }
                Some(LONG_TEXT) if is_wanted => return read(),
                Some(LONG_TEXT) => {}
                _ => return Err(damaged().into()),
            }
        }
        Ok(None)
    }
}
