//! A group's pending entries in the order in which XREADGROUP CLAIM takes them: the released ones as
//! they were released, then the others by delivery time.
//!
//! ```text
//! [group]                                     the group's deliveries are indexed
//! [group] | number of the release u64 | id
//! [group] | 2^63 + delivered ms u64 | id
//! ```
//!
//! Values are empty. Deliveries are indexed from a group's first CLAIM on, so other groups do not pay
//! for it. A claim drops the rows of entries that were deleted from the stream.

use std::ops::Range;

use bytes::Bytes;

use super::groups::{RELEASE_BIT, key};
use super::{Id, PENDING_BY_TIME, Pending, Stream};
use crate::keyspace::Failure;
use crate::keyspace::collection::damaged;

impl Stream<'_> {
    /// Takes an entry from its consumer, or makes it pending, so that any consumer can claim it.
    pub(crate) fn release(&mut self, group: &[u8], id: Id, deliveries: u64) -> Result<(), Failure> {
        let last = self.ranks_before(group, RELEASE_BIT)?.next_back();
        let last = last.map(|rank| self.indexed_at(rank)).transpose()?;
        let pending = Pending {
            id,
            consumer: Bytes::new(),
            delivered_ms: 0,
            deliveries,
            release: Some(last.map_or(0, |(number, _)| number + 1)),
        };
        self.put_pending(group, &pending)
    }

    pub(crate) fn has_idle_index(&self, group: &[u8]) -> Result<bool, Failure> {
        Ok(self.trees.len(PENDING_BY_TIME) > 0
            && self
                .trees
                .get(PENDING_BY_TIME, &key(&[group], &[]))?
                .is_some())
    }

    /// Indexes a group's deliveries. The methods below see only released entries before that.
    pub(crate) fn build_idle_index(&mut self, group: &[u8]) -> Result<(), Failure> {
        let mut rows = vec![key(&[group], &[])];
        for pending in self.pending_range(group, None, .., false)? {
            rows.push(row(group, &pending?));
        }
        rows.sort_unstable();
        rows.iter()
            .try_for_each(|row| self.trees.put(PENDING_BY_TIME, row, &[]).map(drop))
    }

    /// The number of entries that were released, or delivered before `before_ms`. Some may have
    /// been deleted.
    pub(crate) fn idle_count(&self, group: &[u8], before_ms: u64) -> Result<u64, Failure> {
        let ranks = self.ranks_before(group, RELEASE_BIT | before_ms)?;
        Ok(ranks.end - ranks.start)
    }

    /// The first `count` of those that the stream still has.
    pub(crate) fn idle_entries(
        &mut self,
        group: &[u8],
        before_ms: u64,
        count: u64,
    ) -> Result<Vec<Pending>, Failure> {
        let (mut ranks, mut idle) = (
            self.ranks_before(group, RELEASE_BIT | before_ms)?,
            Vec::new(),
        );
        while !ranks.is_empty() && (idle.len() as u64) < count {
            let (_, id) = self.indexed_at(ranks.start)?;
            if self.count(id..=id)? == 0 {
                self.trees
                    .remove_range(PENDING_BY_TIME, ranks.start..ranks.start + 1)?;
                ranks.end -= 1;
            } else {
                idle.push(self.pending(group, id)?.ok_or_else(damaged)?);
                ranks.start += 1;
            }
        }
        Ok(idle)
    }

    /// The earliest delivery time from `from_ms` on.
    pub(crate) fn next_delivery_ms(
        &self,
        group: &[u8],
        from_ms: u64,
    ) -> Result<Option<u64>, Failure> {
        let rank = self.ranks_before(group, RELEASE_BIT | from_ms)?.end;
        if rank == self.ranks_under(PENDING_BY_TIME, &[group])?.end {
            return Ok(None);
        }
        Ok(Some(self.indexed_at(rank)?.0 ^ RELEASE_BIT))
    }

    pub(super) fn index(&mut self, group: &[u8], pending: &Pending) -> Result<(), Failure> {
        if pending.release.is_some() || self.has_idle_index(group)? {
            self.trees.put(PENDING_BY_TIME, &row(group, pending), &[])?;
        }
        Ok(())
    }

    pub(super) fn unindex(&mut self, group: &[u8], pending: &Pending) -> Result<(), Failure> {
        if self.trees.len(PENDING_BY_TIME) > 0 {
            self.trees.remove(PENDING_BY_TIME, &row(group, pending))?;
        }
        Ok(())
    }

    /// The ranks of a group's entries whose position is less than `end`.
    fn ranks_before(&self, group: &[u8], end: u64) -> Result<Range<u64>, Failure> {
        let rank = |position: u64| {
            self.trees
                .rank(PENDING_BY_TIME, &key(&[group], &position.to_be_bytes()))
        };
        Ok(rank(0)?..rank(end)?)
    }

    /// The position and the id in a row.
    fn indexed_at(&self, rank: u64) -> Result<(u64, Id), Failure> {
        let row = self.trees.key(PENDING_BY_TIME, rank)?;
        let (rest, id) = Id::split_last(&row)?;
        Ok((
            u64::from_be_bytes(*rest.last_chunk().ok_or_else(damaged)?),
            id,
        ))
    }
}

fn row(group: &[u8], pending: &Pending) -> Vec<u8> {
    let mut row = key(
        &[group],
        &(pending.stored_time() ^ RELEASE_BIT).to_be_bytes(),
    );
    row.extend(pending.id.encode());
    row
}
