//! Decides when the cluster has every write that the source had when the cutover was requested.

use std::time::Duration;

use super::feed::{Feed, Position};
use crate::client::Endpoint;
use crate::env::stopwatch;
use crate::import::Result;
use crate::import::redis::Redis;

/// Where INFO is forbidden, a stream that is silent this long counts as complete.
const SILENCE: Duration = Duration::from_secs(2);

/// The size of the PING that an idle source replicates.
const PING_BYTES: u64 = 14;

pub(super) struct Cutover<'a> {
    source: &'a Endpoint,
    goal: Option<Goal>,
}

enum Goal {
    /// A replication id and offset.
    Offset(String, u64),
    /// Silence after this time.
    Silence(Duration),
}

impl<'a> Cutover<'a> {
    pub(super) fn new(source: &'a Endpoint) -> Self {
        Cutover { source, goal: None }
    }

    /// Never true while the source is unreachable, since its last writes may be missing.
    pub(super) fn is_reached(&mut self, committed: &Position, feed: &Feed) -> bool {
        if feed.state().heard.is_none() {
            return false;
        }
        // After a failover of the source, offsets belong to another history.
        self.goal
            .take_if(|goal| matches!(goal, Goal::Offset(id, _) if *id != committed.id));
        self.goal = self.goal.take().or_else(|| self.ask().ok());
        let state = feed.state();
        match &self.goal {
            Some(Goal::Offset(id, offset)) => *id == committed.id && committed.offset >= *offset,
            Some(Goal::Silence(since)) => {
                state.committed == (state.snapshots, state.received)
                    && state
                        .heard
                        .is_some_and(|heard| stopwatch() >= heard.max(*since) + SILENCE)
            }
            None => false,
        }
    }

    /// How far the source has moved on, unless PINGs explain it.
    pub(super) fn written_after(&self, position: &Position) -> Option<u64> {
        // One every ten seconds, for a verification of an hour.
        const PINGS_MAX: u64 = 360;
        let Ok(Goal::Offset(_, offset)) = self.ask() else {
            return None;
        };
        let bytes = offset.saturating_sub(position.offset);
        (!bytes.is_multiple_of(PING_BYTES) || bytes > PINGS_MAX * PING_BYTES).then_some(bytes)
    }

    fn ask(&self) -> Result<Goal> {
        let fields = Redis::connect(self.source)?
            .info("replication")?
            .unwrap_or_default();
        let field = |wanted| {
            fields
                .iter()
                .find(|(name, _)| name == wanted)
                .map(|(_, value)| value)
        };
        Ok(
            match (
                field("master_replid"),
                field("master_repl_offset").and_then(|offset| offset.parse().ok()),
            ) {
                (Some(id), Some(offset)) => Goal::Offset(id.clone(), offset),
                _ => Goal::Silence(stopwatch()),
            },
        )
    }
}
