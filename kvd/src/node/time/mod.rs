//! Replicated time on the leader, from polls of the voters' clocks.

mod leader;
pub(super) mod ticks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::lock::Locked as _;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, timeout, timeout_at};

use self::leader::{Correction, LeaderTime, Majority, TOLERANCE_MS};
use super::core::{Core, Leadership};
use super::peer::greeting::{Answer, greet};
use crate::env::next_poll;
use crate::raft::NodeId;

/// How often the leader polls the voters' clocks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A step or a remaining gap of more milliseconds is logged. A restart after an idle minute is less.
const LOGGED_GAP_MS: u64 = 120_000;

/// A time so close to the wall clock differs only by rounding, which clients should not see.
const ROUNDING_MS: u64 = 2;

/// How often the wall clock is read again for one poll. A clock that never stands still must not hang it.
const REREADS_MAX: usize = 8;

/// The leader's clock.
#[derive(new)]
pub(super) struct Timekeeper {
    core: Arc<Core>,
    #[new(default)]
    clock: Mutex<Option<TermClock>>,
    /// Held during a poll, so that callers share it.
    #[new(default)]
    polling: tokio::sync::Mutex<()>,
    /// The last log index at startup. Entries up to it are replayed, not new.
    last_index_at_start: u64,
}

struct TermClock {
    term: u64,
    time: LeaderTime,
    /// The gap that is being slewed has been logged.
    warned: bool,
}

impl Timekeeper {
    /// Makes the clock start again from the applied state.
    pub(super) fn forget(&self) {
        *self.clock.locked() = None;
    }

    /// The leader's time in `term`. At the start of a term and after a jump of the wall clock this
    /// polls the voters first, and is `None` unless a majority answers.
    pub(super) async fn leader_time(&self, term: u64) -> Option<u64> {
        if let Some(ms) = self.running_time(term) {
            return Some(ms);
        }
        let polled = async {
            let _one = self.polling.lock().await;
            match self.running_time(term) {
                Some(ms) => Some(ms),
                None => self.correct_time(term, false).await,
            }
        };
        // Boxed, to keep the futures of reads and writes small.
        Box::pin(timeout(2 * self.core.peer_timeout(), polled))
            .await
            .ok()?
    }

    /// Sets the leader's time to the voters' clocks, for the entry that resets replicated time.
    pub(super) async fn restart_time(&self, term: u64) -> Option<u64> {
        let _one = self.polling.lock().await;
        self.correct_time(term, true).await
    }

    /// As [`Self::leader_time`], but `None` where that would poll the voters.
    pub(super) fn running_time(&self, term: u64) -> Option<u64> {
        let clock = self.clock.locked();
        let time = &clock.as_ref().filter(|clock| clock.term == term)?.time;
        let (now, wall_ms) = (Instant::now(), self.core.env.clock.wall_ms());
        let ms = (!time.wall_jumped(now, wall_ms)).then(|| time.now(now))?;
        Some(if ms.abs_diff(wall_ms) <= ROUNDING_MS {
            wall_ms
        } else {
            ms
        })
    }

    async fn correct_time(&self, term: u64, reset: bool) -> Option<u64> {
        // The time continues from the last entry of the earlier terms, which may have reset it.
        let mut progress = self.core.machine.progress();
        let caught_up = async {
            let applied = progress.wait_for(|progress| progress.term >= term);
            Some(
                *timeout(self.core.peer_timeout(), applied)
                    .await
                    .ok()?
                    .ok()?,
            )
        };
        let (last, poll) = tokio::join!(caught_up, self.poll_clocks());
        let last = last.filter(|last| last.term == term)?;
        let mut slot = self.clock.locked();
        let now = Instant::now();
        let (wall_ms, majority) = (poll.clock_of(self.core.id, now)?, poll.majority(now)?);
        slot.take_if(|clock| reset || clock.term != term);
        let clock = slot.get_or_insert_with(|| {
            let time = match reset || last.time_ms == 0 {
                true => LeaderTime::new(majority.earliest, now, true),
                false => LeaderTime::new(
                    last.time_ms,
                    last.at,
                    last.stamped > self.last_index_at_start,
                ),
            };
            TermClock {
                term,
                time,
                warned: false,
            }
        });
        let step_max = self
            .core
            .settings
            .max_clock_step
            .filter(|_| poll.clocks.len() == 1);
        let correction = clock.time.correct(now, wall_ms, majority, step_max);
        clock.warned = log_correction(correction, clock.warned);
        Some(clock.time.now(now))
    }

