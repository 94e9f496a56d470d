//! FT.SEARCH: orders the matches of a query, and loads one page of them.

use std::cell::Cell;
use std::cmp::Ordering;

use bytes::Bytes;

use super::catalog::Definition;
use super::content::{Content, Loaded};
use super::error::SearchError;
use super::evaluate::{Budget, Hit, Matches, Need, Searcher};
use super::index::{SortValue, Summary};
use super::number;
use super::query::Node;
use super::request::SearchRequest;
use crate::allowance;
use crate::keyspace::{Kind, View};
use crate::resp::{Protocol, Reply};

/// A row of the reply of FT.SEARCH or FT.AGGREGATE. A part that was not asked for is absent.
#[derive(Default)]
pub(super) struct ResultRow {
    pub(super) key: Option<Bytes>,
    pub(super) score: Option<f64>,
    pub(super) sort_key: Option<Reply>,
    pub(super) fields: Option<Vec<(Reply, Reply)>>,
}

/// A match with what it is ordered by.
struct Ranked {
    hit: Hit,
    /// The value of SORTBY, or else the distance of a KNN clause.
    value: Option<SortValue>,
}

pub(crate) fn search(
    view: &View<'_>,
    definition: &Definition,
    request: &SearchRequest,
    budget: &Budget<'_>,
    protocol: Protocol,
) -> Result<Reply, SearchError> {
    let wanted = if request.limit == 0 {
        0
    } else {
        request.offset + request.limit
    };
    // Filters alone are not ranked unasked, so that their first page needs no further matches.
    let is_ranked =
        request.sort.is_none() && (request.scorer.is_some() || request.query.asks_for_ranking());
    let scorer = (wanted > 0 && (request.has_scores || is_ranked))
        .then(|| request.scorer.unwrap_or_default());
    let searcher = Searcher::new(view, definition, budget, scorer)?.stemming_in(request.language);
    let mut matches = searcher.matches(&request.query, request.keys.as_deref())?;
    let has_one_score = scorer.is_none() || request.query.filter == Node::All;
    let best = best(&searcher, request, &mut matches, wanted, has_one_score)?;
    let (total, mut rows) = (matches.total()?, Vec::new());
    let page = best.get(request.offset..).unwrap_or_default();
    let need = match request.returned {
        _ if !request.has_content => Need::Summary,
        Some(_) => Need::Record,
        None => Need::Whole,
    };
    for ranked in searcher.reading_ahead(page, |ranked| ranked.hit.number, need) {
        rows.push(load(&searcher, request, ranked)?);
    }
    Ok(reply(total, rows, protocol))
}

/// The first `count` matches, in order. It keeps at most about twice as many at a time.
fn best(
    searcher: &Searcher<'_>,
    request: &SearchRequest,
    matches: &mut Matches<'_>,
    count: usize,
    has_one_score: bool,
) -> Result<Vec<Ranked>, SearchError> {
    if count == 0 {
        return Ok(Vec::new());
    }
    let order = |left: &Ranked, right: &Ranked| compare(request, left, right);
    let (mut best, mut text_bytes, mut is_cut) = (Vec::new(), 0, false);
    let bytes_of = |ranked: &Ranked| match &ranked.value {
        Some(SortValue::Text(text)) => text.len(),
        _ => 0,
    };
    // No match with a lower score is among them, unless the request sorts.
    let least_score = Cell::new(f64::NEG_INFINITY);
    let mut offer = |ranked: Ranked| {
        if is_cut && order(&ranked, &best[count - 1]).is_gt() {
            return Ok(());
        }
        text_bytes += bytes_of(&ranked);
        best.push(ranked);
        if best.len() >= 2 * count.max(64) {
            best.select_nth_unstable_by(count - 1, order);
            is_cut = true;
            if request.sort.is_none() {
                least_score.set(best[count - 1].hit.score);
            }
            best.truncate(count);
            text_bytes = best.iter().map(bytes_of).sum();
        }
        searcher.budget.spend(4)?;
        searcher.budget.allow(text_bytes + size_of_val(&best[..]))
    };
    let nearest = request
        .query
        .nearest
        .as_ref()
        .and_then(|nearest| nearest.probe.distance_name.as_ref());
    let name = request.sort.as_ref().map(|(name, _)| name).or(nearest);
    let is_distance = name.is_some_and(|name| request.query.distance_names().contains(&name));
    let field = name
        .and_then(|name| searcher.schema.find(name))
        .filter(|_| !is_distance);
    let mut needed = if name.is_none() && has_one_score {
        count
    } else {
        usize::MAX
    };
    while needed > 0
        && let Some(hits) = matches.next_block()?
    {
        needed = needed.saturating_sub(hits.len());
        if let Some(field) = field {
            searcher.summaries(&hits, Need::Summary, |hit, summary: Summary<'_>| {
                offer(Ranked {
                    hit,
                    value: searcher.sort_value(hit.number, &summary, field)?,
                })
            })?;
            continue;
        }
        for hit in hits {
            if hit.score < least_score.get() {
                continue;
            }
            let distance = name.and_then(|name| searcher.distance(name, hit.number));
            offer(Ranked {
                hit,
                value: distance.map(SortValue::Number),
            })?;
        }
    }
    best.sort_unstable_by(order);
    best.truncate(count);
    Ok(best)
}

