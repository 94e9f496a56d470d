//! GROUPBY.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::reducer::Reducer;
use super::value::{Budget, Row, VALUE_BYTES, Value, bytes_of};
use crate::resp::Reply;
use crate::search::arguments::at_most;

/// The most groups that one row joins: the product of the lengths of the lists in its key.
const GROUPS_OF_ROW_MAX: usize = 65_536;

#[derive(Debug)]
pub(super) struct Grouping {
    pub(super) columns: Vec<usize>,
    pub(super) reducers: Vec<Reducer>,
    /// The number of columns of its rows: the key, the reducers, and those of later APPLY steps.
    pub(super) width: usize,
}

/// The groups so far, in the order of their keys.
pub(super) struct Groups<'a> {
    grouping: &'a Grouping,
    groups: BTreeMap<Vec<Value>, Vec<Reducer>>,
}

impl<'a> Groups<'a> {
    pub(super) fn new(grouping: &'a Grouping) -> Self {
        Self {
            grouping,
            groups: BTreeMap::new(),
        }
    }

    /// A row joins a group for each item of a list.
    pub(super) fn add(&mut self, row: &Row, budget: &mut Budget) -> Result<(), Reply> {
        let columns = &self.grouping.columns;
        // A key of one value is found without a copy.
        if let [column] = columns[..]
            && let Some(reducers) = self.groups.get_mut(&row.values[column..=column])
        {
            return reducers
                .iter_mut()
                .try_for_each(|reducer| reducer.add(&row.values, budget));
        }
        let choices = || columns.iter().map(|&column| row.values[column].items());
        let count = choices().fold(1, |count: usize, items| {
            count.saturating_mul(items.len().max(1))
        });
        at_most(count, GROUPS_OF_ROW_MAX, "groups of one row")?;
        for mut combination in 0..count {
            let choose = |items: &[Value]| {
                let at = combination % items.len().max(1);
                combination /= items.len().max(1);
                items.get(at).cloned().unwrap_or(Value::Null)
            };
            let reducers = match self.groups.entry(choices().map(choose).collect()) {
                Entry::Occupied(group) => group.into_mut(),
                Entry::Vacant(group) => {
                    budget.take(group_bytes(group.key(), &self.grouping.reducers))?;
                    group.insert(self.grouping.reducers.clone())
                }
            };
            for reducer in reducers {
                reducer.add(&row.values, budget)?;
            }
        }
        Ok(())
    }

    /// Removes the first group.
    pub(super) fn pop(&mut self, budget: &mut Budget) -> Option<Row> {
        let (mut values, reducers) = self.groups.pop_first()?;
        budget.release(group_bytes(&values, &reducers));
        values.extend(reducers.into_iter().map(|reducer| reducer.finish(budget)));
        values.resize(self.grouping.width, Value::Missing);
        Some(Row {
            values,
            document: Vec::new(),
        })
    }
}

fn group_bytes(key: &[Value], reducers: &[Reducer]) -> usize {
    VALUE_BYTES + bytes_of(key) + size_of_val(reducers)
}
