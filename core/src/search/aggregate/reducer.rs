//! The functions of REDUCE.

use std::collections::BTreeSet;

use super::expression::Scope;
use super::value::{Budget, Value};
use crate::resp::Reply;
use crate::search::arguments::{Arguments, bad, keyword, unknown, unsupported_value};
use crate::search::request::{parse_direction, without_at};

/// The largest RANDOM_SAMPLE, as in Redis.
const SAMPLE_MAX: usize = 1000;

/// A reducer with its column, and its state in one group. Each group starts with a copy.
#[derive(Debug, Clone)]
pub(super) enum Reducer {
    Count(u64),
    CountDistinct(usize, BTreeSet<Value>),
    ToList(usize, BTreeSet<Value>),
    Statistic(usize, Statistic, Summary),
    Quantile {
        column: usize,
        fraction: f64,
        numbers: Vec<f64>,
    },
    /// The first value, or the one whose row has the best value in another column.
    First {
        column: usize,
        by: Option<(usize, bool)>,
        best: Option<Box<(Value, Value)>>,
    },
    Sample {
        column: usize,
        size: usize,
        seen: u64,
        kept: Vec<Value>,
    },
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Statistic {
    Sum,
    Min,
    Max,
    Average,
    Deviation,
}

#[derive(Debug, Clone)]
pub(super) struct Summary {
    count: f64,
    sum: f64,
    min: f64,
    max: f64,
    /// Welford's running mean and sum of squared deviations, which do not cancel out.
    mean: f64,
    squares: f64,
}

impl Reducer {
    pub(super) fn parse(
        name: &[u8],
        list: &[&[u8]],
        scope: &mut dyn Scope,
    ) -> Result<Reducer, Reply> {
        let function = keyword(name);
        let mut args = Arguments::new(list);
        let mut column =
            |args: &mut Arguments<'_>| scope.column(without_at(args.value(&function)?));
        let statistic = |column, statistic| Reducer::Statistic(column, statistic, Summary::EMPTY);
        let out_of_range = || bad(&function, "Value is outside acceptable bounds");
        let reducer = match function.as_str() {
            "COUNT" => Reducer::Count(0),
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => {
                Reducer::CountDistinct(column(&mut args)?, BTreeSet::new())
            }
            "TOLIST" => Reducer::ToList(column(&mut args)?, BTreeSet::new()),
            "SUM" => statistic(column(&mut args)?, Statistic::Sum),
            "MIN" => statistic(column(&mut args)?, Statistic::Min),
            "MAX" => statistic(column(&mut args)?, Statistic::Max),
            "AVG" => statistic(column(&mut args)?, Statistic::Average),
            "STDDEV" => statistic(column(&mut args)?, Statistic::Deviation),
            "QUANTILE" => match (column(&mut args)?, args.number(&function)?) {
                (column, fraction @ 0.0..=1.0) => Reducer::Quantile {
                    column,
                    fraction,
                    numbers: Vec::new(),
                },
                _ => return Err(out_of_range()),
            },
            "RANDOM_SAMPLE" => match (column(&mut args)?, args.count(&function)?) {
                (column, size @ ..=SAMPLE_MAX) => Reducer::Sample {
                    column,
                    size,
                    seen: 0,
                    kept: Vec::new(),
                },
                _ => return Err(out_of_range()),
            },
            "FIRST_VALUE" => {
                let (first, mut by) = (column(&mut args)?, None);
                if args.accept("BY") {
                    by = Some((column(&mut args)?, parse_direction(&mut args)));
                }
                Reducer::First {
                    column: first,
                    by,
                    best: None,
                }
            }
            _ => return Err(unsupported_value("the reducer", name)),
        };
        args.next().map_or(Ok(reducer), |extra| Err(unknown(extra)))
    }

