//! FT.AGGREGATE: feeds the matches of a query to its pipeline.

use bytes::Bytes;

use super::aggregate::{Aggregate, Match};
use super::catalog::Definition;
use super::content::{Content, Loaded};
use super::cursor::{CursorSink, FirstPage};
use super::error::SearchError;
use super::evaluate::{Budget, Hit, Need, Searcher};
use super::index::{SortValue, Summary};
use super::number;
use crate::keyspace::View;
use crate::resp::{Protocol, Reply};

/// A match whose document is read only if a step needs it.
struct Matched<'m, 'a> {
    searcher: &'m Searcher<'a>,
    hit: Hit,
    summary: Summary<'m>,
    content: Option<Content<'a>>,
}

pub(crate) fn aggregate(
    view: &View<'_>,
    definition: &Definition,
    request: &Aggregate,
    budget: &Budget<'_>,
    protocol: Protocol,
    cursor: Option<&dyn CursorSink>,
) -> Result<Reply, SearchError> {
    let scorer = request.adds_scores.then_some(request.scorer);
    let searcher = &Searcher::new(view, definition, budget, scorer)?.stemming_in(request.language);
    let mut matches = searcher.matches(&request.query, None)?;
    let mut page = FirstPage::new(request.cursor, cursor, budget.room());
    let output = &mut |row| page.add(row);
    let spend = |bytes| budget.spend_on_bytes(bytes);
    let mut pipeline = request.start(budget.room(), output, &spend);
    let need = if request.reads_documents() {
        Need::Record
    } else {
        Need::Summary
    };
    // Returns whether more matches are needed.
    let mut push = |hits: &[Hit]| {
        searcher.summaries(hits, need, |hit, summary| {
            if pipeline.is_satisfied() {
                return Ok(());
            }
            searcher.spend_on_document()?;
            pipeline.push(&mut Matched {
                searcher,
                hit,
                summary,
                content: None,
            })
        })?;
        Ok::<_, SearchError>(!pipeline.is_satisfied())
    };
    if let Some(name) = request
        .query
        .nearest
        .as_ref()
        .and_then(|knn| knn.probe.distance_name.as_ref())
    {
        let mut nearest = Vec::new();
        while let Some(hits) = matches.next_block()? {
            nearest.extend(
                hits.into_iter()
                    .map(|hit| (searcher.distance(name, hit.number).unwrap_or(0.0), hit)),
            );
        }
        nearest.sort_by(|left, right| left.0.total_cmp(&right.0));
        let mut nearest = searcher.reading_ahead(&nearest, |(_, hit)| hit.number, need);
        while let Some((_, hit)) = nearest.next()
            && push(&[*hit])?
        {}
    } else {
        while let Some(hits) = matches.next_block()?
            && push(&hits)?
        {}
    }
    let total = pipeline.finish(matches.total()?)?;
    Ok(page.finish(total, &definition.schema, protocol))
}

impl<'a> Matched<'_, 'a> {
    fn content(&mut self) -> Result<&Content<'a>, SearchError> {
        let content = self
            .content
            .take()
            .map_or_else(|| self.searcher.content(self.summary.key), Ok)?;
        Ok(self.content.insert(content))
    }
}

impl Match for Matched<'_, '_> {
    fn key(&self) -> Bytes {
        Bytes::copy_from_slice(self.summary.key)
    }

    fn score(&self) -> f64 {
        self.hit.score
    }

    fn distance(&self, name: &[u8]) -> Option<f64> {
        self.searcher.distance(name, self.hit.number)
    }

    fn sortable(&mut self, field: usize) -> Result<Option<Loaded>, SearchError> {
        Ok(
            match self
                .searcher
                .sort_value(self.hit.number, &self.summary, field)?
            {
                Some(SortValue::Text(text)) => Some(Loaded::Text(text.into())),
                Some(SortValue::Number(value))
                    if value == 0.0 || (1e-4..number::EXACT_MAX).contains(&value.abs()) =>
                {
                    Some(Loaded::Number(value, value.to_string().into()))
                }
                // It needs an exponent, or the document has more digits.
                Some(SortValue::Number(_)) => {
                    self.load(&self.searcher.schema.fields[field].name, false)?
                }
                None => None,
            },
        )
    }

    fn load(&mut self, name: &[u8], as_array: bool) -> Result<Option<Loaded>, SearchError> {
        let schema = self.searcher.schema;
        Ok(self.content()?.load(name, schema, as_array)?)
    }

    fn load_all(&mut self, as_array: bool) -> Result<Vec<(Bytes, Bytes)>, SearchError> {
        Ok(self.content()?.load_all(as_array)?)
    }
}