/// A match without a value comes last in either direction. Ties go by the documents' numbers.
fn compare(request: &SearchRequest, left: &Ranked, right: &Ranked) -> Ordering {
    let by_value = match (&left.value, &right.value) {
        (Some(left), Some(right)) => left.compare(right),
        _ => Ordering::Equal,
    };
    let ascending = by_value.then(left.hit.number.cmp(&right.hit.number));
    let by_presence = left.value.is_none().cmp(&right.value.is_none());
    match request.sort {
        Some((_, true)) => by_presence.then(ascending.reverse()),
        Some((_, false)) => by_presence.then(ascending),
        None => right.hit.score.total_cmp(&left.hit.score).then(ascending),
    }
}

fn load(
    searcher: &Searcher<'_>,
    request: &SearchRequest,
    ranked: &Ranked,
) -> Result<ResultRow, SearchError> {
    searcher.spend_on_document()?;
    let key = searcher.index.key_of(ranked.hit.number)?;
    let mut fields = None;
    if request.has_content {
        fields = Some(load_fields(
            searcher,
            request,
            ranked.hit.number,
            &searcher.content(&key)?,
        )?);
    }
    let sort_key = request.has_sort_keys.then(|| {
        match ranked.value.as_ref().filter(|_| request.sort.is_some()) {
            Some(SortValue::Number(value)) => Reply::bulk(format!("#{}", number::text(*value))),
            Some(SortValue::Text(text)) => Reply::bulk([b"$", &text[..]].concat()),
            None => Reply::Null,
        }
    });
    let field_bytes = fields
        .iter()
        .flatten()
        .map(|(name, value)| size_of::<Reply>() + name.len() + value.bytes());
    let bytes = size_of::<ResultRow>() + key.len() + field_bytes.sum::<usize>();
    searcher
        .budget
        .keep(bytes + sort_key.as_ref().map_or(0, Reply::bytes))?;
    Ok(ResultRow {
        key: Some(key),
        score: request.has_scores.then_some(ranked.hit.score),
        sort_key,
        fields: fields.map(super::cursor::pairs),
    })
}

fn load_fields(
    searcher: &Searcher<'_>,
    request: &SearchRequest,
    number: u64,
    content: &Content<'_>,
) -> Result<Vec<(Bytes, Reply)>, SearchError> {
    let (mut fields, mut bytes) = (Vec::new(), 0);
    let marked = |name: &[u8], text| {
        request
            .highlighting
            .apply(searcher, &request.query, name, text)
    };
    let mut add = |identifier: &[u8], name: &Bytes| {
        let loaded = match searcher.distance(identifier, number) {
            Some(distance) => Some(Loaded::Text(number::text(distance).into())),
            None => content.load(identifier, searcher.schema, request.shows_arrays)?,
        };
        if let Some(text) = loaded.map(Loaded::into_text) {
            let text = text.map(|text| marked(identifier, text)).transpose()?;
            bytes += text.as_ref().map_or(0, Bytes::len);
            fields.push((name.clone(), Reply::from(text)));
        }
        allowance::reserve(0).map_err(Reply::from)?;
        searcher.budget.spend(64)?;
        searcher.budget.allow(bytes)
    };
    if let Some(returned) = &request.returned {
        for field in returned {
            add(&field.identifier, &field.name)?;
        }
        return Ok(fields);
    }
    let mut names = request.query.distance_names();
    // Redis also shows the value that a JSON document was sorted by.
    let sorted = request
        .sort
        .as_ref()
        .map(|(name, _)| name)
        .filter(|_| searcher.schema.kind == Kind::Json);
    names.extend(sorted.filter(|name| !names.contains(name)));
    for name in &names {
        add(name, name)?;
    }
    let shown = fields.len();
    for (name, value) in content.load_all(request.shows_arrays)? {
        if !fields[..shown].iter().any(|(known, _)| *known == name) {
            let value = marked(&name, value)?;
            bytes += value.len();
            searcher.budget.allow(bytes)?;
            fields.push((name, Reply::Bulk(value)));
        }
    }
    Ok(fields)
}

pub(super) fn reply(total: u64, rows: Vec<ResultRow>, protocol: Protocol) -> Reply {
    let total = Reply::Int(total as i64);
    let parts = |row: ResultRow| {
        let parts = [
            ("id", row.key.map(Reply::Bulk)),
            ("score", row.score.map(Reply::Double)),
            ("sortkey", row.sort_key),
            ("extra_attributes", row.fields.map(Reply::Map)),
        ];
        parts
            .into_iter()
            .filter_map(|(name, part)| Some((name, part?)))
    };
    if protocol == Protocol::Resp2 {
        let flat = rows.into_iter().flat_map(parts).map(|(_, part)| part);
        return Reply::Array(std::iter::once(total).chain(flat).collect());
    }
    let empty = || Reply::Array(Vec::new());
    let results = rows
        .into_iter()
        .map(|row| Reply::fields(parts(row).chain([("values", empty())])));
    Reply::fields([
        ("attributes", empty()),
        ("format", Reply::simple("STRING")),
        ("results", Reply::Array(results.collect())),
        ("total_results", total),
        ("warning", empty()),
    ])
}
