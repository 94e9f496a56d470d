//! Reads of a whole index: its figures, its tags, and its comparison with the documents.

use super::arguments::shown;
use super::catalog::Definition;
use super::error::SearchError;
use super::evaluate::{Budget, Searcher};
use super::index::{Index, POSTINGS, WORDS, terms};
use super::info::Statistics;
use super::schema::FieldKind;
use crate::keyspace::indexes::share_before;
use crate::keyspace::{Failure, View};
use crate::resp::{Reply, refusal};

pub(crate) fn statistics(
    view: &View<'_>,
    definition: &Definition,
    budget: &Budget<'_>,
) -> Result<Statistics, Failure> {
    let searcher = Searcher::new(view, definition, budget, None)?;
    let (index, counters) = (&searcher.index, &searcher.index.counters);
    Ok(Statistics {
        documents: searcher.count_all(),
        max_document_number: counters.last_number,
        terms: index.len(WORDS),
        records: index.len(POSTINGS),
        failures: counters.failures,
        last_failure: (counters.failures > 0).then(|| counters.last_failure.clone().into()),
        is_filling: definition.is_filling,
        filled: if definition.is_filling {
            share_before(counters.fill_cursor)
        } else {
            1.0
        },
    })
}

/// The distinct tags of a field, in order.
pub(crate) fn tags(
    view: &View<'_>,
    definition: &Definition,
    name: &[u8],
    budget: &Budget<'_>,
) -> Result<Reply, SearchError> {
    let Some(field) = definition.schema.find(name) else {
        return refusal(format!("No such field `{}`", shown(name)));
    };
    if !matches!(definition.schema.fields[field].kind, FieldKind::Tag { .. }) {
        return refusal("Not a tag field");
    }
    let (searcher, mut tags) = (Searcher::new(view, definition, budget, None)?, Vec::new());
    let has_documents = searcher.count_all() > 0;
    searcher
        .index
        .terms(&terms::of_field(field), |term, mut ranks| {
            let mut is_live = false;
            while has_documents
                && !is_live
                && let Some(rank) = ranks.next()
            {
                searcher.spend_on_document()?;
                searcher.index.scan(POSTINGS, rank..rank + 1, |key, _| {
                    is_live = searcher.is_live(terms::split_posting(key)?.1, field);
                    Ok::<_, Failure>(())
                })?;
            }
            if is_live {
                let tag = tags.push_mut(Reply::bulk_from(terms::word_of(term)));
                budget.keep(tag.bytes())?;
            }
            Ok::<_, SearchError>(())
        })?;
    Ok(Reply::Set(tags))
}

/// Fails with the first difference between an index and the documents of its database.
pub(crate) fn check(view: &View<'_>, definition: &Definition) -> Result<(), SearchError> {
    if definition.is_filling {
        return refusal("TRYAGAIN the index is still being filled");
    }
    Index::open(view, definition.number)?.check(&definition.schema, view)
}
