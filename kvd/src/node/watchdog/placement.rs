//! Moves leadership away from a slow disk, and from a voter with `replica-priority 0`.
//!
//! Only the leader decides, by comparing itself with the other voters. The successor would never hand
//! back for the same figures, and a moment's difference causes no move.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use crate::node::core::fitness::Fitness;
use crate::node::core::{Core, Leadership};
use crate::node::peer::status::deadline;
use crate::raft::NodeId;
use crate::raft::transport::RequestClient;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A successor must be the better leader in this many polls in a row.
const POLLS_MIN: u32 = 4;

/// A checkpoint of more bytes may slow the log's syncs on any member.
const LARGE_CHECKPOINT_BYTES: usize = 8 << 20;

pub(super) async fn run(core: &Core, peers: &RequestClient) {
    let mut streaks = BTreeMap::<NodeId, u32>::new();
    let mut in_large_checkpoint = false;
    loop {
        let before = core.fitness();
        sleep(POLL_INTERVAL).await;
        let own = core.fitness();
        in_large_checkpoint = core.machine.flusher().is_checkpointing()
            && (in_large_checkpoint
                || core.machine.store().waiting().bytes > LARGE_CHECKPOINT_BYTES);
        let leads = matches!(core.leadership(), Leadership::Mine { .. });
        if !leads || !(own.declines || own.has_long_syncs()) {
            streaks.clear();
            continue;
        }
        if !own.declines && (in_large_checkpoint || core.is_rewriting()) {
            continue;
        }
        let survey = core.survey(peers, deadline(core)).await;
        let better = survey.iter().filter(|(_, other)| {
            let has_caught_up = other.applied.is_none() || other.applied >= before.applied;
            has_caught_up && is_better(other, &own)
        });
        streaks = better
            .map(|(id, _)| (*id, streaks.get(id).unwrap_or(&0) + 1))
            .collect();
        // The best one may have begun its streak later than another.
        let next = core.successor(&survey, |id| streaks.contains_key(&id) && core.is_voter(id));
        let Some(next) = next.filter(|id| streaks[id] >= POLLS_MIN) else {
            continue;
        };
        if own.is_slower_than(&survey[&next]) {
            core.vitals.begin_probation();
            let sync_ms = own.sync_ms;
            tracing::warn!(
                sync_ms,
                "handing leadership over, because this node's disk is slow"
            );
        } else {
            tracing::info!("handing leadership over, because this node's replica-priority is 0");
        }
        if let Err(reason) = core.hand_over(Some(next)).await {
            tracing::warn!(%reason, "leadership transfer failed");
        }
        streaks.clear();
    }
}

fn is_better(other: &Fitness, leader: &Fitness) -> bool {
    let is_preferred =
        leader.declines && !other.declines && !other.is_on_probation && other.keeps_up_with(leader);
    !other.is_impaired && (leader.is_slower_than(other) || is_preferred)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(sync_ms: u64, declines: bool) -> Fitness {
        Fitness {
            sync_ms: Some(sync_ms),
            declines,
            ..Fitness::default()
        }
    }

    #[test]
    fn no_two_voters_are_each_better_than_the_other() {
        let times = [0, 1, 24, 25, 49, 50, 99, 100, 200, 399, 400, 5000];
        let voters = times.map(|ms| [voter(ms, false), voter(ms, true)]).concat();
        for a in &voters {
            for b in &voters {
                assert!(!(is_better(a, b) && is_better(b, a)), "{a:?} {b:?}");
            }
        }
        assert!(is_better(&voter(1, true), &voter(500, false)));
        assert!(is_better(&voter(500, false), &voter(500, true)));
        assert!(!is_better(&voter(1, false), &voter(50, false)));
    }
}