    pub(super) fn add(&mut self, row: &[Value], budget: &mut Budget) -> Result<(), Reply> {
        let numbers_in = |column: usize| row[column].items().iter().filter_map(Value::number);
        match self {
            Reducer::Count(count) => *count += 1,
            Reducer::CountDistinct(column, seen) | Reducer::ToList(column, seen) => {
                for item in row[*column].items() {
                    if seen.insert(item.clone()) {
                        budget.take(item.bytes())?;
                    }
                }
            }
            Reducer::Statistic(column, _, summary) => {
                numbers_in(*column).for_each(|number| summary.add(number));
            }
            Reducer::Quantile {
                column, numbers, ..
            } => {
                for number in numbers_in(*column) {
                    // A vector can have twice the room that it uses.
                    budget.take(2 * size_of::<f64>())?;
                    numbers.push(number);
                }
            }
            Reducer::First { column, by, best } => {
                let (rank, descends) =
                    by.map_or((&Value::Null, false), |(by, descends)| (&row[by], descends));
                if best
                    .as_ref()
                    .is_none_or(|best| rank.order(&best.1, descends).is_lt())
                {
                    if let Some(old) = best.replace(Box::new((row[*column].clone(), rank.clone())))
                    {
                        budget.release(old.0.bytes() + old.1.bytes());
                    }
                    budget.take(row[*column].bytes() + rank.bytes())?;
                }
            }
            Reducer::Sample {
                column,
                size,
                seen,
                kept,
            } => {
                for item in row[*column].items() {
                    *seen += 1;
                    // Reservoir sampling. A hash stands in for chance, so that members agree.
                    let slot = xxhash_rust::xxh3::xxh3_64(&seen.to_le_bytes()) % *seen;
                    if kept.len() < *size {
                        kept.push(item.clone());
                    } else if let Some(old) = kept.get_mut(slot as usize) {
                        budget.release(std::mem::replace(old, item.clone()).bytes());
                    } else {
                        continue;
                    }
                    budget.take(item.bytes())?;
                }
            }
        }
        Ok(())
    }

    /// The result. Releases what [`Reducer::add`] has taken.
    pub(super) fn finish(self, budget: &mut Budget) -> Value {
        let (result, bytes): (Value, usize) = match self {
            Reducer::Count(count) => ((count as f64).into(), 0),
            Reducer::CountDistinct(_, seen) => (
                (seen.len() as f64).into(),
                seen.iter().map(Value::bytes).sum(),
            ),
            Reducer::ToList(_, seen) => list(seen.into_iter().collect()),
            Reducer::Sample { kept, .. } => list(kept),
            Reducer::Statistic(_, statistic, summary) => (summary.get(statistic).into(), 0),
            Reducer::Quantile {
                fraction,
                mut numbers,
                ..
            } => {
                numbers.sort_unstable_by(f64::total_cmp);
                let rank = (fraction * numbers.len() as f64).ceil() as usize;
                let number = numbers
                    .get(rank.saturating_sub(1))
                    .copied()
                    .unwrap_or(f64::NAN);
                (number.into(), numbers.len() * 2 * size_of::<f64>())
            }
            Reducer::First { best: None, .. } => (Value::Null, 0),
            Reducer::First {
                best: Some(best), ..
            } => {
                let bytes = best.0.bytes() + best.1.bytes();
                (
                    if best.0.is_absent() {
                        Value::Null
                    } else {
                        best.0
                    },
                    bytes,
                )
            }
        };
        budget.release(bytes);
        result
    }
}

fn list(items: Vec<Value>) -> (Value, usize) {
    let bytes = super::value::bytes_of(&items);
    (Value::List(items.into()), bytes)
}

impl Summary {
    const EMPTY: Summary = Summary {
        count: 0.0,
        sum: 0.0,
        min: f64::INFINITY,
        max: f64::NEG_INFINITY,
        mean: 0.0,
        squares: 0.0,
    };

    fn add(&mut self, number: f64) {
        self.count += 1.0;
        self.sum += number;
        self.min = self.min.min(number);
        self.max = self.max.max(number);
        let deviation = number - self.mean;
        self.mean += deviation / self.count;
        self.squares += deviation * (number - self.mean);
    }

    fn get(&self, statistic: Statistic) -> f64 {
        match statistic {
            Statistic::Sum => self.sum,
            Statistic::Min => self.min,
            Statistic::Max => self.max,
            Statistic::Average => self.sum / self.count,
            Statistic::Deviation => (self.squares / (self.count - 1.0).max(1.0)).sqrt(),
        }
    }
}
