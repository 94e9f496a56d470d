//! A flush in the middle of a move removes the keys of its shard's slots for good, and no others.

use std::collections::BTreeSet;
use std::time::Duration;

use kvd::keyspace::slot;
use kvd::outcome::Fate;
use kvd_tests::history::fate;
use kvd_tests::sharded::{FLUSHED_DATABASE, Network as _};
use tokio::time::{sleep, timeout};

use super::states::Sides;
use super::{HEAL_TIME, Run, SHARD_SIZE};
use crate::world::{client_addr, say};

/// How long the move is kept at its step, if the flush waits for it.
const STALL_TIME: Duration = Duration::from_millis(200);

/// By then a command with an unknown outcome can no longer take effect.
const DOUBT_TIME: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Flushes {
    count: usize,
    /// The keys that were set for the next flush.
    marks: Vec<String>,
    /// The keys that were seen to be gone.
    removed: Vec<String>,
    /// The number of keys that had to survive.
    spared: usize,
}

impl Run {
    /// Sets the keys, which a move at most steps would not allow.
    pub(super) async fn prepare_flush(&self) -> Result<(), String> {
        let mut flushes = self.flushes.lock().await;
        flushes.count += 1;
        let name = format!("flush:{}", flushes.count);
        flushes.marks = self.load.set_marks(&self.operator, &name).await?;
        Ok(())
    }

    /// Flushes the shard of `leader`, which is one of these sides.
    pub(super) async fn flush(&self, leader: usize, sides: Sides) -> Result<(), String> {
        let (shard, mut flushes) = (leader / SHARD_SIZE, self.flushes.lock().await);
        let marks = std::mem::take(&mut flushes.marks);
        self.cut(sides.source, sides.target);
        self.cut(sides.target, sides.source);
        let flushing = async {
            let mut client = self.operator.connect(&client_addr(leader)).await?;
            client.call(&["SELECT", FLUSHED_DATABASE]).await?;
            client.call(&["FLUSHDB"]).await
        };
        let slots = marks.iter().map(|key| slot(key.as_bytes()));
        let ((reply, holders), ()) = tokio::join!(
            biased;
            self.states.holders_during(slots, flushing),
            async {
                sleep(STALL_TIME).await;
                self.wires.heal();
            }
        );
        say!("FLUSHDB: {reply:?}");
        let fate = fate(reply.as_ref());
        if fate == Some(Fate::Unknown) {
            sleep(DOUBT_TIME).await;
            return Ok(());
        }
        // A copy from before the flush would show only after the handover.
        let ended = timeout(HEAL_TIME, self.states.end_of_move(sides.source)).await;
        ended.map_err(|_| format!("a flush stops a move: {}", self.states.describe()))?;
        for key in marks {
            let holders = &holders[&slot(key.as_bytes())];
            let must_stay = fate.is_some() || !holders.contains(&shard);
            let must_go = fate.is_none() && *holders == BTreeSet::from([shard]);
            match self.load.has_mark(&self.operator, &key).await? {
                true if must_go => return Err(format!("{key} survives the flush of its shard")),
                false if must_stay => {
                    return Err(format!("{key} is lost in another shard's flush"));
                }
                true => flushes.spared += usize::from(must_stay),
                false => flushes.removed.push(key),
            }
        }
        Ok(())
    }

    /// Checks that no later move or replacement has brought a key back. Returns the counts of keys.
    pub(super) async fn check_flushes(&self) -> Result<[(String, usize); 2], String> {
        let flushes = self.flushes.lock().await;
        for key in &flushes.removed {
            if self.load.has_mark(&self.operator, key).await? {
                return Err(format!("{key} has come back after a flush"));
            }
        }
        Ok([
            ("flushed-keys".to_owned(), flushes.removed.len()),
            ("spared-keys".to_owned(), flushes.spared),
        ])
    }
}
