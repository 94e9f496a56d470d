//! The one kind of queue. It decides which waiter is next and which are refused, and never waits itself.
//!
//! Waiters are served by their arrival. A long delay alone refuses nothing, since clients may be patient.
//! The queue reacts to the clients that give up:
//!
//! | state | reaction |
//! | --- | --- |
//! | the delay is high, and a client has just given up | those that can still be served in time go first |
//! | the delay stays high, and seconds of work are queued: *overload* | the work of closed connections is refused |
//! | it is very high, and most clients give up | new work is refused |
//!
//! A stall causes none of these. The queue counts only the time in which it serves, and estimates the
//! queued work from the time that a turn has taken.

use std::collections::VecDeque;
use std::time::Duration;

use kvd_core::planted;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::limits::{
    BURST_TIME, CALM_TIME, CROWD_FACTOR, DOOR_DELAY, HIGH_DELAY, OVERLOAD_AFTER,
    OVERLOAD_WAITERS_MIN, PATIENCE_MIN, REORDER_AFTER, REPORT_AFTER, TURN_TIME_MAX,
    TURNS_PER_ROUND, WATCH_AFTER,
};
use super::ticket::Ticket;

/// Waiters of one class, oldest first.
pub(crate) struct WaitQueue<T> {
    waiters: VecDeque<T>,
    calm_time: Duration,
    congestion: Option<Congestion>,
    /// The waiters that have been served.
    turns: u64,
    refused: u64,
}

/// A time of high delay.
struct Congestion {
    began: Instant,
    last_seen: Instant,
    /// It ends then, unless the delay is high again.
    ends_at: Instant,
    last_turn_at: Instant,
    /// The time that its turns have taken, without stalls.
    work_time: Duration,
    /// How long the leader has delayed writes meanwhile.
    stall_time: Duration,
    /// The queue's turns before it began.
    earlier_turns: u64,
    is_overload: bool,
    /// How long the last client waited before it gave up, and the turn until which that counts.
    patience: Option<(Duration, u64)>,
    given_up_at: Option<Instant>,
    /// By how many the recent clients that gave up outnumber those that were served.
    excess_given_up: usize,
    /// Turns that went to closed connections, which were refused afterwards.
    unused_turns: u64,
}

/// The state of the queues for one resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueStatus {
    /// The batches that wait now.
    pub waiting: u64,
    /// How long the oldest of them has waited.
    pub delay_ms: u64,
    /// The batches that were refused since the start.
    pub refused: u64,
    /// The delay has been high for some seconds.
    pub congested: bool,
}

impl QueueStatus {
    pub(crate) fn merge(self, other: QueueStatus) -> QueueStatus {
        QueueStatus {
            waiting: self.waiting + other.waiting,
            delay_ms: self.delay_ms.max(other.delay_ms),
            refused: self.refused + other.refused,
            congested: self.congested || other.congested,
        }
    }
}

impl<T: AsRef<Ticket>> Default for WaitQueue<T> {
    fn default() -> Self {
        WaitQueue::calm_after(CALM_TIME)
    }
}

