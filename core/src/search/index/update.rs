//! Writes of an index: makes it agree with one document.

use bytes::Bytes;

use super::{
    DOCUMENTS, IDS, Index, Listing, POSTINGS, Posting, Summary, VECTORS, WORDS, terms, vector_key,
};
use crate::keyspace::Failure;
use crate::keyspace::collection::padded;
use crate::search::codes::has_codes;
use crate::search::document::{Document, Unfit};
use crate::search::schema::{FieldKind, Format, Schema};

/// FT.INFO shows this much of the key of a document that was left out.
const FAILED_KEY_BYTES_MAX: usize = 128;

impl Index<'_> {
    /// Adds, replaces or removes the document at `key`. Returns the work, in changed postings.
    pub(in crate::search) fn update(
        &mut self,
        schema: &Schema,
        key: &[u8],
        document: Option<&Document>,
    ) -> Result<usize, Failure> {
        let old = self.listing(key)?;
        let number = match (&old, document) {
            (Some(old), _) => old.number()?,
            (None, Some(_)) => self.counters.last_number + 1,
            (None, None) => return Ok(0),
        };
        self.counters.last_number = self.counters.last_number.max(number);
        let old_terms = old
            .as_ref()
            .map(|old| old.terms(schema.format))
            .transpose()?;
        let new_terms = document.map_or(&[][..], |document| &document.terms);
        let changed =
            self.replace_postings(schema, number, &old_terms.unwrap_or_default(), new_terms)?;
        let coded = self.replace_vectors(schema, number, document, old.is_some())?;

        let id = terms::number_bytes(number);
        let old_summary = if let Some(document) = document {
            if changed > 0 || old.is_none() {
                self.trees
                    .put(IDS, key, &Listing::encode(number, new_terms, schema.format))?;
            }
            self.trees
                .put(DOCUMENTS, &id, &Summary::encode(key, document, schema))?
        } else {
            self.trees.remove(IDS, key)?;
            self.trees.remove(DOCUMENTS, &id)?
        };
        let old_length =
            old_summary.map_or(Ok(0), |bytes| Summary::decode(&bytes).map(|old| old.length))?;
        let length = document.map_or(0, |document| document.length);
        self.counters.total_length = self.counters.total_length + length - old_length;
        if schema.format == Format::Second && length != old_length {
            self.set_length(number, length)?;
        }
        Ok(changed + coded)
    }

    pub(in crate::search) fn count_failure(&mut self, key: &[u8], Unfit(reason): Unfit) {
        let key = &key[..key.len().min(FAILED_KEY_BYTES_MAX)];
        self.counters.failures += 1;
        self.counters.last_failure = [Bytes::copy_from_slice(key), reason.into()];
    }

    /// Removes `key` from the ids alone. Only an index that will never be queried again may do so.
    pub(in crate::search) fn forget(&mut self, key: &[u8]) -> Result<(), Failure> {
        self.trees.remove(IDS, key).map(drop)
    }

    /// Both lists are sorted, so neighbouring postings share their changed pages.
    fn replace_postings(
        &mut self,
        schema: &Schema,
        number: u64,
        old: &[Posting<'_>],
        new: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<usize, Failure> {
        let (mut old, mut changed) = (old.iter().peekable(), 0);
        for (term, value) in new {
            while let Some((gone, _)) = old.next_if(|(old, _)| *old < &term[..]) {
                self.remove_posting(schema, gone, number)?;
                changed += 1;
            }
            let before = old.next_if(|(old, _)| *old == &term[..]);
            if before.is_some_and(|(_, old)| old == value) {
                continue;
            }
            let key = terms::with_number(term, number);
            self.trees.put(POSTINGS, &key, value)?;
            if let Some(word) = word_key(schema, term) {
                self.trees.put(WORDS, &word, b"")?;
            }
            changed += 1;
        }
        for (gone, _) in old {
            self.remove_posting(schema, gone, number)?;
            changed += 1;
        }
        Ok(changed)
    }

    fn remove_posting(&mut self, schema: &Schema, term: &[u8], number: u64) -> Result<(), Failure> {
        self.trees
            .remove(POSTINGS, &terms::with_number(term, number))?;
        if text_field(schema, term).is_some()
            && self.ranks(POSTINGS, term)?.is_empty()
            && let Some(word) = word_key(schema, term)
        {
            self.trees.remove(WORDS, &word)?;
        }
        Ok(())
    }

    fn replace_vectors(
        &mut self,
        schema: &Schema,
        number: u64,
        document: Option<&Document>,
        existed: bool,
    ) -> Result<usize, Failure> {
        let mut work = 0;
        let all = document.map_or(&[][..], |document| &document.vectors);
        for (field, definition) in schema.fields.iter().enumerate() {
            let FieldKind::Vector(definition) = &definition.kind else {
                continue;
            };
            let (mut kept, mut changes) = (0, Vec::new());
            for (_, vector) in all.iter().filter(|(owner, _)| *owner == field) {
                let old =
                    self.trees
                        .put(VECTORS, &vector_key(field, number, kept), &padded(vector))?;
                if old.is_none_or(|old| !old.ends_with(vector)) {
                    changes.push((kept, Some(&vector[..])));
                }
                kept += 1;
            }
            if existed {
                let stored = self.ranks(
                    VECTORS,
                    &terms::with_number(&terms::of_field(field), number),
                )?;
                self.trees
                    .remove_range(VECTORS, stored.start + kept as u64..stored.end)?;
                changes.extend((kept..stored.count()).map(|position| (position, None)));
            }
            if !changes.is_empty() && has_codes(definition, schema.format) {
                work += self.update_codes((field, definition), number, &changes)?;
            }
        }
        Ok(work)
    }
}

/// The number of a term's field and whether it is stemmed, if it is a TEXT field.
fn text_field(schema: &Schema, term: &[u8]) -> Option<(usize, bool)> {
    let field = terms::field_of(term)?;
    match schema.fields.get(field)?.kind {
        FieldKind::Text { is_stemmed, .. } => Some((field, is_stemmed)),
        _ => None,
    }
}

/// The key of a term in the tree of words, if it is a word.
pub(super) fn word_key(schema: &Schema, term: &[u8]) -> Option<Vec<u8>> {
    let (field, is_stemmed) = text_field(schema, term)?;
    let word = terms::word_of(term);
    let stem = if is_stemmed {
        schema.language.stem(&word)
    } else {
        (&*word).into()
    };
    Some(terms::of_stemmed(field, &stem, &word))
}
