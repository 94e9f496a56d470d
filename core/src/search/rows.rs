//! FT.AGGREGATE: feeds the matches of a query to its pipeline.

use bytes::Bytes;

use super::aggregate::{Aggregate, Match, PipelineError};
use super::catalog::Definition;
use super::content::Content;
use super::error::SearchError;
use super::evaluate::{Budget, Hit, Need, Searcher};
use super::results::{ResultRow, reply};
use crate::keyspace::{Failure, View};
use crate::resp::{Protocol, Reply};

/// A match whose document is read only if a step needs it.
struct Matched<'m, 'a> {
    searcher: &'m Searcher<'a>,
    hit: Hit,
    key: &'m [u8],
    content: Option<Content<'a>>,
}

pub(crate) fn aggregate(
    view: &View<'_>,
    definition: &Definition,
    request: &Aggregate,
    budget: &Budget<'_>,
    protocol: Protocol,
) -> Result<Reply, SearchError> {
    let scorer = request.adds_scores.then_some(request.scorer);
    let searcher = &Searcher::new(view, definition, budget, scorer)?.stemming_in(request.language);
    let hits = searcher.matches(&request.query, None)?;
    let mut pipeline = request.start(budget.room());
    searcher.summaries(&hits, Need::Record, |hit, summary| {
        searcher.spend_on_document()?;
        let (key, content) = (summary.key, None);
        Ok(pipeline.push(&mut Matched {
            searcher,
            hit,
            key,
            content,
        })?)
    })?;
    let (total, rows) = pipeline.finish(|| budget.check_time())?;
    let rows = rows.into_iter().map(|fields| ResultRow {
        fields: Some(fields),
        ..ResultRow::default()
    });
    let all = reply(total, rows.collect(), protocol);
    Ok(if request.has_cursor {
        Reply::Array(vec![all, Reply::Int(0)])
    } else {
        all
    })
}

impl<'a> Matched<'_, 'a> {
    fn content(&mut self) -> Result<Option<&Content<'a>>, Failure> {
        if self.content.is_none() {
            self.content = self.searcher.open(self.key)?;
        }
        Ok(self.content.as_ref())
    }
}

impl Match for Matched<'_, '_> {
    fn key(&mut self) -> Result<Bytes, Failure> {
        Ok(Bytes::copy_from_slice(self.key))
    }

    fn score(&self) -> f64 {
        self.hit.score
    }

    fn distance(&self, name: &[u8]) -> Option<f64> {
        self.searcher.distance(name, self.hit.number)
    }

    fn load(&mut self, name: &[u8]) -> Result<Option<Bytes>, Failure> {
        let schema = self.searcher.schema;
        self.content()?
            .map_or(Ok(None), |content| content.load(name, schema))
    }

    fn load_all(&mut self) -> Result<Vec<(Bytes, Bytes)>, Failure> {
        self.content()?.map_or(Ok(Vec::new()), Content::load_all)
    }
}

impl From<PipelineError> for SearchError {
    fn from(error: PipelineError) -> Self {
        match error {
            PipelineError::Refused(reply) => reply.into(),
            PipelineError::Failed(failure) => failure.into(),
        }
    }
}
