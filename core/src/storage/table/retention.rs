//! Keeps a replaced or evicted version only while a snapshot needs it.
//!
//! A snapshot needs the versions that it sees and that its engine state lacks. Each such version is
//! listed under the newest snapshot that needs it. When that one ends, the version passes to the
//! next, or is freed. So a version is held once however many read it, and a long reader holds at
//! most what was unflushed when it began.

use std::sync::{Arc, Weak};

use super::{Shard, Table, Version, spread};

/// Keeps the versions of one snapshot in the table.
#[derive(Debug)]
pub(in crate::storage) struct Lease {
    /// The batch whose state is read.
    pub(in crate::storage) sequence: u64,
    /// The engine held at least this batch when the lease began.
    pub(in crate::storage) flushed: u64,
}

/// The leases of one table, and the versions that are retained for them.
#[derive(Default)]
pub(in crate::storage) struct Retention {
    /// Ascending in both numbers.
    holders: Vec<Holder>,
    /// The versions of ended leases, until they are passed on or freed.
    orphans: Vec<Retained>,
    bytes: usize,
    /// See [`Self::end_newest`].
    has_newest_ended: bool,
    /// The shard that the eviction clock visits next.
    pub(super) next_shard: usize,
}

struct Holder {
    lease: Weak<Lease>,
    sequence: u64,
    flushed: u64,
    retained: Vec<Retained>,
}

/// Names a version in [`Shard::retained`].
#[derive(Clone, Copy)]
struct Retained {
    hash: u32,
    address: usize,
    sequence: u64,
    until: u64,
}

impl Retention {
    /// Begins the newest lease. Neither number may be below an earlier lease's, and the caller holds
    /// it until it begins the next.
    pub(in crate::storage) fn lease(&mut self, sequence: u64, flushed: u64) -> Arc<Lease> {
        let lease = Arc::new(Lease { sequence, flushed });
        self.has_newest_ended = false;
        self.holders.push(Holder {
            lease: Arc::downgrade(&lease),
            sequence,
            flushed,
            retained: Vec::new(),
        });
        lease
    }

    /// Retains nothing more for the newest lease. Nobody may read with it again, and the next must
    /// begin.
    pub(in crate::storage) fn end_newest(&mut self) {
        self.has_newest_ended = true;
    }

    /// The memory of the retained versions.
    pub(in crate::storage) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The batch after the newest lease.
    pub(super) fn next_sequence(&self) -> u64 {
        self.holders.last().map_or(0, |newest| newest.sequence + 1)
    }

    /// Retains a version that has just left `shard`, if a lease needs it.
    pub(super) fn offer(&mut self, table: &Table, shard: &mut Shard, version: Version) {
        let retained = Retained {
            hash: version.hash(),
            address: version.address(),
            sequence: version.sequence(),
            until: self.next_sequence(),
        };
        if version.is_written() && self.assign(retained) {
            self.bytes += version.memory();
            table.resizing(&mut shard.retained, |all| {
                let item = (version, retained.until);
                all.insert_unique(spread(retained.hash), item, |(old, _)| spread(old.hash()));
            });
        }
    }

    /// Whether [`Self::offer`] would retain a version.
    pub(super) fn needs(&self, version: &Version) -> bool {
        let holder = || self.holder_for(version.sequence(), self.next_sequence());
        version.is_written() && holder().is_some()
    }

    /// The newest lease that needs a version which was current in the batches `sequence..until`.
    fn holder_for(&self, sequence: u64, until: u64) -> Option<usize> {
        let holders = &self.holders[..self.holders.len() - usize::from(self.has_newest_ended)];
        let end =
            holders.partition_point(|holder| holder.flushed < sequence && holder.sequence < until);
        end.checked_sub(1)
            .filter(|newest| holders[*newest].sequence >= sequence)
    }

    /// Lists a version under that lease, and returns whether there is one.
    fn assign(&mut self, version: Retained) -> bool {
        let holder = self.holder_for(version.sequence, version.until);
        holder
            .map(|at| self.holders[at].retained.push(version))
            .is_some()
    }

    /// Passes on or frees up to `count` versions of ended leases. Returns whether more are left.
    pub(in crate::storage) fn release(&mut self, table: &Table, count: usize) -> bool {
        self.holders.retain_mut(|holder| {
            let lives = holder.lease.strong_count() > 0;
            if !lives {
                self.orphans.append(&mut holder.retained);
            }
            lives
        });
        for _ in 0..count {
            let Some(version) = self.orphans.pop() else {
                break;
            };
            if self.assign(version) {
                continue;
            }
            let mut shard = table.shard(version.hash);
            let is_it = |(old, _): &(Version, u64)| old.address() == version.address;
            let entry = shard.retained.find_entry(spread(version.hash), is_it);
            let (old, _) = entry.ok().expect("a listed version is retained").remove().0;
            table.shrink(&mut shard.retained, |(old, _)| old.hash());
            self.bytes -= old.memory();
        }
        if self.orphans.is_empty() {
            self.orphans.shrink_to(count);
        }
        !self.orphans.is_empty()
    }
}
