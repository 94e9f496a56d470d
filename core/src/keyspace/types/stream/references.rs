//! The entries that consumer groups still need: those that are pending or not yet delivered.

use std::ops::RangeBounds;

use bytes::Bytes;

use super::{ENTRIES, Id, Stream};
use crate::keyspace::Failure;

/// A summary of a stream's groups. It stays valid while entries are only acknowledged or removed.
pub(crate) struct References {
    /// Every group has read up to this id.
    read_by_all: Id,
    /// The groups that have pending entries.
    groups: Vec<Bytes>,
}

impl References {
    /// Whether a group needs the entry with this id, which may not exist.
    pub(crate) fn include(&self, stream: &Stream<'_>, id: Id) -> Result<bool, Failure> {
        if id > self.read_by_all {
            return Ok(true);
        }
        for group in &self.groups {
            if stream.pending(group, id)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Acknowledges an entry in every group.
    pub(crate) fn remove(&self, stream: &mut Stream<'_>, id: Id) -> Result<(), Failure> {
        self.groups
            .iter()
            .try_for_each(|group| stream.remove_pending(group, id).map(drop))
    }
}

impl Stream<'_> {
    pub(crate) fn references(&self) -> Result<References, Failure> {
        let (mut read_by_all, mut groups) = (Id::MAX, Vec::new());
        for row in self.groups() {
            let (name, group) = row?;
            read_by_all = read_by_all.min(group.last_delivered_id);
            if self.pending_count(&name, None, ..)? > 0 {
                groups.push(name);
            }
        }
        Ok(References {
            read_by_all,
            groups,
        })
    }

    /// Removes the first `count` entries, and acknowledges them in every group.
    pub(crate) fn trim_with_references(&mut self, count: u64) -> Result<(), Failure> {
        if count == 0 {
            return Ok(());
        }
        let (first, last) = (self.id_at(0)?, self.id_at(count - 1)?);
        for group in self.references()?.groups {
            let mut from = Some(first);
            while let Some(start) = from
                && let Some(id) = self.first_pending(&group, start..=last)?
            {
                // As in Redis, an entry that was deleted earlier stays pending.
                if self.count(id..=id)? == 1 {
                    self.remove_pending(&group, id)?;
                }
                from = id.successor();
            }
        }
        self.trim(count)
    }

    /// Of the first `among` entries, removes the first `count` that no group needs. Returns how many
    /// there were.
    pub(crate) fn trim_unreferenced(&mut self, count: u64, among: u64) -> Result<u64, Failure> {
        if count == 0 {
            return Ok(0);
        }
        let (references, first) = (self.references()?, self.first_entry_id()?);
        let among = among.min(self.count(..=references.read_by_all)?);
        let mut removed = count.min(among);
        for group in &references.groups {
            if let Some(id) = self.first_pending(group, first..)? {
                removed = removed.min(self.count(..id)?);
            }
        }
        self.trim(removed)?;
        let mut kept = 0;
        while removed < count && removed + kept < among {
            if references.include(self, self.id_at(kept)?)? {
                kept += 1;
            } else {
                self.trees.remove_range(ENTRIES, kept..kept + 1)?;
                removed += 1;
            }
        }
        Ok(removed)
    }

    fn first_pending(
        &self,
        group: &[u8],
        ids: impl RangeBounds<Id>,
    ) -> Result<Option<Id>, Failure> {
        let first = self.pending_range(group, None, ids, false)?.next();
        Ok(first.transpose()?.map(|pending| pending.id))
    }
}
