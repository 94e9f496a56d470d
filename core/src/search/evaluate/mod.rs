//! Finds the documents that match a query.
//!
//! A node gives the matches among the candidates that it is handed. An intersection starts with its
//! smallest operand, which the counts of the trees reveal, and hands the result on. A leaf then scans
//! its postings, or looks up each candidate if those are far fewer.

mod budget;
mod expired;
mod hits;
mod ranges;
mod scoring;
mod vectors;
mod words;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

pub(crate) use self::budget::Budget;
use self::expired::Expired;
pub(super) use self::hits::Hit;
use self::scoring::{Scoring, Size};
use super::catalog::Definition;
use super::content::Content;
use super::document;
use super::error::SearchError;
use super::index::{DOCUMENTS, Index, POSTINGS, ROWS_PER_DESCENT, SortValue, Summary, terms};
use super::query::{Node, Pattern, Query};
use super::request::Scorer;
use super::schema::Schema;
use super::text::Language;
use crate::keyspace::{Failure, View};
use crate::resp::refusal;

/// Reading a document takes as long as a scan of this many rows, or longer.
const ROWS_PER_DOCUMENT: usize = 256;

/// The documents that a node has to consider; `None` for all.
type Candidates<'c> = Option<&'c [Hit]>;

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
    index_number: u64,
    pub(super) index: Index<'a>,
    pub(super) budget: &'a Budget<'a>,
    expired: Expired,
    /// Stems the words of the query.
    language: Language,
    /// `None` if nothing shows or sorts by the scores.
    scoring: Option<Scoring>,
    /// The sizes of the documents that were scored so far.
    sizes: RefCell<HashMap<u64, Size>>,
    /// By name, the distances that results can show, as scores.
    distances: RefCell<BTreeMap<Bytes, Vec<Hit>>>,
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
            index_number: definition.number,
            expired: Expired::read(view, &index, &definition.schema)?,
            index,
            budget,
            language: definition.schema.language,
            scoring: scorer.map(|scorer| Scoring {
                scorer,
                documents,
                mean_length,
            }),
            sizes: RefCell::default(),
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
        self.expired.meet_deadlines(self.view, None);
        self.index.len(DOCUMENTS) - self.expired.documents.len() as u64
    }

    /// Whether a document has not expired, and has not lost `field`.
    pub(super) fn is_live(&self, number: u64, field: usize) -> bool {
        !self.expired.documents.contains(&number) && !self.expired.has_lost(number, field)
    }

    /// All matches among the documents at `keys`, or among all, in the order of their numbers.
    pub(super) fn matches(
        &self,
        query: &Query,
        keys: Option<&[Bytes]>,
    ) -> Result<Vec<Hit>, SearchError> {
        let named = keys.map(|keys| self.documents_at(keys)).transpose()?;
        let is_unfiltered = query.filter == Node::All && named.is_none() && query.nearest.is_some();
        let mut found = None;
        if !is_unfiltered {
            let mut hits = self.evaluate(&query.filter, named.as_deref())?;
            hits.retain(|hit| !self.expired.documents.contains(&hit.number));
            self.budget.keep(size_of_val(&hits[..]))?;
            found = Some(hits);
        }
        let mut hits = match &query.nearest {
            Some(nearest) => self.nearest(nearest, found.as_deref())?,
            None => found.unwrap_or_default(),
        };
        self.expired.meet_deadlines(self.view, Some(&hits));
        if let Some(scoring) = &self.scoring {
            for hit in &mut hits {
                hit.score = scoring.total(hit.score, self.schema.score);
            }
        }
        Ok(hits)
    }

    /// The number of matches and the first `count`, if one range of a tree holds exactly the
    /// matches. That costs the same for any number of them. They all have one score.
    pub(super) fn first_matches(
        &self,
        query: &Query,
        count: usize,
    ) -> Result<Option<(u64, Vec<Hit>)>, SearchError> {
        let score = self
            .scoring
            .map_or(0.0, |scoring| scoring.total(0.0, self.schema.score));
        let (tree, prefix) = match &query.filter {
            _ if query.nearest.is_some() || !self.expired.is_empty() => return Ok(None),
            Node::All => (DOCUMENTS, Vec::new()),
            Node::Tag {
                field,
                pattern: Pattern::Exact(tag),
            } => (POSTINGS, terms::of_word(*field, tag)),
            _ => return Ok(None),
        };
        let (ranks, mut hits) = (self.index.ranks(tree, &prefix)?, Vec::new());
        let first = ranks.start..ranks.end.min(ranks.start + count as u64);
        self.index.scan(tree, first, |key, _| {
            let number = terms::number_at(key, prefix.len())?;
            self.budget.push(&mut hits, Hit { number, score })
        })?;
        Ok(Some((ranks.end - ranks.start, hits)))
    }

    /// Yields `items`, and reads ahead what is needed of their documents.
    pub(super) fn reading_ahead<'i, T: Sync>(
        &self,
        items: &'i [T],
        number_of: fn(&T) -> u64,
        need: Need,
    ) -> impl Iterator<Item = &'i T> {
        let (index, kind) = (self.index_number, self.schema.kind);
        self.view.reading_ahead(items, move |view, item| {
            let key = Index::open(view, index)?.key_of(number_of(item))?;
            if need != Need::Summary
                && let Some(content) = Content::open(view, &key, kind)?
                && need == Need::Whole
            {
                content.load_all()?;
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
        let is_sparse = hits.len() as u64 * ROWS_PER_DESCENT < self.index.len(DOCUMENTS);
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
        summary.sort_value(field, || {
            self.spend_on_document()?;
            Ok(document::sort_value(
                definition,
                &self.content(summary.key)?.select(definition)?,
            ))
        })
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
        let distances = self.distances.borrow();
        let hits = distances.get(name)?;
        let at = hits.binary_search_by_key(&number, |hit| hit.number).ok()?;
        Some(hits[at].score)
    }

    fn documents_at(&self, keys: &[Bytes]) -> Result<Vec<Hit>, SearchError> {
        let mut hits = Vec::new();
        for key in keys {
            self.spend_on_document()?;
            hits.extend(self.index.number_of(key)?.map(Hit::of));
        }
        Ok(hits::normalize(hits))
    }

    /// The matches of `node`, with the scores that it alone gives them.
    fn evaluate(&self, node: &Node, among: Candidates<'_>) -> Result<Vec<Hit>, SearchError> {
        if among.is_some_and(<[Hit]>::is_empty) {
            return Ok(Vec::new());
        }
        self.budget
            .spend(ROWS_PER_DOCUMENT + among.map_or(0, <[Hit]>::len))?;
        match node {
            Node::All => self.all(among),
            Node::And(nodes) => self.intersect(nodes, among),
            Node::Or(nodes) => self.unite(nodes.iter(), |node| self.evaluate(node, among)),
            Node::Not(node) => {
                let all = self.all(among)?;
                let excluded = self.budget.holding(&all, || self.evaluate(node, among))?;
                Ok(hits::without(&all, &excluded))
            }
            Node::Optional(node) => self.unite([&Node::All, node].into_iter(), |node| {
                self.evaluate(node, among)
            }),
            Node::Weighted(weight, node) => {
                let mut hits = self.evaluate(node, among)?;
                for hit in &mut hits {
                    hit.score *= weight;
                }
                Ok(hits)
            }
            Node::Word { fields, pattern } => self.word(fields, pattern, among),
            Node::Phrase { fields, words } => {
                self.unite(fields.iter(), |field| self.phrase(*field, words, among))
            }
            Node::Tag { field, pattern } => self.tag(*field, pattern, among),
            Node::Missing { field } => self.missing(*field, among),
            Node::Range { .. } | Node::Radius { .. } => self.in_range(node, among),
            Node::VectorRange { probe, radius } => self.within(probe, *radius, among),
        }
    }

    fn all(&self, among: Candidates<'_>) -> Result<Vec<Hit>, SearchError> {
        if let Some(candidates) = among {
            return Ok(hits::without(candidates, &[]));
        }
        let mut hits = Vec::new();
        self.index.scan(DOCUMENTS, 0..u64::MAX, |key, _| {
            self.budget
                .push(&mut hits, Hit::of(terms::number_at(key, 0)?))
        })?;
        Ok(hits)
    }

    fn intersect(&self, nodes: &[Node], among: Candidates<'_>) -> Result<Vec<Hit>, SearchError> {
        let mut ordered = Vec::new();
        for node in nodes {
            ordered.push((self.estimate(node)?, node));
        }
        ordered.sort_by_key(|(estimate, _)| *estimate);
        let mut found: Option<Vec<Hit>> = None;
        for (_, node) in ordered {
            let Some(before) = found else {
                found = Some(self.evaluate(node, among)?);
                continue;
            };
            let mut hits = self
                .budget
                .holding(&before, || self.evaluate(node, Some(&before)))?;
            hits::add_scores(&mut hits, &before);
            found = Some(hits);
        }
        Ok(found.unwrap_or_default())
    }

    fn unite<T>(
        &self,
        operands: impl Iterator<Item = T>,
        evaluate: impl Fn(T) -> Result<Vec<Hit>, SearchError>,
    ) -> Result<Vec<Hit>, SearchError> {
        let (mut hits, mut merged) = (Vec::new(), 0);
        let united = |left, right| {
            self.scoring
                .map_or(0.0, |scoring| scoring.united(left, right))
        };
        for operand in operands {
            let more = self.budget.holding(&hits, || evaluate(operand))?;
            hits.extend(more);
            // A merge for each of many operands would take quadratic time.
            if hits.len() > 2 * merged {
                hits = hits::merge(hits, united);
                merged = hits.len();
            }
        }
        Ok(hits::merge(hits, united))
    }

    /// About how many documents match `node`. A node that is cheaper on fewer candidates than on
    /// all gets more than there are, so that it comes last.
    fn estimate(&self, node: &Node) -> Result<u64, SearchError> {
        self.budget.spend(ROWS_PER_DOCUMENT)?;
        let all = self.index.len(DOCUMENTS);
        let postings = |prefix: &[u8]| {
            let ranks = self.index.ranks(POSTINGS, prefix)?;
            Ok::<_, SearchError>((ranks.end - ranks.start).min(all))
        };
        let of_pattern = |field: usize, pattern: &Pattern| match pattern {
            Pattern::Exact(word) | Pattern::Stemmed(word) => postings(&terms::of_word(field, word)),
            _ => postings(&terms::of_prefix(field, pattern.prefix())),
        };
        match node {
            Node::All | Node::Not(_) | Node::Optional(_) => Ok(all + 1),
            Node::VectorRange { .. } => Ok(all + 2),
            Node::And(nodes) => nodes
                .iter()
                .try_fold(u64::MAX, |least, node| Ok(least.min(self.estimate(node)?))),
            Node::Or(nodes) => nodes.iter().map(|node| self.estimate(node)).sum(),
            Node::Weighted(_, node) => self.estimate(node),
            Node::Word { fields, pattern } => {
                fields.iter().map(|field| of_pattern(*field, pattern)).sum()
            }
            Node::Phrase { fields, words } => {
                // Each match of a phrase is read, which costs far more than its posting.
                let factor = if words.len() > 1 { 16 } else { 1 };
                let first =
                    |field: &usize| Ok(factor * postings(&terms::of_word(*field, &words[0]))?);
                fields.iter().map(first).sum()
            }
            Node::Tag { field, pattern } => of_pattern(*field, pattern),
            Node::Missing { field } => postings(&terms::of_missing(*field)),
            Node::Range { .. } | Node::Radius { .. } => {
                let span = ranges::Span::of(node);
                let ranks = self.index.ranks_between(POSTINGS, &span.from, &span.to)?;
                Ok(ranks.end - ranks.start)
            }
        }
    }
}
