//! Evicts clean versions by the clock algorithm.

use std::sync::atomic::Ordering::Relaxed;

use super::{Retention, SHARDS, Table, Version};
use crate::lock::Locked as _;

/// The hand takes this many neighbouring buckets, then jumps. Emptying a table from one end would
/// crowd the other, and lengthen its probes.
const STRETCH: usize = 16;

/// Odd, so that the jumps reach every stretch of a table.
const JUMP: usize = 0x9e37_79b1;

/// A trim frees this share of the cache beyond its excess, as room for the next misses.
const HEADROOM_PART: usize = 256;
const HEADROOM_MAX: usize = 256 << 10;

impl Table {
    pub(in crate::storage) fn limit_pinned(&self, bytes_max: usize) {
        self.pinned_bytes_max.store(bytes_max, Relaxed);
    }

    pub(in crate::storage) fn needs_trim(&self) -> bool {
        self.clean_bytes() >= self.clean_bytes_max.load(Relaxed)
    }

    /// Limits the clean versions to `bytes_max`, and visits about `buckets` at most to get there.
    /// Returns whether an excess is left.
    pub(in crate::storage) fn trim(
        &self,
        retention: &mut Retention,
        bytes_max: usize,
        buckets: usize,
    ) -> bool {
        self.clean_bytes_max.store(bytes_max, Relaxed);
        let headroom = (bytes_max / HEADROOM_PART).min(HEADROOM_MAX);
        let is_full = self.clean_bytes() + 2 * headroom >= bytes_max;
        self.is_full.store(is_full, Relaxed);
        if self.clean_bytes() < bytes_max {
            return false;
        }
        for _ in 0..buckets.div_ceil(STRETCH) {
            if self.clean_bytes() <= bytes_max - headroom {
                break;
            }
            self.advance_hand(retention);
        }
        self.clean_bytes() > bytes_max + self.pinned_bytes.load(Relaxed)
    }

    fn advance_hand(&self, retention: &mut Retention) {
        retention.next_shard = (retention.next_shard + 1) % SHARDS;
        let shard = &self.shards[retention.next_shard];
        let shard = &mut *shard.locked();
        shard.hand = shard.hand.wrapping_add(JUMP * STRETCH);
        let first = shard.hand % shard.newest.num_buckets();
        let mut freed = 0;
        for bucket in first..first + STRETCH {
            let Ok(mut entry) = shard.newest.get_bucket_entry(bucket) else {
                continue;
            };
            if entry.get().is_evictable() && !entry.get_mut().take_used() {
                let old = entry.remove().0;
                freed += old.memory() as isize;
                retention.offer(self, shard, old);
            }
        }
        self.add_clean(-freed);
        self.shrink(&mut shard.newest, Version::hash);
    }
}
