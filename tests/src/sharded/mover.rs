//! The administrator, who moves the slots that the clients use.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvd::keyspace::slot;
use kvd::metrics::shards::{ShardStatus, Slots};
use kvd::resp::Reply;

use super::{Load, Network, Router, ballast, groups, has_error};

/// One move in this many takes the slot that needs several chunks.
const LARGE_EVERY: usize = 25;

/// The most slots that a move asks for on either side of its own.
const MARGINS: [u16; 3] = [0, 100, 4000];

impl Load {
    /// Moves slots until it is stopped, with pauses of up to `pause`.
    pub async fn rebalance(&self, net: &impl Network, pause: Duration) {
        let mut router = self.router(net);
        while !self.stop.load(Relaxed) {
            let groups = groups();
            let group = router.below(groups.len());
            let is_large = self.prefers_large.load(Relaxed) || router.below(LARGE_EVERY) == 0;
            let tag = match is_large {
                true => ballast::LARGE.to_owned(),
                false => self.tag(groups[group]),
            };
            self.move_around(&mut router, slot(tag.as_bytes()), group)
                .await;
            router.pause(pause).await;
        }
    }

    /// Tries to move a slot and some of its neighbours to any other shard.
    async fn move_around(&self, router: &mut Router<'_, impl Network>, slot: u16, group: usize) {
        let set_changes = self.set_changes.load(Relaxed);
        let is_set_steady =
            || set_changes.is_multiple_of(2) && self.set_changes.load(Relaxed) == set_changes;
        router.wander();
        let Ok(status) = router.status().await else {
            return;
        };
        let holding = |shard: &ShardStatus| -> Option<Slots> {
            let mut ranges = shard.slots.iter().copied();
            ranges.find(|[first, last]| (*first..=*last).contains(&slot))
        };
        let (owners, others): (Vec<_>, Vec<_>) =
            status.shards.iter().partition(|it| holding(it).is_some());
        let [source] = owners[..] else {
            return self.unexpected(format!("slot {slot} has not one owner: {status:?}"));
        };
        if others.is_empty() && !is_set_steady() {
            return;
        }
        let [first, last] = holding(source).expect("it owns the slot");
        let margin = MARGINS[router.below(MARGINS.len())];
        let range = [
            first.max(slot.saturating_sub(margin)),
            last.min(slot + margin),
        ];
        let [first, last] = range.map(|slot| slot.to_string());
        let target = &others[router.below(others.len())].name;
        let member = &source.members[router.below(source.members.len())];
        let Some(addr) = &member.client_addr else {
            return;
        };
        router.at.clone_from(addr);

        self.focus.store(group, Relaxed);
        self.moving.fetch_add(1, Relaxed);
        let args = ["SHARD", "MOVE", &first, &last, target, "FORCE"];
        let reply = router.send_here("0", &[&args]).await;
        self.moving.fetch_sub(1, Relaxed);
        self.count("moves", matches!(reply, Some(Reply::Array(_))).into());
        // The map may have been stale.
        if is_set_steady() && !has_error(reply.as_ref(), "does not own") {
            self.fate("SHARD MOVE", reply.as_ref());
        }
        if has_error(reply.as_ref(), "copy differs") {
            self.unexpected(format!("SHARD MOVE was answered {reply:?}"));
        }
    }
}
