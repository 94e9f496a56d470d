//! Signals a queue when the passing of time gives it something: a pending entry has become idle.

use std::collections::BTreeMap;
use std::time::Duration;

use kvd_core::command::data::wait_queue::Queue;
use tokio::time::Instant;

use crate::push::AwaitedKeys;

#[derive(Default)]
pub(super) struct Timers(BTreeMap<Queue, Instant>);

impl Timers {
    pub(super) fn set(&mut self, queue: Queue, after: Duration) {
        if let Some(at) = Instant::now().checked_add(after) {
            self.0.insert(queue, at);
        }
    }

    /// The earliest timer, or `latest`.
    pub(super) fn next(&self, latest: Instant) -> Instant {
        self.0.values().copied().fold(latest, Instant::min)
    }

    /// Signals the queues that are due, and forgets those without waiters.
    pub(super) fn fire(&mut self, awaited: &AwaitedKeys) {
        let now = Instant::now();
        self.0.retain(|queue, at| {
            if *at <= now {
                awaited.signal_queues(std::iter::once(queue.clone()), u64::MAX);
            }
            *at > now && awaited.next_in(queue, 0).is_some()
        });
    }
}
