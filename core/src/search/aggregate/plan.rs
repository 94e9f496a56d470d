//! From the arguments of FT.AGGREGATE to steps over numbered columns.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Aggregate;
use super::expression::{Expression, Scope};
use super::group::Grouping;
use super::reducer::Reducer;
use super::sort::Sorting;
use crate::keyspace::Kind;
use crate::resp::{Reply, refusal};
use crate::search::arguments::{Arguments, at_most, bad, keyword, shown};
use crate::search::cursor::CursorOptions;
use crate::search::query::Query;
use crate::search::request::{
    RETURNED_MAX, Returned, SharedOptions, parse_direction, parse_limit, parse_returned,
    unknown_property, without_at,
};
use crate::search::schema::{FieldKind, Schema};

/// The most steps, and the most reducers of one. RedisVL sends an APPLY for each vector.
const STEPS_MAX: usize = 256;

/// The most bytes of all expressions, with their parameters. They are evaluated for every row.
const EXPRESSION_BYTES_MAX: usize = 1 << 20;

/// How many rows a SORTBY gives without MAX or LIMIT, as in Redis.
const SORTED_DEFAULT: usize = 10;

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The columns of the rows before the first GROUPBY.
    pub(super) sources: Vec<Source>,
    /// `LOAD *`.
    pub(super) loads_all: bool,
    pub(super) steps: Vec<Step>,
    /// The names of the last rows' columns.
    pub(super) columns: BTreeMap<Bytes, usize>,
    /// The same in their order, each with the column that a reply shows for it.
    pub(super) shown: Vec<(Bytes, usize)>,
    /// See `SearchRequest::shows_arrays`.
    pub(super) shows_arrays: bool,
}

#[derive(Debug, PartialEq)]
pub(super) enum Source {
    Key,
    Score,
    Distance(Bytes),
    Field {
        identifier: Bytes,
        as_array: bool,
    },
    /// A field that no LOAD names, as the index sorts it.
    Sortable(usize),
    /// An APPLY sets it.
    Computed,
}

#[derive(Debug)]
pub(super) enum Step {
    Apply(Expression, usize),
    Filter(Expression),
    Group(Grouping),
    Sort(Sorting),
    Limit { offset: usize, count: usize },
}

/// A step as written. Its names are resolved later, since PARAMS and ADDSCORES may follow it.
enum Clause<'a> {
    LoadAll,
    Load(Vec<Returned>),
    Apply {
        text: &'a [u8],
        name: &'a [u8],
    },
    Filter(&'a [u8]),
    Group {
        keys: &'a [&'a [u8]],
        reductions: Vec<Reduction<'a>>,
    },
    Sort {
        keys: &'a [&'a [u8]],
        max: Option<usize>,
    },
    Limit {
        offset: usize,
        count: usize,
    },
}

struct Reduction<'a> {
    function: &'a [u8],
    arguments: &'a [&'a [u8]],
    name: Option<&'a [u8]>,
}

