//! Finds the documents that match a query.
//!
//! Each clause is an iterator that can seek, as in tantivy, so a reply collects only what it needs. The
//! counts of the trees reveal which operand of an intersection should lead.

mod budget;
mod expired;
mod matcher;
mod matches;
mod phrases;
mod ranges;
mod scoring;
mod vectors;
mod words;

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;

pub(crate) use self::budget::{Budget, DEFAULT_TIME};
use self::expired::Expired;
pub(super) use self::matches::Matches;
use self::scoring::Scoring;
use super::catalog::Definition;
use super::content::Content;
use super::document;
use super::error::SearchError;
use super::index::{DOCUMENTS, Index, ROWS_PER_DESCENT, SortValue, Summary};
use super::request::Scorer;
use super::schema::Schema;
use super::text::Language;
use crate::keyspace::{Failure, View};
use crate::resp::refusal;

/// Reading a document takes as long as a scan of this many rows, or longer.
const ROWS_PER_DOCUMENT: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Hit {
    pub(super) number: u64,
    pub(super) score: f64,
}

impl Hit {
    fn of(number: u64) -> Hit {
        Hit { number, score: 0.0 }
    }
}

/// How much of a matching document is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Summary,
    Record,
    Whole,
}

/// One query's read of an index.
pub(super) struct Searcher<'a> {
    view: &'a View<'a>,
    /// Reads documents without counting them as hits of the keyspace.
    documents: View<'a>,
    pub(super) schema: &'a Schema,
    definition: &'a Definition,
    pub(super) index: Index<'a>,
    pub(super) budget: &'a Budget<'a>,
    expired: Expired,
    /// Stems the words of the query.
    pub(super) language: Language,
    /// `None` if nothing shows or sorts by the scores.
    scoring: Option<Scoring>,
    /// By name and by document, the distances that results can show.
    distances: RefCell<BTreeMap<Bytes, BTreeMap<u64, f64>>>,
}

impl<'a> Searcher<'a> {
    pub(super) fn new(
        view: &'a View<'a>,
        definition: &'a Definition,
        budget: &'a Budget<'a>,
        scorer: Option<Scorer>,
    ) -> Result<Self, Failure> {
        let index = Index::open(view, definition.number)?;
        let documents = index.len(DOCUMENTS).max(1) as f64;
        let mean_length = index.counters.total_length.max(1) as f64 / documents;
        Ok(Searcher {
            view,
            documents: view.select(view.db())?,
            schema: &definition.schema,
            definition,
            expired: Expired::read(view, &index, &definition.schema)?,
            index,
            budget,
            language: definition.schema.language,
            scoring: scorer.map(|scorer| Scoring {
                scorer,
                documents,
                mean_length,
            }),
            distances: RefCell::default(),
        })
    }

    /// Applies a request's LANGUAGE.
    pub(super) fn stemming_in(mut self, language: Option<Language>) -> Self {
        self.language = language.unwrap_or(self.language);
        self
    }

    /// The documents that have not expired.
    pub(super) fn count_all(&self) -> u64 {
        self.expired.meet_deadlines(self.view);
        self.index.len(DOCUMENTS) - self.expired.documents.len() as u64
    }

    /// Whether a document has not expired, and has not lost `field`.
    pub(super) fn is_live(&self, number: u64, field: usize) -> bool {
        !self.expired.documents.contains(&number) && !self.expired.has_lost(number, field)
    }

    /// Yields `items`, and reads ahead what is needed of their documents.
    pub(super) fn reading_ahead<'i, T: Sync>(
        &self,
        items: &'i [T],
        number_of: fn(&T) -> u64,
        need: Need,
    ) -> impl Iterator<Item = &'i T> {
        let (index, kind) = (self.definition.number, self.schema.kind);
        self.view.reading_ahead(items, move |view, item| {
            let key = Index::open(view, index)?.key_of(number_of(item))?;
            if need != Need::Summary
                && let Some(content) = Content::open(view, &key, kind)?
                && need == Need::Whole
            {
                content.load_all(false)?;
            }
            Ok(())
        })
    }

    /// Lends `visit` each of `hits` with its summary.
    pub(super) fn summaries(
        &self,
        hits: &[Hit],
        need: Need,
        mut visit: impl FnMut(Hit, Summary<'_>) -> Result<(), SearchError>,
    ) -> Result<(), SearchError> {
        let (all, mut rest) = (
            (DOCUMENTS, &[][..], 0..self.index.len(DOCUMENTS)),
            hits.iter(),
        );
        // A scan of many summaries reads ahead by itself.
        let span = hits.last().map_or(0, |last| last.number - hits[0].number);
        let is_sparse = hits.len() as u64 * ROWS_PER_DESCENT <= span;
        let wanted = if need != Need::Summary || is_sparse {
            hits
        } else {
            &[]
        };
        let mut ahead = self.reading_ahead(wanted, |hit| hit.number, need);
        self.index.rows_of(
            all,
            Some(hits),
            |hit| hit.number,
            |number, row| {
                self.budget.spend(8)?;
                ahead.next();
                let hit = rest
                    .find(|hit| hit.number == number)
                    .expect("only hits are visited");
                visit(*hit, Summary::decode(&row.value()?)?)
            },
        )
    }

    pub(super) fn sort_value(
        &self,
        number: u64,
        summary: &Summary<'_>,
        field: usize,
    ) -> Result<Option<SortValue>, SearchError> {
        if self.expired.has_lost(number, field) {
            return Ok(None);
        }
        let definition = &self.schema.fields[field];
        let read = || {
            self.spend_on_document()?;
            Ok(document::sort_value(
                definition,
                &self
                    .content(summary.key)?
                    .select(definition, self.schema.format)?,
            ))
        };
        if self.definition.is_ready_for(field) {
            summary.sort_value(field, read)
        } else {
            read()
        }
    }

    pub(super) fn open(&self, key: &[u8]) -> Result<Option<Content<'a>>, Failure> {
        Content::open(&self.documents, key, self.schema.kind)
    }

    /// The document at the key of a match.
    pub(super) fn content(&self, key: &[u8]) -> Result<Content<'a>, SearchError> {
        match self.open(key)? {
            Some(content) => Ok(content),
            // Every member would have this index, so stopping the node would mend nothing.
            None => {
                refusal("ERR the index names a document that does not exist; drop and create it")
            }
        }
    }

    /// Counts the reading of one document against the time limit.
    pub(super) fn spend_on_document(&self) -> Result<(), SearchError> {
        self.budget.spend(ROWS_PER_DOCUMENT)
    }

    /// The distance of a match that a clause of the query has given this name.
    pub(super) fn distance(&self, name: &[u8], number: u64) -> Option<f64> {
        self.distances.borrow().get(name)?.get(&number).copied()
    }
}
