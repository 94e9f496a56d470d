//! GROUPBY.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::reducer::Reducer;
use super::value::{Budget, Row, Spend, VALUE_BYTES, Value, bytes_of, hash_of};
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

struct Group {
    key: Vec<Value>,
    reducers: Vec<Reducer>,
}

/// The groups so far.
pub(super) struct Groups<'a> {
    grouping: &'a Grouping,
    groups: HashTable<Group>,
}

impl<'a> Groups<'a> {
    pub(super) fn new(grouping: &'a Grouping) -> Self {
        Self {
            grouping,
            groups: HashTable::new(),
        }
    }

    /// A row joins a group for each item of a list.
    pub(super) fn add(
        &mut self,
        row: &Row,
        budget: &mut Budget,
        spend: Spend<'_>,
    ) -> Result<(), Reply> {
        let columns = &self.grouping.columns;
        let row_bytes = row.bytes();
        // A key of one value is found without a copy.
        if let [column] = columns[..]
            && let key = &row.values[column..=column]
            && let Some(Group { reducers, .. }) =
                self.groups.find_mut(hash_of(key), |group| group.key == key)
        {
            return reducers.iter_mut().try_for_each(|reducer| {
                spend(row_bytes)?;
                reducer.add(&row.values, budget)
            });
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
            let key: Vec<Value> = choices().map(choose).collect();
            spend(row_bytes)?;
            let entry = self.groups.entry(
                hash_of(&key),
                |group| group.key == key,
                |group| hash_of(&group.key),
            );
            let Group { reducers, .. } = match entry {
                Entry::Occupied(group) => group.into_mut(),
                Entry::Vacant(group) => {
                    budget.take(group_bytes(&key, &self.grouping.reducers))?;
                    let reducers = self.grouping.reducers.clone();
                    group.insert(Group { key, reducers }).into_mut()
                }
            };
            for reducer in reducers {
                spend(row_bytes)?;
                reducer.add(&row.values, budget)?;
            }
        }
        Ok(())
    }

    /// Gives the next group's row with each call, in the order of their keys.
    pub(super) fn finish(self) -> impl FnMut(&mut Budget) -> Option<Row> {
        let (mut groups, width) = (Vec::from_iter(self.groups), self.grouping.width);
        groups.sort_unstable_by(|left, right| right.key.cmp(&left.key));
        move |budget| {
            let Group {
                key: mut values,
                reducers,
            } = groups.pop()?;
            budget.release(group_bytes(&values, &reducers));
            values.extend(reducers.into_iter().map(|reducer| reducer.finish(budget)));
            values.resize(width, Value::Missing);
            Some(Row {
                values,
                document: Vec::new(),
            })
        }
    }
}

fn group_bytes(key: &[Value], reducers: &[Reducer]) -> usize {
    VALUE_BYTES + bytes_of(key) + size_of_val(reducers)
}