impl Aggregate {
    /// Parses the arguments from the query on.
    pub(crate) fn parse(args: &[&[u8]], schema: &Schema) -> Result<Aggregate, Reply> {
        let mut args = Arguments::new(args);
        let text = args.value("the query")?;
        let mut shared = SharedOptions::default();
        let (mut clauses, mut adds_scores, mut cursor) = (Vec::new(), false, None);
        while let Some(word) = args.next() {
            let option = keyword(word);
            if option == "ADDSCORES" {
                adds_scores = true;
            } else if option == "WITHCURSOR" {
                cursor = Some(CursorOptions::default());
            } else if let Some(cursor) = &mut cursor
                && option == "COUNT"
            {
                cursor.count = args.count(&option)?;
            } else if let Some(cursor) = &mut cursor
                && option == "MAXIDLE"
            {
                cursor.idle_ms = args.count(&option)? as u64;
            } else if let Some(clause) = parse_clause(&option, &mut args, schema)? {
                clauses.push(clause);
                at_most(clauses.len(), STEPS_MAX, "steps")?;
            } else {
                shared.parse(word, &mut args)?;
            }
        }
        // Clients write options in the order of their calls, and Redis sorts before it cuts.
        for at in 1..clauses.len() {
            if let [Clause::Limit { .. }, Clause::Sort { .. }] = clauses[at - 1..=at]
                && !matches!(clauses[..at - 1].last(), Some(Clause::Sort { .. }))
            {
                clauses.swap(at - 1, at);
            }
        }
        let query = Query::parse(text, schema, &shared.syntax)?;
        let mut planner = Planner {
            schema,
            distances: query.distance_names(),
            adds_scores,
            parameters: shared.syntax.parameters.iter().copied().collect(),
            expression_bytes: 0,
            last_group: None,
            plan: Plan {
                shows_arrays: shared.shows_arrays(schema),
                ..Plan::default()
            },
        };
        planner.plan_all(&clauses)?;
        let (plan, scorer, timeout_ms) = (
            planner.plan,
            shared.scorer.unwrap_or_default(),
            shared.timeout_ms,
        );
        Ok(Aggregate {
            query,
            scorer,
            adds_scores,
            language: shared.language,
            cursor,
            timeout_ms,
            plan,
        })
    }
}

fn parse_clause<'a>(
    option: &str,
    args: &mut Arguments<'a>,
    schema: &Schema,
) -> Result<Option<Clause<'a>>, Reply> {
    let alias = |args: &mut Arguments<'a>| args.accept("AS").then(|| args.value("AS")).transpose();
    Ok(Some(match option {
        "LOAD" if args.accept("*") => Clause::LoadAll,
        "LOAD" => Clause::Load(parse_returned(args.list(option)?, option, schema)?),
        "APPLY" => {
            let text = args.value(option)?;
            Clause::Apply {
                text,
                name: alias(args)?.unwrap_or(text),
            }
        }
        "FILTER" => Clause::Filter(args.value(option)?),
        "GROUPBY" => {
            let (keys, mut reductions) = (args.list(option)?, Vec::new());
            while args.accept("REDUCE") {
                let (function, arguments) = (args.value("REDUCE")?, args.list("REDUCE")?);
                reductions.push(Reduction {
                    function,
                    arguments,
                    name: alias(args)?,
                });
                at_most(reductions.len(), STEPS_MAX, "reducers")?;
            }
            Clause::Group { keys, reductions }
        }
        "SORTBY" => {
            let keys = args.list(option)?;
            let max = args.accept("MAX").then(|| args.count("MAX")).transpose()?;
            Clause::Sort {
                keys,
                max: max.filter(|&max| max > 0),
            }
        }
        "LIMIT" => {
            let (offset, count) = parse_limit(args)?;
            Clause::Limit { offset, count }
        }
        _ => return Ok(None),
    }))
}

struct Planner<'a> {
    schema: &'a Schema,
    distances: Vec<&'a Bytes>,
    adds_scores: bool,
    parameters: BTreeMap<&'a [u8], &'a [u8]>,
    expression_bytes: usize,
    /// The position of the step that makes the current rows, unless they are documents.
    last_group: Option<usize>,
    plan: Plan,
}

