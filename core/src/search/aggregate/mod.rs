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

use super::query::Query;
use super::request::Scorer;
use super::text::Language;
use crate::keyspace::Failure;
use crate::resp::Reply;

pub(crate) use pipeline::Pipeline;

#[derive(Debug)]
pub(crate) struct Aggregate {
    pub(crate) query: Query,
    pub(crate) scorer: Scorer,
    /// Without ADDSCORES, nothing calls [`Match::score`].
    pub(crate) adds_scores: bool,
    /// Stems the words of the query, in place of the index's language.
    pub(crate) language: Option<Language>,
    /// WITHCURSOR. The first reply has all rows and a finished cursor, so no member keeps any state.
    pub(crate) has_cursor: bool,
    /// Zero asks for no limit.
    pub(crate) timeout_ms: Option<u64>,
    plan: plan::Plan,
}

impl Aggregate {
    /// A pipeline that fails if what it keeps exceeds `bytes_max`.
    pub(crate) fn start(&self, bytes_max: usize) -> Pipeline<'_> {
        Pipeline::new(&self.plan, bytes_max)
    }
}

/// A document that the query matches.
pub(crate) trait Match {
    fn key(&mut self) -> Result<Bytes, Failure>;
    fn score(&self) -> f64;
    fn distance(&self, name: &[u8]) -> Option<f64>;
    /// A field of the schema by its name, or else a hash field or a JSON path.
    fn load(&mut self, name: &[u8]) -> Result<Option<Bytes>, Failure>;
    fn load_all(&mut self) -> Result<Vec<(Bytes, Bytes)>, Failure>;
}

/// Why a pipeline has no result.
#[derive(Debug)]
pub(crate) enum PipelineError {
    /// The answer to the client: a value did not suit its expression, or a limit was passed.
    Refused(Reply),
    /// A document could not be read.
    Failed(Failure),
}

impl From<Reply> for PipelineError {
    fn from(reply: Reply) -> Self {
        PipelineError::Refused(reply)
    }
}

impl From<Failure> for PipelineError {
    fn from(failure: Failure) -> Self {
        PipelineError::Failed(failure)
    }
}
