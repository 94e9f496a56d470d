//! Replicated time on the leader: polls the voters' clocks, and proposes ticks for expiry.

pub(super) mod leader;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::keyspace::{Failure, View};
use kvd_core::level::RESET_TIME_LEVEL;
use kvd_core::resp::Reply;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::leader::{Correction, LeaderTime, Majority, TOLERANCE_MS};
use super::core::{Core, Leadership};
use super::peer::greeting::Answer;
use crate::env::Watched as _;
use crate::raft::NodeId;
use crate::raft::apply::batch::META_RESET_TIME;
use crate::raft::apply::state_machine::Progress;
use crate::raft::entry::GroupBuilder;
use crate::{env, outcome};

/// The pause between ticks while expiry has a backlog; each tick does a bounded part of it.
const BACKLOG_TICK_INTERVAL: Duration = Duration::from_millis(1);

/// How often the leader checks whether a key has expired.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// An idle leader still ticks this often: a restarted member takes the time from the last entry.
const IDLE_TICK_INTERVAL: Duration = Duration::from_secs(60);

/// How often the leader polls the voters' clocks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A step or a remaining gap of more milliseconds is logged. A restart after an idle minute is less.
const LOGGED_GAP_MS: u64 = 120_000;

/// A time so close to the wall clock differs only by rounding, which clients should not see.
const ROUNDING_MS: u64 = 2;

/// A reset is refused unless a majority of the clocks fix the time within this many milliseconds.
const RESET_SKEW_MS_MAX: u64 = 5000;

/// The leader's clock.
pub(super) struct Timekeeper {
    clock: Mutex<Option<TermClock>>,
    /// Held during a poll, so that callers share it.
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
    pub(super) fn new(last_index_at_start: u64) -> Self {
        Timekeeper {
            clock: Mutex::default(),
            polling: tokio::sync::Mutex::default(),
            last_index_at_start,
        }
    }

    fn clock(&self) -> MutexGuard<'_, Option<TermClock>> {
        self.clock.lock().expect("no panic while held")
    }

    /// Makes the clock start again from the applied state.
    pub(super) fn forget(&self) {
        *self.clock() = None;
    }
}

impl Timekeeper {
    /// The leader's time in `term`. At the start of a term and after a jump of the wall clock this
    /// polls the voters first, and is `None` unless a majority answers.
    pub(super) async fn leader_time(&self, core: &Core, term: u64) -> Option<u64> {
        if let Some(ms) = self.running_time(core, term) {
            return Some(ms);
        }
        let polled = async {
            let _one = self.polling.lock().await;
            match self.running_time(core, term) {
                Some(ms) => Some(ms),
                None => self.correct_time(core, term, false).await,
            }
        };
        // Boxed, to keep the futures of reads and writes small.
        Box::pin(timeout(2 * core.peer_timeout(), polled))
            .await
            .ok()?
    }

    /// Sets the leader's time to the voters' clocks, for the entry that resets replicated time.
    pub(super) async fn restart_time(&self, core: &Core, term: u64) -> Option<u64> {
        let _one = self.polling.lock().await;
        self.correct_time(core, term, true).await
    }

    fn running_time(&self, core: &Core, term: u64) -> Option<u64> {
        let clock = self.clock();
        let time = &clock.as_ref().filter(|clock| clock.term == term)?.time;
        let (now, wall_ms) = (Instant::now(), core.env.clock.wall_ms());
        let ms = (!time.wall_jumped(now, wall_ms)).then(|| time.now(now))?;
        Some(if ms.abs_diff(wall_ms) <= ROUNDING_MS {
            wall_ms
        } else {
            ms
        })
    }

    async fn correct_time(&self, core: &Core, term: u64, reset: bool) -> Option<u64> {
        // The time continues from the last entry of the earlier terms, which may have reset it.
        let mut progress = core.machine.progress();
        let caught_up = async {
            let applied = progress.wait_for(|progress| progress.term >= term);
            Some(*timeout(core.peer_timeout(), applied).await.ok()?.ok()?)
        };
        let (last, poll) = tokio::join!(caught_up, core.poll_clocks());
        let last = last.filter(|last| last.term == term)?;
        let mut slot = self.clock();
        let now = Instant::now();
        let (wall_ms, majority) = (poll.clock_of(core.id, now)?, poll.majority(now)?);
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
        let step_max = core
            .tuning
            .clock_step_max
            .filter(|_| poll.clocks.len() == 1);
        let correction = clock.time.correct(now, wall_ms, majority, step_max);
        clock.warned = log_correction(correction, clock.warned);
        Some(clock.time.now(now))
    }

    /// Keeps the leader's time in line with the voters' clocks.
    pub(super) async fn run(core: Arc<Core>) {
        let time = &core.time;
        loop {
            sleep(POLL_INTERVAL).await;
            if let Leadership::Mine { term } = core.leadership() {
                let _one = time.polling.lock().await;
                time.correct_time(&core, term, false).await;
            }
        }
    }

