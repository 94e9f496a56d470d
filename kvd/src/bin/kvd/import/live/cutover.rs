//! Decides when the cluster has every write that the source had when the cutover was requested.

use std::time::Duration;

use kvd::env::stopwatch;

use super::feed::Feed;
use super::position::Position;
use crate::client::Endpoint;
use crate::import::Result;
use crate::import::redis::{Redis, Upstream, field};

/// Where INFO is forbidden, a stream that is silent this long counts as complete.
const SILENCE: Duration = Duration::from_secs(2);

/// The size of the PING that an idle source replicates.
const PING_BYTES: u64 = 14;

#[derive(Default)]
pub(super) struct Cutover {
    requested: Option<Duration>,
    goal: Option<Goal>,
}

enum Goal {
    /// A replication id and offset.
    Offset(String, u64),
    /// Silence after this time.
    Silence(Duration),
}

/// The progress of a requested cutover.
pub(super) enum Progress {
    CatchingUp,
    /// The source is a replica that has heard nothing from its primary since the request.
    AwaitingPrimary,
    /// The source is a replica without a link to its primary.
    Refused,
    Reached,
}

impl Cutover {
    /// `committed` is `None` until a snapshot is loaded.
    pub(super) fn progress(
        &mut self,
        source: &Endpoint,
        committed: Option<&Position>,
        feed: &Feed,
    ) -> Progress {
        let requested = *self.requested.get_or_insert_with(stopwatch);
        if feed.state().lacks_primary {
            return Progress::Refused;
        }
        // While the source is unreachable, its last writes may be missing.
        let Some(committed) = committed.filter(|_| feed.state().heard.is_some()) else {
            return Progress::CatchingUp;
        };
        // After a failover of the source, offsets belong to another history.
        self.goal
            .take_if(|goal| matches!(goal, Goal::Offset(id, _) if *id != committed.id));
        if self.goal.is_none() {
            let waited = stopwatch() - requested;
            let Ok(mut source) = Redis::connect(source) else {
                return Progress::CatchingUp;
            };
            match source.upstream() {
                Ok(Upstream::Lost) => return Progress::Refused,
                // A link that has broken silently counts as up until `repl-timeout`.
                Ok(Upstream::Primary(Some(age))) if age > waited => {
                    return Progress::AwaitingPrimary;
                }
                Ok(_) => self.goal = ask(&mut source).ok(),
                Err(_) => {}
            }
        }
        match self.is_reached(committed, feed) {
            true => Progress::Reached,
            false => Progress::CatchingUp,
        }
    }

    fn is_reached(&self, committed: &Position, feed: &Feed) -> bool {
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
}

/// How far the source has moved on, unless PINGs explain it.
pub(super) fn written_after(source: &Endpoint, position: &Position) -> Option<u64> {
    // One every ten seconds, for a verification of an hour.
    const PINGS_MAX: u64 = 360;
    let Ok(Goal::Offset(_, offset)) = ask(&mut Redis::connect(source).ok()?) else {
        return None;
    };
    let bytes = offset.saturating_sub(position.offset);
    (!bytes.is_multiple_of(PING_BYTES) || bytes > PINGS_MAX * PING_BYTES).then_some(bytes)
}

fn ask(source: &mut Redis) -> Result<Goal> {
    let fields = source.info("replication")?.unwrap_or_default();
    let offset = field(&fields, "master_repl_offset").and_then(|offset| offset.parse().ok());
    Ok(match (field(&fields, "master_replid"), offset) {
        (Some(id), Some(offset)) => Goal::Offset(id.to_owned(), offset),
        _ => Goal::Silence(stopwatch()),
    })
}
