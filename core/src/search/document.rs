//! What an index stores of a document. This is replicated behaviour and a stored format.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::arguments::shown;
use super::content::{Content, Selected};
use super::index::{Occurrences, SortValue, terms};
use super::schema::{Field, FieldKind, Format, Schema, VectorField};
use super::{text, vector};
use crate::json::{Evaluator, Value};
use crate::keyspace::Failure;
use crate::resp::number::parse_double;

/// The most postings and vectors of a document. All writes wait while they are stored.
pub(super) const POSTINGS_MAX: usize = 65_536;

/// The positions between two texts of one field, so that no phrase spans them.
pub(super) const GAP_BETWEEN_TEXTS: u64 = 100;

/// The sum of all lengths must not overflow.
const LENGTH_FACTOR_MAX: u64 = 1 << 16;

/// The latitudes of the Web Mercator projection, as for GEOADD.
const LATITUDE_MAX: f64 = 85.051_128_78;

#[derive(Debug, Default)]
pub(super) struct Document {
    /// Its distinct terms in order, each with the value of its posting.
    pub(super) terms: Vec<(Vec<u8>, Vec<u8>)>,
    /// By field, in order.
    pub(super) vectors: Vec<(usize, Vec<u8>)>,
    /// By field, in order.
    pub(super) sort_values: Vec<(usize, SortValue)>,
    /// Its words, without stop words. In the second format each counts the weight of its field.
    pub(super) length: u64,
    /// The weighted count of its most frequent word.
    pub(super) top_frequency: u64,
}

/// Why a document is left out of an index.
#[derive(Debug)]
pub(super) struct Unfit(pub(super) String);

/// What was read of a document, whether or not it fits.
#[derive(Default)]
pub(super) struct Effort {
    pub(super) evaluator: Evaluator,
    /// The size of the values that are split into terms.
    pub(super) split_bytes: usize,
    /// The size of the other values.
    pub(super) copied_bytes: usize,
    pub(super) terms: usize,
}

impl Document {
    pub(super) fn read(
        content: &Content<'_>,
        schema: &Schema,
        effort: &mut Effort,
    ) -> Result<Result<Self, Unfit>, Failure> {
        let mut document = Document::default();
        effort.evaluator = Evaluator::at_level(schema.format.level());
        for (number, field) in schema.fields.iter().enumerate() {
            let selected = content.select_with(field, schema.format, &mut effort.evaluator)?;
            match field.is_indexed && !matches!(field.kind, FieldKind::Vector(_)) {
                true => effort.split_bytes += selected.size(),
                false => effort.copied_bytes += selected.size(),
            }
            let added = document.add(schema, number, &selected);
            effort.terms = document.terms.len();
            if let Err(unfit) = added {
                return Ok(Err(unfit));
            }
            if document.terms.len() + document.vectors.len() > POSTINGS_MAX {
                return Ok(Err(Unfit(format!(
                    "The document has more than {POSTINGS_MAX} postings"
                ))));
            }
            let value = sort_value(field, &selected);
            document
                .sort_values
                .extend(value.map(|value| (number, value)));
        }
        document.terms.sort_unstable();
        document.terms.dedup();
        Ok(Ok(document))
    }

    fn add(
        &mut self,
        schema: &Schema,
        number: usize,
        selected: &Selected<'_>,
    ) -> Result<(), Unfit> {
        let field = &schema.fields[number];
        let invalid = |what: &str| {
            Unfit(format!(
                "Invalid {what} value in field '{}'",
                shown(&field.name)
            ))
        };
        match (selected, &field.kind) {
            _ if !field.is_indexed => {}
            (Selected::TooCostly, _) => return Err(invalid("JSON path")),
            (Selected::Missing, _) => {
                self.terms.extend(
                    field
                        .indexes_missing
                        .then(|| (terms::of_missing(number), Vec::new())),
                );
            }
            (
                _,
                FieldKind::Tag {
                    separator,
                    is_case_sensitive,
                },
            ) => {
                let texts = selected.texts(&field.kind).ok_or_else(|| invalid("tag"))?;
                let trims = separator.is_some() || schema.format == Format::First;
                let tags = texts.iter().flat_map(|text| {
                    text::tags(text, *separator).map(move |tag| if trims { tag } else { &text[..] })
                });
                let mut counts = Counts::default();
                for tag in tags.filter(|tag| field.indexes_empty || !tag.is_empty()) {
                    counts.add(
                        &if *is_case_sensitive {
                            tag.into()
                        } else {
                            text::fold(tag)
                        },
                        0,
                    );
                }
                let tags = counts.0.into_keys();
                self.terms
                    .extend(tags.map(|tag| (terms::of_word(number, &tag), Vec::new())));
            }
            (_, FieldKind::Text { weight, .. }) => {
                let texts = selected.texts(&field.kind).ok_or_else(|| invalid("text"))?;
                self.add_words(schema, number, *weight, &texts);
            }
            (_, FieldKind::Numeric) => {
                let values = numbers(selected)
                    .ok_or_else(|| invalid("numeric"))?
                    .into_iter();
                self.terms
                    .extend(values.map(|value| (terms::of_number(number, value), Vec::new())));
            }
            (_, FieldKind::Geo) => {
                for text in selected.texts(&field.kind).ok_or_else(|| invalid("geo"))? {
                    let (longitude, latitude) = position(&text).ok_or_else(|| invalid("geo"))?;
                    self.terms
                        .push((terms::of_position(number, longitude, latitude), Vec::new()));
                }
            }
            (_, FieldKind::Vector(definition)) => {
                let vectors = vectors(definition, selected).ok_or_else(|| invalid("vector"))?;
                self.vectors
                    .extend(vectors.into_iter().map(|vector| (number, vector)));
            }
        }
        Ok(())
    }

