//! One run of a plan. A row passes each step at once, until GROUPBY or SORTBY holds it.

use bytes::Bytes;

use super::expression::Expression;
use super::group::Groups;
use super::plan::{Plan, Source, Step};
use super::sort::Sorter;
use super::value::{Budget, Row, Value};
use super::{Match, PipelineError};
use crate::keyspace::Failure;
use crate::resp::Reply;
use crate::resp::number::parse_double;

pub(crate) struct Pipeline<'a> {
    plan: &'a Plan,
    stages: Vec<Stage<'a>>,
    /// The rows that reach this position are the total. `stages.len()` stands for the output.
    counted_at: usize,
    total: u64,
    output: Vec<Row>,
    budget: Budget,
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
    pub(super) fn new(plan: &'a Plan, bytes_max: usize) -> Self {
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
            output: Vec::new(),
            budget: Budget::new(bytes_max),
        }
    }

    /// Adds a match. The order of the calls breaks ties. After an error, drop the pipeline.
    pub(crate) fn push(&mut self, document: &mut dyn Match) -> Result<(), PipelineError> {
        let mut row = Row::default();
        row.values.reserve_exact(self.plan.sources.len());
        let mut bytes = 0;
        for source in &self.plan.sources {
            let value = load(source, document)?;
            bytes += value.bytes();
            self.budget.check(bytes)?;
            row.values.push(value);
        }
        if self.plan.loads_all {
            row.document = document.load_all()?;
        }
        Ok(self.feed(0, row)?)
    }

    /// The rows, and their number after the last FILTER or GROUPBY, before LIMIT and MAX.
    /// `on_row` is called for each row that was held back, and its error ends the run.
    pub(crate) fn finish(
        mut self,
        mut on_row: impl FnMut() -> Result<(), Reply>,
    ) -> Result<(u64, Vec<Vec<(Bytes, Reply)>>), PipelineError> {
        for at in 0..self.stages.len() {
            match std::mem::replace(&mut self.stages[at], Stage::Finished) {
                Stage::Group(mut groups) => {
                    while let Some(row) = groups.pop(&mut self.budget) {
                        on_row()?;
                        self.feed(at + 1, row)?;
                    }
                }
                Stage::Sort(sorter) => {
                    for row in sorter.finish() {
                        on_row()?;
                        self.budget.release(row.bytes());
                        self.feed(at + 1, row)?;
                    }
                }
                _ => {}
            }
        }
        let columns = &self.plan.columns;
        let mut names: Vec<_> = columns.keys().collect();
        names.sort_by_key(|&name| columns[name]);
        // A reply repeats the names in every row.
        let names_bytes: usize = names.iter().map(|name| name.len()).sum();
        self.budget
            .check(names_bytes.saturating_mul(self.output.len()))?;
        let to_reply = |row: Row| {
            let named = names.iter().zip(&row.values);
            let present = named.filter(|(_, value)| !matches!(value, Value::Missing));
            let others = row
                .document
                .into_iter()
                .filter(|(name, _)| !columns.contains_key(name));
            present
                .map(|(&name, value)| (name.clone(), value.to_reply()))
                .chain(others.map(|(name, value)| (name, Reply::Bulk(value))))
                .collect()
        };
        Ok((self.total, self.output.into_iter().map(to_reply).collect()))
    }

    fn feed(&mut self, from: usize, mut row: Row) -> Result<(), Reply> {
        for at in from.. {
            self.total += u64::from(at == self.counted_at);
            let Some(stage) = self.stages.get_mut(at) else {
                break;
            };
            match stage {
                Stage::Apply(expression, column) => {
                    row.values[*column] = expression.evaluate(&row.values)?;
                    self.budget.check(row.bytes())?;
                }
                Stage::Filter(expression) => {
                    if !expression.evaluate(&row.values)?.is_true() {
                        return Ok(());
                    }
                }
                Stage::Group(groups) => return groups.add(&row, &mut self.budget),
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
        self.budget.take(row.bytes())?;
        self.output.push(row);
        Ok(())
    }
}

fn load(source: &Source, document: &mut dyn Match) -> Result<Value, Failure> {
    Ok(match source {
        Source::Key => Value::Text(document.key()?),
        Source::Score => document.score().into(),
        Source::Distance(name) => document.distance(name).map_or(Value::Missing, Value::from),
        Source::Field {
            identifier,
            is_numeric,
        } => match document.load(identifier)? {
            Some(text) => match is_numeric.then(|| parse_double(&text)).flatten() {
                Some(number) => Value::Number(number, Some(text)),
                None => Value::Text(text),
            },
            None => Value::Missing,
        },
        Source::Computed => Value::Missing,
    })
}
