//! Measures how long a commit waits for the network, and how long for the disk.
//!
//! The time of a commit cannot show that, because it also grows with the load. So the node times a
//! request that its peers answer without their disk, and takes the shortest of the last few. It
//! measures only while there are writes.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::lock::Locked as _;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::node::core::{Core, Leadership};
use crate::node::messages::Request;

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The first probe may include connecting, so it decides nothing alone.
const SAMPLES_MIN: usize = 2;
const SAMPLES_MAX: usize = 8;

/// A shorter round trip is too close to the resolution of timers to be divided.
const LONG_ROUND_TRIP_MIN: Duration = Duration::from_millis(4);

const SLOW_COMMIT_MIN: Duration = Duration::from_millis(1);

/// On a long link, this many small entries leave in each round trip.
const ENTRIES_PER_ROUND_TRIP: u32 = 6;

/// The distance from a leader to its majority, or from a follower to its leader.
#[derive(new)]
pub(super) struct Distance {
    core: Arc<Core>,
    #[new(default)]
    delays: Mutex<CommitDelays>,
    #[new(default)]
    wanted: Notify,
}

impl Distance {
    /// The last measurement. The call also asks for the next one.
    pub(super) fn delays_for_write(&self) -> CommitDelays {
        self.wanted.notify_one();
        *self.delays.locked()
    }

    /// The least time of a commit.
    pub(super) fn commit_time(&self) -> Duration {
        self.delays.locked().commit_time()
    }

    /// Measures until the node stops.
    pub(super) async fn run(&self) {
        let syncs = &self.core.log.phases().fsync;
        let mut round_trips = VecDeque::new();
        let mut sync_time = Duration::ZERO;
        let mut counted_syncs = 0;
        let mut counted_us = 0;
        loop {
            self.wanted.notified().await;
            while let Some(round_trip) = self.probe().await {
                round_trips.truncate(SAMPLES_MAX - 1);
                round_trips.push_front(round_trip);
                if round_trips.len() >= SAMPLES_MIN {
                    break;
                }
            }
            let new_syncs = syncs.count().saturating_sub(counted_syncs);
            if let Some(mean_us) = syncs.us().saturating_sub(counted_us).checked_div(new_syncs) {
                sync_time = Duration::from_micros(mean_us);
            }
            counted_syncs = syncs.count();
            counted_us = syncs.us();
            let shortest = round_trips
                .iter()
                .min()
                .filter(|_| round_trips.len() >= SAMPLES_MIN);
            *self.delays.locked() = CommitDelays {
                round_trip: shortest.copied().unwrap_or_default(),
                sync_time,
            };
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// `None` without a leader or without enough answers.
    async fn probe(&self) -> Option<Duration> {
        let core = &*self.core;
        let (term, leader, mut peers) = match core.leadership() {
            Leadership::Mine { term } => (term, None, core.voters()),
            Leadership::Other { term, id, .. } => (term, Some(id), BTreeSet::from([id])),
            Leadership::Nobody => return None,
        };
        peers.remove(&core.id);
        if peers.is_empty() {
            return Some(Duration::ZERO);
        }
        let began = Instant::now();
        let ask = |id| async move {
            let member = core.member(id)?;
            let deadline = began + core.peer_timeout();
            core.ask(id, &member, &Request::Stand { term }, deadline)
                .await
                .ok()?;
            Some(id)
        };
        let mut answers: FuturesUnordered<_> = peers.into_iter().map(ask).collect();
        let mut answered = BTreeSet::from([core.id]);
        loop {
            answered.extend(answers.next().await?);
            let is_enough = match leader {
                Some(leader) => answered.contains(&leader),
                None => core.is_majority(|id| answered.contains(&id)),
            };
            if is_enough {
                return Some(began.elapsed());
            }
        }
    }
}

/// What a commit waits for.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct CommitDelays {
    pub(super) round_trip: Duration,
    pub(super) sync_time: Duration,
}

impl CommitDelays {
    fn commit_time(&self) -> Duration {
        self.round_trip + self.sync_time
    }

    /// Whether a commit takes much longer than a client needs to send its next batch.
    pub(super) fn has_slow_commits(&self) -> bool {
        self.commit_time() >= SLOW_COMMIT_MIN
    }

    /// The time between overlapping entries or forwarded requests. `None` unless the link is long.
    /// Entries that come faster than syncs would only wait for the disk.
    pub(super) fn spacing(&self) -> Option<Duration> {
        let is_long = self.round_trip >= LONG_ROUND_TRIP_MIN.max(2 * self.sync_time);
        is_long.then(|| self.sync_time.max(self.round_trip / ENTRIES_PER_ROUND_TRIP))
    }
}
