//! One run of a plan. A row passes each step at once, until GROUPBY or SORTBY holds it.

use bytes::Bytes;

use super::Match;
use super::expression::Expression;
use super::group::Groups;
use super::plan::{Plan, Source, Step};
use super::sort::Sorter;
use super::value::{Budget, Row, Spend, Value};
use crate::resp::Reply;
use crate::search::content::Loaded;
use crate::search::error::SearchError;

/// A row of the result.
pub(crate) type Fields = Vec<(Bytes, Reply)>;

/// Takes each row of the result as soon as it is known.
pub(super) type Output<'a> = &'a mut dyn FnMut(Fields) -> Result<(), Reply>;

pub(crate) struct Pipeline<'a> {
    plan: &'a Plan,
    stages: Vec<Stage<'a>>,
    /// The rows that reach this position are the total. `stages.len()` stands for the output.
    counted_at: usize,
    total: u64,
    output: Output<'a>,
    budget: Budget,
    spend: Spend<'a>,
}

enum Stage<'a> {
    Apply(&'a Expression, usize),
    Filter(&'a Expression),
    Group(Groups<'a>),
    Sort(Sorter<'a>),
    Limit {
        to_skip: usize,
        to_pass: usize,
    },
    /// It has passed on all of its rows.
    Finished,
}

impl<'a> Pipeline<'a> {
    pub(super) fn new(
        plan: &'a Plan,
        bytes_max: usize,
        output: Output<'a>,
        spend: Spend<'a>,
    ) -> Self {
        let stages = plan.steps.iter().map(|step| match step {
            Step::Apply(expression, column) => Stage::Apply(expression, *column),
            Step::Filter(expression) => Stage::Filter(expression),
            Step::Group(grouping) => Stage::Group(Groups::new(grouping)),
            Step::Sort(sorting) => Stage::Sort(Sorter::new(sorting)),
            &Step::Limit { offset, count } => Stage::Limit {
                to_skip: offset,
                to_pass: count,
            },
        });
        let selects = |step: &Step| matches!(step, Step::Filter(_) | Step::Group(_));
        Self {
            plan,
            stages: stages.collect(),
            counted_at: plan.steps.iter().rposition(selects).map_or(0, |at| at + 1),
            total: 0,
            output,
            budget: Budget::new(bytes_max),
            spend,
        }
    }

    /// Adds a match. The order of the calls breaks ties. After an error, drop the pipeline.
    pub(crate) fn push(&mut self, document: &mut dyn Match) -> Result<(), SearchError> {
        let mut row = Row::default();
        row.values.reserve_exact(self.plan.sources.len());
        let mut bytes = 0;
        for source in &self.plan.sources {
            let value = load(source, document)?;
            bytes += value.bytes();
            (self.spend)(value.bytes())?;
            self.budget.check(bytes)?;
            row.values.push(value);
        }
        if self.plan.loads_all {
            row.document = document.load_all(self.plan.shows_arrays)?;
        }
        Ok(self.feed(0, row)?)
    }

    /// Returns the number of rows after the last FILTER or GROUPBY, before LIMIT and MAX. `matches`
    /// includes those that were not pushed.
    pub(crate) fn finish(mut self, matches: u64) -> Result<u64, Reply> {
        for at in 0..self.stages.len() {
            match std::mem::replace(&mut self.stages[at], Stage::Finished) {
                Stage::Group(groups) => {
                    let mut next = groups.finish();
                    while let Some(row) = next(&mut self.budget) {
                        self.feed(at + 1, row)?;
                    }
                }
                Stage::Sort(sorter) => {
                    for row in sorter.finish() {
                        self.budget.release(row.bytes());
                        self.feed(at + 1, row)?;
                    }
                }
                _ => {}
            }
        }
        Ok(if self.counted_at == 0 {
            matches
        } else {
            self.total
        })
    }

    /// Whether a LIMIT keeps all further matches from the rows, and no step before it selects.
    pub(crate) fn is_satisfied(&self) -> bool {
        let first = self
            .stages
            .iter()
            .find(|stage| !matches!(stage, Stage::Apply(..)));
        matches!(first, Some(Stage::Limit { to_pass: 0, .. }))
    }

    fn emit(&mut self, row: Row) -> Result<(), Reply> {
        let named = self
            .plan
            .shown
            .iter()
            .map(|(name, column)| (name, &row.values[*column]));
        let present = named.filter(|(_, value)| !matches!(value, Value::Missing));
        let others = row
            .document
            .into_iter()
            .filter(|(name, _)| !self.plan.columns.contains_key(name));
        let fields: Fields = present
            .map(|(name, value)| (name.clone(), value.to_reply()))
            .chain(others.map(|(name, value)| (name, Reply::Bulk(value))))
            .collect();
        (self.output)(fields)
    }

    fn feed(&mut self, from: usize, mut row: Row) -> Result<(), Reply> {
        (self.spend)(row.bytes())?;
        for at in from.. {
            self.total += u64::from(at == self.counted_at);
            let Some(stage) = self.stages.get_mut(at) else {
                break;
            };
            match stage {
                Stage::Apply(expression, column) => {
                    row.values[*column] = expression.evaluate(&row.values, self.spend)?;
                    self.budget.check(row.bytes())?;
                }
                Stage::Filter(expression) => {
                    if !expression.evaluate(&row.values, self.spend)?.is_true() {
                        return Ok(());
                    }
                }
                Stage::Group(groups) => return groups.add(&row, &mut self.budget, self.spend),
                Stage::Sort(sorter) => return sorter.add(row, &mut self.budget),
                Stage::Limit {
                    to_skip: to_skip @ 1..,
                    ..
                } => {
                    *to_skip -= 1;
                    return Ok(());
                }
                Stage::Limit { to_pass: 0, .. } => return Ok(()),
                Stage::Limit { to_pass, .. } => *to_pass -= 1,
                Stage::Finished => {}
            }
        }
        self.emit(row)
    }
}

fn load(source: &Source, document: &mut dyn Match) -> Result<Value, SearchError> {
    let of = |loaded| match loaded {
        Some(Loaded::Null) => Value::Null,
        Some(Loaded::Text(text)) => Value::Text(text),
        Some(Loaded::Number(number, text)) => Value::Number(number, Some(text)),
        None => Value::Missing,
    };
    Ok(match source {
        Source::Key => Value::Text(document.key()),
        Source::Score => document.score().into(),
        Source::Distance(name) => document.distance(name).map_or(Value::Missing, Value::from),
        Source::Field {
            identifier,
            as_array,
        } => of(document.load(identifier, *as_array)?),
        Source::Sortable(field) => of(document.sortable(*field)?),
        Source::Computed => Value::Missing,
    })
}
