//! Counts of keys and records.

use super::View;
use crate::keyspace::encoding::Place;
use crate::keyspace::{Failure, encoding};
use crate::storage::{self, Flow, KeyCount, Read};

impl View<'_> {
    /// The number of keys, from the count that apply maintains. Within a transaction, it also looks
    /// up each key that the transaction has changed.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn len(&self) -> Result<u64, Failure> {
        Ok(self.records_len()?.saturating_sub(self.due()?))
    }

    /// The number of records, including expired ones that are still stored.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn records_len(&self) -> Result<u64, Failure> {
        let stored = self.stored_len(|read, count| read.count(count))?;
        Ok(stored.saturating_sub(self.hidden_len()?.0))
    }

    /// The records that belong to another shard, and how many of them have a deadline.
    pub(in crate::keyspace) fn hidden_len(&self) -> Result<(u64, u64), Failure> {
        let (mut records, mut expiring) = (0, 0);
        for range in self.hidden_ranges()? {
            let [from, to] = [range.first, range.last + 1].map(Place::first_of);
            self.stored_records(from, to, &mut |_, _, header, _| {
                records += 1;
                expiring += u64::from(header.deadlines().is_some());
                Flow::Continue
            })?;
        }
        Ok((records, expiring))
    }

    /// The number of stored records, given what `count` returns for their [`KeyCount`]. In a shard it
    /// includes the records of slots that are arriving or have left.
    pub(crate) fn stored_len(
        &self,
        count: impl FnOnce(&dyn Read, &KeyCount) -> storage::Result<i64>,
    ) -> Result<u64, Failure> {
        let counted = count(self.read(), &encoding::tally(self.state.epoch))?;
        let records = self.state.keys.checked_add_signed(counted);
        records.ok_or_else(|| Failure::corrupt("key count is negative"))
    }

    /// Whether there is no record at all, expired or not.
    pub(in crate::keyspace) fn is_bare(&self) -> Result<bool, Failure> {
        let mut bare = true;
        self.records(Place::first_of(0), None, &mut |_, _, _, _, _| {
            bare = false;
            Flow::Stop
        })?;
        Ok(bare)
    }

    /// Whether there is no key.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn is_empty(&self) -> Result<bool, Failure> {
        Ok(self.len()? == 0)
    }

    /// The number of keys in a slot.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn count_keys_in_slot(&self, slot: u16) -> Result<u64, Failure> {
        let mut keys = 0;
        let (from, to) = (Place::first_of(slot), Place::first_of(slot + 1));
        self.live_records(from, Some(to), &mut |_, _, _, _| {
            keys += 1;
            Flow::Continue
        })?;
        Ok(keys)
    }
}
