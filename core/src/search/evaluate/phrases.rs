//! Consecutive words. An index of the first format has no positions, so each candidate is read.

use std::collections::VecDeque;

use super::Searcher;
use super::matcher::{AnyMatcher, Found, Intersection, Matcher, Union};
use super::scoring::Part;
use crate::search::error::SearchError;
use crate::search::index::END;
use crate::search::query::Pattern;
use crate::search::schema::Format;
use crate::search::text;

/// A phrase in one field.
struct Phrase<'s> {
    searcher: &'s Searcher<'s>,
    field: usize,
    words: &'s [Vec<u8>],
    candidates: Intersection<'s>,
    starts: Vec<u64>,
    positions: Vec<u64>,
}

impl Phrase<'_> {
    fn is_in(&mut self, number: u64) -> Found<bool> {
        if self.searcher.schema.format == Format::First {
            return self.searcher.reads_phrase(number, self.field, self.words);
        }
        self.starts.clear();
        self.candidates.operands[0].positions(number, &mut self.starts);
        for (offset, word) in (1..).zip(&self.candidates.operands[1..]) {
            self.positions.clear();
            word.positions(number, &mut self.positions);
            self.searcher
                .budget
                .spend(self.starts.len() + self.positions.len())?;
            self.starts
                .retain(|start| self.positions.binary_search(&(start + offset)).is_ok());
        }
        Ok(!self.starts.is_empty())
    }
}

impl Matcher for Phrase<'_> {
    fn seek(&mut self, mut target: u64) -> Found<u64> {
        loop {
            let number = self.candidates.seek(target)?;
            if number == END || self.is_in(number)? {
                return Ok(number);
            }
            target = number + 1;
        }
    }

    fn contains(&mut self, number: u64) -> Found<bool> {
        Ok(self.candidates.contains(number)? && self.is_in(number)?)
    }

    fn estimate(&self) -> u64 {
        let cost = if self.searcher.schema.format == Format::First {
            16
        } else {
            1
        };
        cost * self.candidates.estimate()
    }

    fn parts(&self, number: u64, out: &mut Vec<Part>) {
        self.candidates.parts(number, out);
    }
}

impl<'s> Searcher<'s> {
    pub(super) fn phrase(
        &'s self,
        fields: &[usize],
        words: &'s [Vec<u8>],
    ) -> Found<AnyMatcher<'s>> {
        let mut phrases: Vec<AnyMatcher<'s>> = Vec::new();
        for &field in fields {
            let terms = words
                .iter()
                .map(|word| self.term(&[field], &Pattern::Exact(word.clone()), true));
            let candidates = Intersection::new(self, terms.collect::<Found<_>>()?);
            phrases.push(Box::new(Phrase {
                searcher: self,
                field,
                words,
                candidates,
                starts: Vec::new(),
                positions: Vec::new(),
            }));
        }
        Ok(Union::boxed(self, phrases))
    }

    fn reads_phrase(&self, number: u64, field: usize, words: &[Vec<u8>]) -> Found<bool> {
        if self.expired.documents.contains(&number) {
            return Ok(false);
        }
        self.spend_on_document()?;
        let (content, definition) = (
            self.content(&self.index.key_of(number)?)?,
            &self.schema.fields[field],
        );
        let selected = content.select(definition, Format::First)?;
        for text in selected.texts(&definition.kind).unwrap_or_default() {
            self.budget.spend(text.len())?;
            if self.has_phrase(&text, words)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn has_phrase(&self, text: &[u8], phrase: &[Vec<u8>]) -> Result<bool, SearchError> {
        // The lengths of the phrase's beginnings that end at the current word.
        let (mut begun, mut is_found) = (VecDeque::new(), Ok(false));
        text::words(text, |word| {
            if !matches!(is_found, Ok(false)) || self.schema.stop_words.contains(word) {
                return;
            }
            begun.push_back(0);
            begun.retain_mut(|length| {
                *length += 1;
                phrase[*length - 1] == word
            });
            let spent = self.budget.spend(begun.len());
            is_found = spent.map(|()| begun.front() == Some(&phrase.len()));
        });
        is_found
    }
}
