//! HIGHLIGHT and SUMMARIZE: marks a query's words in a text, and cuts out the fragments around them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

use super::arguments::{Arguments, at_most};
use super::error::SearchError;
use super::evaluate::Searcher;
use super::query::{Node, Pattern, Query};
use super::request::RETURNED_MAX;
use super::schema::{Field, FieldKind};
use super::text;
use crate::allowance;
use crate::resp::Reply;

/// Stemming a word takes as long as a scan of this many rows.
const ROWS_PER_WORD: usize = 32;

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Highlighting {
    tags: Clauses<[Bytes; 2]>,
    fragments: Clauses<Fragments>,
}

/// The options of a request's HIGHLIGHT clauses, or of its SUMMARIZE clauses. A field takes the last
/// clause that names it, or else the last that names none.
#[derive(Debug, Clone, Default, PartialEq)]
struct Clauses<T> {
    count: usize,
    all_fields: Option<T>,
    /// Includes the clause's position, which decides between a field's name and its identifier.
    by_name: BTreeMap<Bytes, (usize, T)>,
}

#[derive(Debug, Clone, PartialEq)]
struct Fragments {
    count: usize,
    words: usize,
    separator: Bytes,
}

/// A word of a text, and whether the query names it.
type Word = (Range<usize>, bool);

impl Highlighting {
    pub(super) fn is_asked_for(&self) -> bool {
        self.tags.count > 0 || self.fragments.count > 0
    }

    pub(super) fn parse_highlight(&mut self, args: &mut Arguments<'_>) -> Result<(), Reply> {
        let (fields, mut tags) = (field_names(args)?, [&b"<b>"[..], b"</b>"]);
        if args.accept("TAGS") {
            tags = [args.value("TAGS")?, args.value("TAGS")?];
        }
        self.tags.add(fields, tags.map(Bytes::copy_from_slice))
    }

    pub(super) fn parse_summarize(&mut self, args: &mut Arguments<'_>) -> Result<(), Reply> {
        let fields = field_names(args)?;
        let mut fragments = Fragments::default();
        loop {
            if args.accept("FRAGS") {
                fragments.count = args.count("FRAGS")?;
            } else if args.accept("LEN") {
                fragments.words = args.count("LEN")?.max(1);
            } else if args.accept("SEPARATOR") {
                fragments.separator = Bytes::copy_from_slice(args.value("SEPARATOR")?);
            } else {
                return self.fragments.add(fields, fragments);
            }
        }
    }

    /// What a reply shows for the `value` that was loaded by this name or identifier.
    pub(super) fn apply(
        &self,
        searcher: &Searcher<'_>,
        query: &Query,
        name: &[u8],
        value: Bytes,
    ) -> Result<Bytes, SearchError> {
        let mut fields = searcher
            .schema
            .fields
            .iter()
            .enumerate()
            .take_while(|_| self.is_asked_for());
        let found = fields.find(|(_, it)| {
            matches!(it.kind, FieldKind::Text { .. }) && (it.name == name || it.identifier == name)
        });
        let Some((number, field)) = found else {
            return Ok(value);
        };
        let tags = self.tags.get(field);
        let fragments = self.fragments.get(field);
        if tags.is_none() && fragments.is_none() {
            return Ok(value);
        }
        let (words, mut out) = (words_of(searcher, query, number, &value)?, Vec::new());
        let mut put = |bytes: &[u8]| {
            searcher.budget.allow(out.len() + bytes.len())?;
            allowance::reserve(bytes.len()).map_err(Reply::from)?;
            out.extend_from_slice(bytes);
            Ok::<_, SearchError>(())
        };
        let (parts, separator) = match fragments {
            Some(fragments) => fragments.choose(&words),
            None => (vec![&words[..]], &[][..]),
        };
        for part in parts {
            let Range {
                start: mut from,
                end: to,
            } = extent(part, &words, value.len());
            for (span, is_match) in part {
                if let Some([open, close]) = tags.filter(|_| *is_match) {
                    [&value[from..span.start], open, &value[span.clone()], close]
                        .into_iter()
                        .try_for_each(&mut put)?;
                    from = span.end;
                }
            }
            put(&value[from..to])?;
            put(separator)?;
        }
        Ok(out.into())
    }
}

impl<T: Clone> Clauses<T> {
    /// Fails if the clauses together have more than [`RETURNED_MAX`] distinct names.
    fn add(&mut self, names: Vec<Bytes>, options: T) -> Result<(), Reply> {
        self.count += 1;
        if names.is_empty() {
            self.all_fields = Some(options);
            return Ok(());
        }
        for name in names {
            self.by_name.insert(name, (self.count, options.clone()));
        }
        at_most(self.by_name.len(), RETURNED_MAX, "fields to highlight")
    }

