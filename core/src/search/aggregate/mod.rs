//! FT.AGGREGATE: a plan from its arguments, and a pipeline that runs it over a query's matches.

mod expression;
mod functions;
mod group;
mod pipeline;
mod plan;
mod reducer;
mod sort;
#[cfg(test)]
mod tests;
mod value;

use bytes::Bytes;

use super::content::Loaded;
use super::cursor::CursorOptions;
use super::error::SearchError;
use super::query::Query;
use super::request::Scorer;
use super::text::Language;

pub(crate) use pipeline::{Fields, Pipeline};

#[derive(Debug)]
pub(crate) struct Aggregate {
    pub(crate) query: Query,
    pub(crate) scorer: Scorer,
    /// Without ADDSCORES, nothing calls [`Match::score`].
    pub(crate) adds_scores: bool,
    /// Stems the words of the query, in place of the index's language.
    pub(crate) language: Option<Language>,
    pub(crate) cursor: Option<CursorOptions>,
    /// Zero asks for no limit.
    pub(crate) timeout_ms: Option<u64>,
    plan: plan::Plan,
}

impl Aggregate {
    /// Whether a row needs more than the index has.
    pub(crate) fn reads_documents(&self) -> bool {
        self.plan.loads_all
            || self
                .plan
                .sources
                .iter()
                .any(|source| matches!(source, plan::Source::Field { .. }))
    }

    /// A pipeline that fails if what it keeps exceeds `bytes_max`.
    pub(crate) fn start<'a>(
        &'a self,
        bytes_max: usize,
        output: pipeline::Output<'a>,
        spend: value::Spend<'a>,
    ) -> Pipeline<'a> {
        Pipeline::new(&self.plan, bytes_max, output, spend)
    }
}

/// A document that the query matches.
pub(crate) trait Match {
    fn key(&self) -> Bytes;
    fn score(&self) -> f64;
    fn distance(&self, name: &[u8]) -> Option<f64>;
    /// The value that a SORTABLE field sorts by.
    fn sortable(&mut self, field: usize) -> Result<Option<Loaded>, SearchError>;
    /// A field of the schema by its name, or else a hash field or a JSON path.
    fn load(&mut self, name: &[u8], as_array: bool) -> Result<Option<Loaded>, SearchError>;
    fn load_all(&mut self, as_array: bool) -> Result<Vec<(Bytes, Bytes)>, SearchError>;
}