    /// Proposes a tick whenever expiry needs the time and no write has carried it.
    pub(super) async fn run_ticks(core: Arc<Core>) {
        let time = &core.time;
        loop {
            let backlog = time.tick_if_needed(&core).await && core.has_expiry_backlog().await;
            sleep(if backlog {
                BACKLOG_TICK_INTERVAL
            } else {
                TICK_INTERVAL
            })
            .await;
        }
    }

    /// Returns whether a tick was applied. A refused one is proposed again in the next round.
    pub(super) async fn tick_if_needed(&self, core: &Arc<Core>) -> bool {
        let log = |reply: &Reply| tracing::debug!(?reply, "tick refused");
        self.needs_tick(core).await && core.tick().await.inspect_err(log).is_ok()
    }

    async fn needs_tick(&self, core: &Arc<Core>) -> bool {
        let Leadership::Mine { term } = core.leadership() else {
            return false;
        };
        let Some(now) = self.leader_time(core, term).await else {
            return false;
        };
        let progress = core.machine.progress().current();
        let idle = progress.at.elapsed();
        // Local reads compute TTLs from the last entry's time, so they need to hear of a step.
        let stepped = now > progress.time_ms + (idle + POLL_INTERVAL).as_millis() as u64;
        if progress.due_left || idle >= IDLE_TICK_INTERVAL {
            return true;
        }
        // The first stamped entry since startup has removed the keys that expired earlier.
        let from_ms = match progress.stamped {
            0 => 0,
            _ => progress.time_ms,
        };
        let next = core.read_expiry_time(&progress, move |view| {
            let times = [view.next_row_ms(from_ms)?, view.next_visit_ms()?];
            Ok(times.into_iter().flatten().min())
        });
        next.await.is_some_and(|at| stepped || at <= now)
    }
}

impl Core {
    /// `RAFT.RESETTIME`, on any node.
    pub(super) async fn reset_time(&self) -> Result<(), Reply> {
        self.require_level("raft.resettime", RESET_TIME_LEVEL)?;
        let majority = self.poll_clocks().await.majority(Instant::now());
        let majority = majority.ok_or_else(outcome::cluster_down)?;
        if majority.latest - majority.earliest > RESET_SKEW_MS_MAX {
            return Err(Reply::error(
                "ERR the clocks of the reachable voters disagree; correct them first",
            ));
        }
        let mut reset = GroupBuilder::internal();
        reset.command(&[META_RESET_TIME]);
        self.proposer.propose(self, reset.finish()).await?;
        tracing::warn!("replicated time was reset to the wall clock");
        Ok(())
    }

    /// Reads the voters' clocks until a majority agrees, or no more answers come.
    async fn poll_clocks(&self) -> Poll {
        let stored = self.raft_state.borrow_watched().membership_config.clone();
        let membership = stored.membership();
        let mut poll = Poll {
            configs: membership.get_joint_config().clone(),
            clocks: BTreeMap::from([(self.id, (self.env.clock.wall_ms(), Instant::now()))]),
        };
        let ask = |id| async move {
            let Answer::Greeting { wall_ms, .. } =
                self.greet(id, membership.get_node(&id)?, false).await
            else {
                return None;
            };
            Some((id, (wall_ms, Instant::now())))
        };
        let others = membership.voter_ids().filter(|id| *id != self.id);
        let mut answers: FuturesUnordered<_> = others.map(ask).collect();
        let mut deadline = Instant::now() + self.peer_timeout();
        while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
            poll.clocks.extend(answer);
            match poll.majority(Instant::now()) {
                Some(majority) if majority.spread <= TOLERANCE_MS => break,
                // Another voter may settle it, but it may also be down.
                Some(_) => deadline = deadline.min(Instant::now() + self.tuning.election_timeout),
                None => {}
            }
        }
        poll
    }

    /// Whether the last entry has left expired keys, or rows of the index that it should have visited.
    async fn has_expiry_backlog(self: &Arc<Self>) -> bool {
        let progress = self.machine.progress().current();
        if progress.due_left {
            return true;
        }
        let next = self.read_expiry_time(&progress, |view| view.next_visit_ms());
        next.await.is_some_and(|at| at <= progress.time_ms)
    }

    /// Reads a time from the expiry index, on a worker. `None` if the index is empty.
    async fn read_expiry_time(
        self: &Arc<Self>,
        progress: &Progress,
        read: impl FnOnce(&View<'_>) -> Result<Option<u64>, Failure> + Send + 'static,
    ) -> Option<u64> {
        if !progress.expiring {
            return None;
        }
        let core = self.clone();
        let look = env::blocking(&*self.env.workers, move || {
            let state = core.machine.store().read().ok()?;
            read(&View::new(&state, 0, 0).ok()?).ok()?
        });
        look.await.flatten()
    }
}

/// Readings of the voters' wall clocks.
struct Poll {
    /// The voters; two sets during a membership change.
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