impl Planner<'_> {
    fn plan_all(&mut self, clauses: &[Clause<'_>]) -> Result<(), Reply> {
        for name in self.distances.clone() {
            self.load(name, name)?;
        }
        if self.adds_scores {
            self.load(b"__score", b"__score")?;
        }
        for (at, clause) in clauses.iter().enumerate() {
            let step = self.plan_step(clause, &clauses[at + 1..])?;
            self.plan.steps.extend(step);
        }
        self.plan_reply();
        Ok(())
    }

    /// Steps compute with the first match of a path, so its array takes a column of its own.
    fn plan_reply(&mut self) {
        let plan = &mut self.plan;
        plan.shown = plan.columns.clone().into_iter().collect();
        plan.shown.sort_by_key(|(_, column)| *column);
        if !plan.shows_arrays || self.last_group.is_some() {
            return;
        }
        for (_, column) in &mut plan.shown {
            let is_computed = plan
                .steps
                .iter()
                .any(|step| matches!(step, Step::Apply(_, set) if set == column));
            if let Source::Field { identifier, .. } = &plan.sources[*column]
                && !is_computed
            {
                plan.sources.push(Source::Field {
                    identifier: identifier.clone(),
                    as_array: true,
                });
                *column = plan.sources.len() - 1;
            }
        }
    }

    fn plan_step(
        &mut self,
        clause: &Clause<'_>,
        later: &[Clause<'_>],
    ) -> Result<Option<Step>, Reply> {
        Ok(Some(match *clause {
            Clause::LoadAll | Clause::Load(_) if self.last_group.is_some() => {
                return refusal("LOAD cannot be applied after projectors or reducers");
            }
            Clause::LoadAll => {
                self.plan.loads_all = true;
                return Ok(None);
            }
            Clause::Load(ref fields) => {
                for field in fields {
                    self.load(&field.identifier, &field.name)?;
                }
                return Ok(None);
            }
            Clause::Apply { text, name } => {
                let expression = self.expression(text)?;
                let column = match self.plan.columns.get(name) {
                    Some(&column) => column,
                    None => self.add_column(name, Source::Computed)?,
                };
                Step::Apply(expression, column)
            }
            Clause::Filter(text) => Step::Filter(self.expression(text)?),
            Clause::Group {
                keys,
                ref reductions,
            } => return self.group(keys, reductions).map(|()| None),
            Clause::Sort { keys, max } => {
                // A LIMIT that follows at once takes the place of MAX.
                let max = max.filter(|_| !matches!(later, [Clause::Limit { .. }, ..]));
                let count = max.into_iter().chain(rows_needed(later)).min();
                Step::Sort(Sorting {
                    keys: self.sort_keys(keys)?,
                    count: count.unwrap_or(SORTED_DEFAULT),
                })
            }
            Clause::Limit { offset, count } => Step::Limit { offset, count },
        }))
    }

    fn expression(&mut self, text: &[u8]) -> Result<Expression, Reply> {
        self.charge(text.len())?;
        Expression::parse(text, self)
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Reply> {
        self.expression_bytes += bytes;
        at_most(
            self.expression_bytes,
            EXPRESSION_BYTES_MAX,
            "bytes in expressions",
        )
    }

    fn sort_keys(&mut self, list: &[&[u8]]) -> Result<Vec<(usize, bool)>, Reply> {
        at_most(list.len(), RETURNED_MAX, "arguments of SORTBY")?;
        let (mut args, mut keys) = (Arguments::new(list), Vec::new());
        while let Some(name) = args.next() {
            keys.push((self.column(without_at(name))?, parse_direction(&mut args)));
        }
        Ok(keys)
    }

    fn group(&mut self, keys: &[&[u8]], reductions: &[Reduction<'_>]) -> Result<(), Reply> {
        at_most(keys.len(), RETURNED_MAX, "arguments of GROUPBY")?;
        let mut grouping = Grouping {
            columns: Vec::new(),
            reducers: Vec::new(),
            width: 0,
        };
        let mut names = Vec::new();
        for key in keys {
            let [b'@', name @ ..] = key else {
                let key = shown(key);
                return Err(bad(
                    "GROUPBY",
                    &format!("Unknown property `{key}`. Did you mean `@{key}`?"),
                ));
            };
            grouping.columns.push(self.column(name)?);
            names.push(name.to_vec());
        }
        for reduction in reductions {
            grouping.reducers.push(Reducer::parse(
                reduction.function,
                reduction.arguments,
                self,
            )?);
            names.push(
                reduction
                    .name
                    .map_or_else(|| generated_name(reduction), <[u8]>::to_vec),
            );
        }
        self.last_group = Some(self.plan.steps.len());
        self.plan.steps.push(Step::Group(grouping));
        self.plan.columns.clear();
        names
            .iter()
            .try_for_each(|name| self.add_column(name, Source::Computed).map(drop))
    }

    /// All loads happen when a row is made, wherever they are written.
    fn load(&mut self, identifier: &[u8], name: &[u8]) -> Result<usize, Reply> {
        let owned = Bytes::copy_from_slice(identifier);
        let source = match identifier {
            b"__key" => Source::Key,
            b"__score" if self.adds_scores => Source::Score,
            _ if self.distances.contains(&&owned) => Source::Distance(owned),
            _ => Source::Field {
                identifier: owned,
                as_array: false,
            },
        };
        match self.plan.columns.get(name) {
            Some(&column) if self.plan.sources[column] == source => Ok(column),
            Some(&column)
                if identifier == name
                    && matches!(self.plan.sources[column], Source::Sortable(_)) =>
            {
                self.plan.sources[column] = source;
                Ok(column)
            }
            _ => self.add_column(name, source),
        }
    }

    fn add_column(&mut self, name: &[u8], source: Source) -> Result<usize, Reply> {
        let column = self.plan.columns.len();
        at_most(column + 1, RETURNED_MAX, "properties")?;
        if self
            .plan
            .columns
            .insert(Bytes::copy_from_slice(name), column)
            .is_some()
        {
            return refusal(format!(
                "Property `{}` specified more than once",
                shown(name)
            ));
        }
        match self.last_group.map(|at| &mut self.plan.steps[at]) {
            Some(Step::Group(grouping)) => grouping.width += 1,
            _ => self.plan.sources.push(source),
        }
        Ok(column)
    }
}

impl Scope for Planner<'_> {
    /// A field of the schema is loaded when it is first named, as is any field after `LOAD *`.
    fn column(&mut self, name: &[u8]) -> Result<usize, Reply> {
        if let Some(&column) = self.plan.columns.get(name) {
            return Ok(column);
        }
        let is_loadable =
            self.plan.loads_all || name == b"__key" || self.schema.find(name).is_some();
        if self.last_group.is_some() || !is_loadable {
            return Err(unknown_property(name));
        }
        // A JSON value keeps its case, and may be an array.
        let is_sortable = |at: &usize| {
            let field = &self.schema.fields[*at];
            field.is_sortable
                && !matches!(field.kind, FieldKind::Vector(_))
                && self.schema.kind == Kind::Hash
                && !self.plan.loads_all
        };
        match self.schema.find(name).filter(is_sortable) {
            Some(field) => self.add_column(name, Source::Sortable(field)),
            None => self.load(name, name),
        }
    }

    fn parameter(&mut self, name: &[u8]) -> Result<Bytes, Reply> {
        let Some(&value) = self.parameters.get(name) else {
            return refusal(format!("No such parameter `{}`", shown(name)));
        };
        self.charge(value.len())?;
        Ok(Bytes::copy_from_slice(value))
    }
}

/// How many sorted rows the next LIMIT needs, if one comes before the next GROUPBY or SORTBY.
fn rows_needed(later: &[Clause<'_>]) -> Option<usize> {
    let mut is_filtered = false;
    for clause in later {
        match clause {
            Clause::Limit { .. } if is_filtered => return Some(usize::MAX),
            Clause::Limit { offset, count } => return Some(offset + count),
            Clause::Filter(_) => is_filtered = true,
            Clause::Group { .. } | Clause::Sort { .. } => break,
            _ => {}
        }
    }
    None
}

/// Redis's name for a reducer without AS.
fn generated_name(reduction: &Reduction<'_>) -> Vec<u8> {
    let arguments: Vec<_> = reduction
        .arguments
        .iter()
        .copied()
        .map(without_at)
        .collect();
    [
        b"__generated_alias",
        reduction.function,
        &arguments.join(&b','),
    ]
    .concat()
    .to_ascii_lowercase()
}
