//! Checks that another shard can take slots. Its steps check again; this refuses before any change.

use kvd_core::command::session::shard::MoveRequest;
use kvd_core::resp::{Reply, refusal};
use kvd_core::shards::Shard;
use tokio::time::Instant;

use super::Mover;
use crate::node::shards::Outcome;
use crate::node::shards::link::{Capacity, Depth};

/// A move would shorten TTLs by the distance between the shards' times.
const CLOCK_DISTANCE_MS_MAX: u64 = 1000;

impl Mover {
    pub(super) async fn target_of(&self, request: &MoveRequest) -> Outcome<Shard> {
        let mut table = self.shard.serving_table().await?;
        if table.state.map.named(&request.to).is_none() {
            self.shard.sync().await?;
            table = self.shard.serving_table().await?;
        }
        let (state, to) = (&table.state, &request.to);
        let is_foreign = |slot: &u16| !state.ownership.owned.contains(*slot);
        match (state.map.named(to), request.range.slots().find(is_foreign)) {
            (None, _) => refusal(format!("ERR there is no shard named {to}")),
            (_, Some(slot)) => {
                refusal(format!("ERR {} does not own slot {slot}", state.own().name))
            }
            (Some(shard), _) if shard == state.own() => {
                refusal(format!("ERR {to} has these slots already"))
            }
            (Some(shard), None) => {
                Box::pin(self.shard.check_history(request.range)).await?;
                Ok(shard.clone())
            }
        }
    }

    /// Checks that the target is up and can hold this shard's keys.
    pub(super) async fn probe(&self, target: &Shard, request: &MoveRequest) -> Outcome<Capacity> {
        // Before the time is read, or a stall of this node would count as a distance between clocks.
        let began = Instant::now();
        let (name, earliest_ms) = (&target.name, self.shard.catch_up().await?);
        let is_down = |cause: String| Reply::error(format!("TRYAGAIN {name} is down: {cause}"));
        let answer = self.shard.exchange(target, Depth::Current).await;
        let answer = answer.map_err(is_down)?;
        let capacity = (answer.capacity).ok_or_else(|| is_down("it has no quorum".to_owned()))?;
        let latest_ms = earliest_ms + began.elapsed().as_millis() as u64;
        let distance_ms = capacity
            .time_ms
            .abs_diff(capacity.time_ms.clamp(earliest_ms, latest_ms));
        if distance_ms > CLOCK_DISTANCE_MS_MAX {
            let table = self.shard.serving_table().await?;
            let ahead = match capacity.time_ms > latest_ms {
                true => name,
                false => &table.state.own().name,
            };
            return refusal(format!(
                "ERR the time of {name} differs from this shard's by {distance_ms} ms; correct any wrong \
                 clock, then run RAFT.RESETTIME on {ahead}, whose time is ahead and does not go back by itself"
            ));
        }
        self.shard
            .check_capacity(&capacity)
            .map_err(|cause| Reply::error(format!("ERR cannot move slots to {name}: {cause}")))?;
        let own = self.shard.capacity(earliest_ms).await?;
        if capacity.is_importing {
            return refusal(format!("ERR an import is in progress on {name}"));
        }
        if own.is_importing {
            return refusal("ERR an import is in progress on this shard");
        }
        if own.libraries != capacity.libraries {
            return refusal(format!(
                "ERR {name} has other function libraries than the source; load the same on every shard"
            ));
        }
        if !request.may_drop_login
            && self.shard.digests().needs_login
            && !(self.shard.needs_login(target, &answer).await).map_err(is_down)?
        {
            return refusal(format!(
                "ERR {name} needs no login, unlike the source, so anyone could use the moved keys"
            ));
        }
        Ok(capacity)
    }
}

pub(super) fn check_room(target: &Shard, capacity: &Capacity, bytes: u64) -> Outcome {
    match capacity.spare_bytes >= bytes.max(1) {
        true => Ok(()),
        false => refusal(format!(
            "MISCONF {} has too little disk space (min-free-bytes)",
            target.name
        )),
    }
}