    /// Keeps the leader's time in line with the voters' clocks.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            next_poll(POLL_INTERVAL).await;
            if let Leadership::Mine { term } = self.core.leadership() {
                let _one = self.polling.lock().await;
                self.correct_time(term, false).await;
            }
        }
    }

    /// The bounds that the voters' clocks put on the time now; `None` unless a majority answers.
    async fn majority(&self) -> Option<Majority> {
        self.poll_clocks().await.majority(Instant::now())
    }

    /// Reads the voters' clocks until a majority agrees, or no more answers come.
    async fn poll_clocks(&self) -> Poll {
        let stored = self
            .core
            .raft_state
            .borrow_watched()
            .membership_config
            .clone();
        let membership = stored.membership();
        let own_reading = read_wall_clock(|| self.core.env.clock.wall_ms());
        let mut poll = Poll {
            configs: membership.get_joint_config().clone(),
            clocks: BTreeMap::from([(self.core.id, own_reading)]),
        };
        let ask = |id| async move {
            let Answer::Greeting { wall_ms, .. } =
                greet(&self.core, id, membership.get_node(&id)?, false).await
            else {
                return None;
            };
            Some((id, (wall_ms, Instant::now())))
        };
        let others = membership.voter_ids().filter(|id| *id != self.core.id);
        let mut answers: FuturesUnordered<_> = others.map(ask).collect();
        let mut deadline = Instant::now() + self.core.peer_timeout();
        while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
            poll.clocks.extend(answer);
            match poll.majority(Instant::now()) {
                Some(majority) if majority.spread <= TOLERANCE_MS => break,
                // Another voter may settle it, but it may also be down.
                Some(_) => {
                    deadline = deadline.min(Instant::now() + self.core.settings.election_timeout)
                }
                None => {}
            }
        }
        poll
    }
}

/// Readings of the voters' wall clocks.
struct Poll {
    /// The voters; two sets in a joint configuration.
    configs: Vec<BTreeSet<NodeId>>,
    /// Each reading, and when it was taken.
    clocks: BTreeMap<NodeId, (u64, Instant)>,
}

impl Poll {
    fn clock_of(&self, id: NodeId, now: Instant) -> Option<u64> {
        let (ms, at) = self.clocks.get(&id)?;
        Some(ms.saturating_add(now.duration_since(*at).as_millis() as u64))
    }

    fn majority(&self, now: Instant) -> Option<Majority> {
        let each = self.configs.iter().map(|voters| {
            let clocks = voters.iter().filter_map(|id| self.clock_of(*id, now));
            Majority::of(clocks.collect(), voters.len())
        });
        each.reduce(|one, other| Some(one?.and(other?)))?
    }
}

/// Returns a reading of the wall clock, and when it was taken.
///
/// If the thread lost its CPU between the two, replicated time would follow a clock that is slow by
/// that pause. A second reading shows such a pause.
fn read_wall_clock(mut wall_ms: impl FnMut() -> u64) -> (u64, Instant) {
    let mut reading = (wall_ms(), Instant::now());
    for _ in 0..REREADS_MAX {
        let next_ms = wall_ms();
        if next_ms == reading.0 {
            break;
        }
        reading = (next_ms, Instant::now());
    }
    reading
}

/// Logs a large step, and a large gap unless it was `warned` of. Returns whether such a gap remains.
fn log_correction(correction: Correction, warned: bool) -> bool {
    let (Correction::Stepped(ms) | Correction::Behind(ms) | Correction::Ahead(ms)) = correction;
    if ms <= LOGGED_GAP_MS {
        return false;
    }
    let seconds = ms / 1000;
    match correction {
        Correction::Stepped(_) => {
            tracing::warn!(
                seconds,
                "replicated time stepped forward to the wall clock; if the clock is wrong, correct it \
                 and run RAFT.RESETTIME"
            );
            return false;
        }
        _ if warned => {}
        Correction::Behind(_) => tracing::warn!(
            seconds,
            "replicated time is behind the wall clock, but the step exceeds --max-clock-step or the \
             voters' clocks disagree; if the clock is right, run RAFT.RESETTIME"
        ),
        Correction::Ahead(_) => tracing::warn!(
            seconds,
            "replicated time is ahead of the wall clock; if the clock is right, run RAFT.RESETTIME"
        ),
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reading_that_a_pause_has_outdated_is_taken_again() {
        let mut readings = [100, 115, 130, 130].into_iter();
        let (wall_ms, _) = read_wall_clock(|| readings.next().unwrap());
        assert_eq!(wall_ms, 130);
    }

    #[test]
    fn a_clock_that_differs_at_each_reading_is_still_read() {
        let mut readings = 0..;
        let (wall_ms, _) = read_wall_clock(|| readings.next().unwrap());
        assert_eq!(wall_ms, REREADS_MAX as u64);
    }
}