    fn add_words(&mut self, schema: &Schema, field: usize, weight: f64, texts: &[Cow<'_, [u8]>]) {
        let (mut counts, mut position) = (Counts::default(), 0);
        for text in texts {
            if text.is_empty() && schema.fields[field].indexes_empty {
                counts.add(b"", position);
            }
            text::words(text, |word| {
                if !schema.stop_words.contains(word) {
                    counts.add(word, position);
                    position += 1;
                }
            });
            position += GAP_BETWEEN_TEXTS;
        }
        let factor = match schema.format {
            Format::First => 1,
            Format::Second => (weight as u64).clamp(1, LENGTH_FACTOR_MAX),
        };
        for (word, occurrences) in counts.0 {
            let count = occurrences.count;
            self.length += count * factor;
            self.top_frequency = self.top_frequency.max((count as f64 * weight) as u64);
            self.terms.push((
                terms::of_word(field, &word),
                occurrences.encode(schema.format),
            ));
        }
    }
}

/// Where each word occurs. It stops growing once the document is too large anyway.
#[derive(Default)]
struct Counts(BTreeMap<Vec<u8>, Occurrences>);

impl Counts {
    fn add(&mut self, word: &[u8], position: u64) {
        if let Some(known) = self.0.get_mut(word) {
            known.add(position);
        } else if self.0.len() <= POSTINGS_MAX {
            self.0.entry(word.to_vec()).or_default().add(position);
        }
    }
}

/// The first value of a field. As in Redis, only a SORTABLE text ignores case.
pub(super) fn sort_value(field: &Field, selected: &Selected<'_>) -> Option<SortValue> {
    let is_folded = match field.kind {
        FieldKind::Vector(_) => return None,
        FieldKind::Numeric => return Some(SortValue::Number(*numbers(selected)?.first()? + 0.0)),
        FieldKind::Tag {
            is_case_sensitive, ..
        } => !is_case_sensitive,
        FieldKind::Text { .. } | FieldKind::Geo => true,
    };
    let text = selected.texts(&field.kind)?.into_iter().next()?;
    let is_folded = is_folded && field.is_sortable && !field.is_unnormalized;
    Some(SortValue::Text(if is_folded {
        text::fold(&text).into_owned()
    } else {
        text.into_owned()
    }))
}

fn numbers(selected: &Selected<'_>) -> Option<Vec<f64>> {
    match selected {
        Selected::Raw(text) => Some(vec![parse_double(text)?]),
        _ => selected
            .scalars()
            .take(POSTINGS_MAX + 1)
            .map(Value::as_f64)
            .collect(),
    }
}

/// Parses `longitude,latitude`. A space may stand for the comma, or beside it.
fn position(text: &[u8]) -> Option<(f64, f64)> {
    let mut parts = text
        .split(|byte| b", ".contains(byte))
        .filter(|part| !part.is_empty());
    let (longitude, latitude) = (parse_double(parts.next()?)?, parse_double(parts.next()?)?);
    let is_valid = longitude.abs() <= 180.0 && latitude.abs() <= LATITUDE_MAX;
    (is_valid && parts.next().is_none()).then_some((longitude, latitude))
}

fn vectors(field: &VectorField, selected: &Selected<'_>) -> Option<Vec<Vec<u8>>> {
    let values = match selected {
        Selected::Raw(bytes) => {
            return (bytes.len() == field.bytes()).then(|| vec![bytes.to_vec()]);
        }
        Selected::Json(values) => values,
        Selected::Missing | Selected::TooCostly => return Some(Vec::new()),
    };
    let pack = |value: &Value| {
        let Value::Array(elements) = value else {
            return None;
        };
        let numbers: Option<Vec<f64>> = elements.iter().map(Value::as_f64).collect();
        vector::pack(field, numbers?.into_iter())
    };
    let is_nested = matches!(selected.scalars().next(), Some(Value::Array(_)));
    if is_nested {
        selected.scalars().map(pack).collect()
    } else {
        values.iter().copied().map(pack).collect()
    }
}