impl<T: AsRef<Ticket>> WaitQueue<T> {
    /// A queue that forgets a high delay after `calm_time` without one.
    pub(crate) fn calm_after(calm_time: Duration) -> Self {
        WaitQueue {
            waiters: VecDeque::new(),
            calm_time,
            congestion: None,
            turns: 0,
            refused: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> + Clone {
        self.waiters.iter()
    }

    /// The caller must not change a ticket's arrival.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.waiters.iter_mut()
    }

    /// How long the oldest waiter has waited.
    pub(crate) fn delay(&self) -> Duration {
        self.waiters
            .front()
            .map_or(Duration::ZERO, |oldest| oldest.as_ref().arrived.elapsed())
    }

    /// Adds new work, or returns it as refused.
    pub(crate) fn push(&mut self, waiter: T) -> Option<T> {
        let ticket = waiter.as_ref();
        self.measure_at_arrival();
        if ticket.is_cancelled() || ticket.cancellation.is_some() && self.is_door_closed() {
            self.refused += 1;
            return Some(waiter);
        }
        let older = self
            .waiters
            .iter()
            .rposition(|other| other.as_ref().arrived <= ticket.arrived);
        self.waiters
            .insert(older.map_or(0, |place| place + 1), waiter);
        None
    }

    /// Adds new work that another queue has admitted.
    pub(crate) fn adopt(&mut self, waiter: T) {
        self.measure_at_arrival();
        self.insert_before_younger(waiter);
    }

    fn insert_before_younger(&mut self, waiter: T) {
        let arrived = waiter.as_ref().arrived;
        let place = self
            .waiters
            .partition_point(|other| other.as_ref().arrived < arrived);
        self.waiters.insert(place, waiter);
    }

    /// Returns a waiter whose turn came to nothing to its place.
    pub(crate) fn put_back(&mut self, waiter: T) {
        self.insert_before_younger(waiter);
        self.turns = self.turns.saturating_sub(1);
        if let Some(congestion) = &mut self.congestion
            && congestion.excess_given_up > 0
        {
            congestion.excess_given_up += 1;
        }
    }

    /// The waiter whose turn it is.
    pub(crate) fn peek(&self) -> Option<&T> {
        self.waiters.get(self.next_place())
    }

    /// Takes the waiter whose turn it is, if it `fits`.
    pub(crate) fn pop_if(&mut self, fits: impl FnOnce(&T) -> bool) -> Option<T> {
        let place = self.next_place();
        if !fits(self.waiters.get(place)?) {
            return None;
        }
        self.serve_at(place)
    }

    /// Removes a waiter that has been served elsewhere, and counts that as a turn.
    pub(crate) fn remove_served(&mut self, is_served: impl FnMut(&T) -> bool) {
        if let Some(place) = self.waiters.iter().position(is_served) {
            self.serve_at(place);
        }
    }

    fn serve_at(&mut self, place: usize) -> Option<T> {
        self.turns += 1;
        if let Some(congestion) = &mut self.congestion {
            let now = Instant::now();
            congestion.work_time += (now - congestion.last_turn_at).min(TURN_TIME_MAX);
            congestion.last_turn_at = now;
            congestion.excess_given_up = congestion.excess_given_up.saturating_sub(1);
            congestion.unused_turns = congestion.unused_turns.saturating_sub(1);
        }
        self.waiters.remove(place)
    }

    /// Removes the waiters for which `leaves` holds.
    pub(crate) fn extract(&mut self, mut leaves: impl FnMut(&mut T) -> bool) -> Vec<T> {
        let mut waiters = Vec::from(std::mem::take(&mut self.waiters));
        let left = waiters.extract_if(.., |waiter| leaves(waiter)).collect();
        self.waiters = waiters.into();
        left
    }

    /// Measures the delay, and removes the waiters that are refused. It must be called regularly.
    pub(crate) fn review(&mut self) -> Vec<T> {
        self.measure_without_arrival();
        let now = Instant::now();
        let turns = self.turns;
        let mut congestion = self.congestion.take();
        let refused = self.extract(|waiter| {
            let ticket = waiter.as_ref();
            if now >= ticket.arrived + WATCH_AFTER {
                ticket.watch_client();
            }
            if let Some(congestion) = &mut congestion {
                congestion.check_client(ticket, turns);
            }
            ticket.is_cancelled() || ticket.deadline <= now
        });
        self.congestion = congestion;
        self.refused += refused.len() as u64;
        refused
    }

    /// Applies the rules for a closed connection to work that has had its turn.
    pub(super) fn review_served(&mut self, ticket: &Ticket) {
        self.measure_without_arrival();
        if let Some(congestion) = &mut self.congestion
            && !ticket.is_cancelled()
        {
            congestion.check_client(ticket, self.turns);
            if ticket.is_cancelled() {
                congestion.unused_turns += 1;
                self.refused += 1;
            }
        }
    }

    pub(super) fn has_impatient_clients(&self) -> bool {
        let given_up_at = self
            .congestion
            .as_ref()
            .and_then(|congestion| congestion.given_up_at);
        given_up_at.is_some_and(|at| at.elapsed() < CALM_TIME)
    }

    /// Forgets the delay so far, because its cause is not the load.
    pub(crate) fn excuse_delay(&mut self) {
        self.congestion = None;
    }

    /// Takes `time` off the work of the turns so far, because they have only waited for that long.
    pub(crate) fn excuse_wait(&mut self, time: Duration) {
        if let Some(congestion) = &mut self.congestion {
            congestion.work_time = congestion.work_time.saturating_sub(time);
        }
    }

    /// Records that the leader has delayed writes for `time`, which is no reason for an overload.
    pub(crate) fn note_stall(&mut self, time: Duration) {
        if let Some(congestion) = &mut self.congestion {
            congestion.stall_time += time;
        }
    }

    pub(crate) fn status(&self) -> QueueStatus {
        let has_lasted = |congestion: &Congestion| {
            congestion.last_seen >= congestion.began + REPORT_AFTER && !congestion.has_ended()
        };
        QueueStatus {
            waiting: self.len() as u64,
            delay_ms: self.delay().as_millis() as u64,
            refused: self.refused,
            congested: self.congestion.as_ref().is_some_and(has_lasted),
        }
    }

    fn measure_at_arrival(&mut self) {
        if self.congestion.is_some() {
            let is_crowded = self.len() >= CROWD_FACTOR * OVERLOAD_WAITERS_MIN;
            self.measure(if is_crowded {
                REPORT_AFTER
            } else {
                OVERLOAD_AFTER
            });
        }
    }

    /// A single burst from clients that write and close is served, however long it takes.
    fn measure_without_arrival(&mut self) {
        let patience = self
            .congestion
            .as_ref()
            .and_then(|congestion| congestion.patience);
        let have_timed_out = patience.is_some_and(|(time, _)| time >= HIGH_DELAY / 2);
        self.measure(if have_timed_out {
            BURST_TIME
        } else {
            Duration::MAX
        });
    }

    fn measure(&mut self, overload_after: Duration) {
        self.congestion.take_if(|congestion| congestion.has_ended());
        if self.delay() < HIGH_DELAY {
            return;
        }
        let now = Instant::now();
        let congestion = self.congestion.get_or_insert(Congestion {
            began: now,
            last_seen: now,
            ends_at: now,
            last_turn_at: now,
            work_time: Duration::ZERO,
            stall_time: Duration::ZERO,
            earlier_turns: self.turns,
            is_overload: false,
            patience: None,
            given_up_at: None,
            excess_given_up: 0,
            unused_turns: 0,
        });
        congestion.last_seen = now;
        congestion.ends_at = now + self.calm_time;
        let turns = self.turns.saturating_sub(congestion.earlier_turns).max(1);
        let work_time = congestion.work_time.saturating_sub(congestion.stall_time);
        let queued_work = work_time.mul_f64(self.waiters.len() as f64 / turns as f64);
        congestion.is_overload |= work_time >= overload_after
            && queued_work >= OVERLOAD_AFTER
            && self.waiters.len() >= OVERLOAD_WAITERS_MIN;
    }

    fn is_door_closed(&self) -> bool {
        let is_hopeless = |congestion: &Congestion| {
            congestion.is_overload && congestion.excess_given_up >= OVERLOAD_WAITERS_MIN
        };
        // The median, so that one patient client does not close the door.
        let has_waited = |waiter: &T| waiter.as_ref().arrived.elapsed() >= DOOR_DELAY;
        self.congestion.as_ref().is_some_and(is_hopeless)
            && self.len() >= OVERLOAD_WAITERS_MIN
            && self.waiters.get(self.len() / 2).is_some_and(has_waited)
    }

    /// In arrival order, every client of a long queue would give up just before its reply.
    fn next_place(&self) -> usize {
        let Some(Congestion {
            patience: Some((patience, last_turn)),
            unused_turns: 0,
            work_time,
            ..
        }) = self.congestion
        else {
            return 0;
        };
        if work_time <= REORDER_AFTER
            || self.turns > last_turn
            || self.turns.is_multiple_of(TURNS_PER_ROUND)
        {
            return 0;
        }
        let now = Instant::now();
        // The rest of its patience is for its execution.
        let late = self
            .waiters
            .partition_point(|waiter| waiter.as_ref().arrived + patience / 4 < now);
        let mut places = (late..self.len()).chain((0..late).rev());
        places
            .find(|place| !self.waiters[*place].as_ref().is_closed())
            .unwrap_or(0)
    }
}

impl Congestion {
    fn has_ended(&self) -> bool {
        self.ends_at <= Instant::now()
    }

    /// Learns from a client that has closed, and cancels its work under overload.
    fn check_client(&mut self, ticket: &Ticket, turns: u64) {
        if let Some(patience) = ticket.take_patience()
            && patience >= PATIENCE_MIN
        {
            self.patience = Some((patience, turns + TURNS_PER_ROUND));
            self.given_up_at = Some(Instant::now());
            self.excess_given_up = (self.excess_given_up + 1).min(2 * OVERLOAD_WAITERS_MIN);
        }
        if self.is_overload
            && !planted!("kept_backlog")
            && ticket.is_closed()
            && ticket.arrived.elapsed() >= HIGH_DELAY
            && let Some(client) = &ticket.cancellation
        {
            client.cancel();
        }
    }
}
