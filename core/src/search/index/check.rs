//! Compares an index with the documents of its database.

use super::update::word_key;
use super::{DOCUMENTS, IDS, Index, Listing, POSTINGS, Summary, VECTORS, WORDS, terms, vector_key};
use crate::keyspace::collection::{Tree, padded};
use crate::keyspace::{Failure, View};
use crate::resp::refusal;
use crate::search::arguments::shown;
use crate::search::content::Content;
use crate::search::document::{Document, Effort};
use crate::search::error::SearchError;
use crate::search::schema::{FieldKind, Format, Schema};

/// Records read per scan. A scan callback cannot read their contents itself.
const RECORDS_PER_SCAN: usize = 1024;

/// The entries that the documents so far account for.
#[derive(Default)]
struct Totals {
    documents: u64,
    postings: u64,
    vectors: u64,
    length: u64,
    lengths: u64,
}

impl Index<'_> {
    /// Fails with the first difference. Reads every key of the database.
    pub(in crate::search) fn check(
        &self,
        schema: &Schema,
        view: &View<'_>,
    ) -> Result<(), SearchError> {
        let (view, mut totals, mut cursor) = (view.timeless(), Totals::default(), Some(0));
        while let Some(from) = cursor {
            let mut keys = Vec::new();
            cursor = view.records_from(from, |key, _, _| {
                keys.extend(schema.covers(key).then(|| key.to_vec()));
                keys.len() < RECORDS_PER_SCAN
            })?;
            for key in keys {
                if let Some(content) = Content::open(&view, &key, schema.kind)?
                    && let Ok(document) = Document::read(&content, schema, &mut Effort::default())?
                    && !self.has_document(schema, &key, &document, &mut totals)?
                {
                    return refusal(format!(
                        "ERR the index differs from the key '{}'",
                        shown(&key)
                    ));
                }
            }
        }
        let mut words = 0;
        for (field, definition) in schema.fields.iter().enumerate() {
            if let FieldKind::Vector(vectors) = &definition.kind
                && !self.has_right_codes(field, vectors)?
            {
                return refusal(format!(
                    "ERR the codes of '{}' differ from its vectors",
                    shown(&definition.name)
                ));
            }
            if matches!(definition.kind, FieldKind::Text { .. }) {
                self.terms(&terms::of_field(field), |_, _| {
                    words += 1;
                    Ok::<_, Failure>(())
                })?;
            }
        }
        for (name, stored, expected) in [
            ("ids", self.len(IDS), totals.documents),
            ("documents", self.len(DOCUMENTS), totals.documents),
            ("postings", self.len(POSTINGS), totals.postings),
            ("distinct words", self.len(WORDS), words),
            ("vectors", self.len(VECTORS), totals.vectors),
            ("words", self.counters.total_length, totals.length),
            ("lengths", self.count_lengths()?, totals.lengths),
        ] {
            if stored != expected {
                return refusal(format!(
                    "ERR the index has {stored} {name} instead of {expected}"
                ));
            }
        }
        Ok(())
    }

    fn has_document(
        &self,
        schema: &Schema,
        key: &[u8],
        document: &Document,
        totals: &mut Totals,
    ) -> Result<bool, Failure> {
        let Some(number) = self.number_of(key)? else {
            return Ok(schema.skips_initial_scan);
        };
        totals.documents += 1;
        totals.postings += document.terms.len() as u64;
        totals.vectors += document.vectors.len() as u64;
        totals.length += document.length;
        if schema.format == Format::Second {
            totals.lengths += u64::from(document.length > 0);
            if self.lengths()(number)? != document.length {
                return Ok(false);
            }
        }
        let mut expected: Vec<(Tree, Vec<u8>, Vec<u8>)> = vec![
            (
                IDS,
                key.to_vec(),
                Listing::encode(number, &document.terms, schema.format),
            ),
            (
                DOCUMENTS,
                terms::number_bytes(number).to_vec(),
                Summary::encode(key, document, schema),
            ),
        ];
        for (term, value) in &document.terms {
            expected.push((POSTINGS, terms::with_number(term, number), value.clone()));
            expected.extend(word_key(schema, term).map(|word| (WORDS, word, Vec::new())));
        }
        for of_field in document.vectors.chunk_by(|left, right| left.0 == right.0) {
            for (position, (field, vector)) in of_field.iter().enumerate() {
                expected.push((
                    VECTORS,
                    vector_key(*field, number, position),
                    padded(vector),
                ));
            }
        }
        for (tree, key, value) in expected {
            if self
                .trees
                .get(tree, &key)?
                .is_none_or(|stored| stored != value)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