    fn get(&self, field: &Field) -> Option<&T> {
        [&field.name, &field.identifier]
            .into_iter()
            .filter_map(|name| self.by_name.get(name))
            .max_by_key(|(position, _)| *position)
            .map(|(_, options)| options)
            .or(self.all_fields.as_ref())
    }
}

impl Default for Fragments {
    fn default() -> Self {
        Fragments {
            count: 3,
            words: 20,
            separator: "... ".into(),
        }
    }
}

impl Fragments {
    /// The runs of words with the most matches, in the order of the text, and what follows each. A text
    /// without a match gives its start.
    fn choose<'w>(&self, words: &'w [Word]) -> (Vec<&'w [Word]>, &[u8]) {
        let (mut runs, mut end) = (Vec::new(), 0);
        while let Some(gap) = words[end..].iter().position(|word| word.1) {
            let start = end + gap.saturating_sub(self.words / 2);
            end = words.len().min(start.saturating_add(self.words));
            runs.push(&words[start..end]);
        }
        if runs.is_empty() {
            return (
                vec![
                    &words[..words
                        .len()
                        .min(self.words.saturating_mul(self.count.max(1)))],
                ],
                &[],
            );
        }
        runs.sort_by_cached_key(|run| Reverse(run.iter().filter(|word| word.1).count()));
        runs.truncate(self.count);
        runs.sort_by_key(|run| run[0].0.start);
        (runs, &self.separator)
    }
}

/// The bytes that show a `run` of a text's `words`. The text is cut only where words are left out, so
/// what precedes its first word or follows its last stays with that word.
fn extent(run: &[Word], words: &[Word], text_bytes: usize) -> Range<usize> {
    let start = match run.first() {
        Some((span, _)) if run.first() != words.first() => span.start,
        _ => 0,
    };
    let end = match run.last() {
        Some((span, _)) if run.last() != words.last() => span.end,
        _ => text_bytes,
    };
    start..end
}

fn field_names(args: &mut Arguments<'_>) -> Result<Vec<Bytes>, Reply> {
    let names = if args.accept("FIELDS") {
        args.list("FIELDS")?
    } else {
        &[]
    };
    at_most(names.len(), RETURNED_MAX, "fields to highlight")?;
    Ok(names.iter().copied().map(Bytes::copy_from_slice).collect())
}

fn words_of(
    searcher: &Searcher<'_>,
    query: &Query,
    field: usize,
    value: &[u8],
) -> Result<Vec<Word>, SearchError> {
    let (schema, budget) = (searcher.schema, searcher.budget);
    let is_stemmed = matches!(
        schema.fields[field].kind,
        FieldKind::Text {
            is_stemmed: true,
            ..
        }
    );
    let (mut exact, mut stems, mut patterns) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for node in query.filter.nodes(false) {
        budget.spend(ROWS_PER_WORD)?;
        match node {
            Node::Word { fields, .. } | Node::Phrase { fields, .. } if !fields.contains(&field) => {
            }
            Node::Phrase { words, .. } => exact.extend(words.iter().map(Vec::as_slice)),
            Node::Word { pattern, .. } => {
                if let Pattern::Stemmed(word) = pattern
                    && is_stemmed
                {
                    stems.insert(searcher.language.stem(word).to_vec());
                }
                patterns.push(pattern);
            }
            _ => {}
        }
    }
    let (mut words, mut result) = (Vec::new(), Ok(()));
    let mut add = |word: &[u8], span| {
        let mut is_match = exact.contains(word)
            || !stems.is_empty() && stems.contains(&schema.language.stem(word)[..]);
        for pattern in &patterns {
            budget.spend(1 + word.len())?;
            is_match = is_match || pattern.matches(word, |rows| budget.spend(rows))?;
        }
        budget.spend(ROWS_PER_WORD)?;
        budget.push(
            &mut words,
            (span, is_match && !schema.stop_words.contains(word)),
        )
    };
    text::placed_words(value, |word, span| {
        if result.is_ok() {
            result = add(word, span);
        }
    });
    result.map(|()| words)
}

#[cfg(test)]
mod tests {
    use super::super::arguments::testing::assert_refused;
    use super::*;

    #[test]
    fn clauses_share_one_limit_of_distinct_names() {
        let mut clauses = Clauses::default();
        for number in (0..RETURNED_MAX).chain(0..RETURNED_MAX) {
            assert!(clauses.add(vec![number.to_string().into()], ()).is_ok());
        }
        assert_refused(clauses.add(vec!["more".into()], ()), "too many fields");
    }
}
