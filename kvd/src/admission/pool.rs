//! A limited amount of bytes or workers, with its queue. It takes a lock only while something waits.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::limits::{REVIEW_INTERVAL, WAKE_INTERVAL};
use super::queue::{QueueStatus, WaitQueue};
use super::ticket::Ticket;

#[derive(Default)]
pub(crate) struct Pool {
    capacity: AtomicUsize,
    used: AtomicUsize,
    has_waiters: AtomicBool,
    waiting: Mutex<Waiting>,
}

/// An amount of a [`Pool`]. Dropping it gives the amount back.
pub(crate) struct Grant {
    pool: Arc<Pool>,
    amount: usize,
}

/// The ticket is cancelled, its deadline has passed, or its queue takes no new work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Refused;

#[derive(Default)]
struct Waiting {
    queue: WaitQueue<PoolWaiter>,
    reviewed_at: Option<Instant>,
}

struct PoolWaiter {
    ticket: Ticket,
    amount: usize,
    granted: oneshot::Sender<Grant>,
}

impl AsRef<Ticket> for PoolWaiter {
    fn as_ref(&self) -> &Ticket {
        &self.ticket
    }
}

impl Pool {
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Pool {
            capacity: capacity.into(),
            ..Pool::default()
        })
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity.load(SeqCst)
    }

    pub(super) fn set_capacity(self: &Arc<Self>, capacity: usize) {
        self.capacity.store(capacity, SeqCst);
        self.serve_waiters();
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(SeqCst)
    }

    pub(crate) fn room(&self) -> usize {
        self.capacity().saturating_sub(self.used())
    }

    /// Waits for `amount`.
    pub(crate) async fn take(
        self: &Arc<Self>,
        ticket: &Ticket,
        amount: usize,
    ) -> Result<Grant, Refused> {
        match self.try_take(amount) {
            Some(grant) if !ticket.is_cancelled() => Ok(grant),
            _ => Box::pin(self.wait(ticket, amount)).await,
        }
    }

    /// Gives nothing while others wait, so that they cannot starve.
    pub(crate) fn try_take(self: &Arc<Self>, amount: usize) -> Option<Grant> {
        self.try_take_within(amount, self.capacity())
    }

    /// Takes `amount` if the pool then holds at most `limit`, whatever its capacity.
    pub(super) fn try_take_within(self: &Arc<Self>, amount: usize, limit: usize) -> Option<Grant> {
        (!self.has_waiters.load(SeqCst) && self.add_within(amount, limit))
            .then(|| self.grant(amount))
    }

    /// Counts memory that is already in use, even beyond the capacity.
    pub(crate) fn charge(self: &Arc<Self>, amount: usize) -> Grant {
        self.add(amount);
        self.grant(amount)
    }

    /// Charges for an owner that is too small to hold a [`Grant`]. It must call [`Self::release`].
    pub(crate) fn add(&self, amount: usize) {
        self.used.fetch_add(amount, SeqCst);
    }

    pub(crate) fn release(self: &Arc<Self>, amount: usize) {
        self.used.fetch_sub(amount, SeqCst);
        if amount > 0 && self.has_waiters.load(SeqCst) {
            self.serve_waiters();
        }
    }

    /// Reports that a client has closed after its grant. Under overload that cancels its ticket.
    pub(crate) fn report_closed(&self, ticket: &Ticket) {
        self.waiting.locked().queue.review_served(ticket);
    }

    /// Whether a client has just given up on a high delay.
    pub(crate) fn has_impatient_clients(&self) -> bool {
        self.waiting.locked().queue.has_impatient_clients()
    }

    pub(super) fn note_stall(&self, time: Duration) {
        self.waiting.locked().queue.note_stall(time);
    }

    pub(super) fn status(&self) -> QueueStatus {
        let queue = &mut self.waiting.locked().queue;
        queue.extract(|waiter| waiter.granted.is_closed());
        queue.status()
    }

    async fn wait(self: &Arc<Self>, ticket: &Ticket, amount: usize) -> Result<Grant, Refused> {
        let (granted, mut grant) = oneshot::channel();
        {
            let mut waiting = self.waiting.locked();
            // Dropping a refused waiter ends its wait.
            waiting.queue.push(PoolWaiter {
                ticket: ticket.clone(),
                amount,
                granted,
            });
            self.has_waiters.store(true, SeqCst);
        }
        self.serve_waiters();
        loop {
            let wake_at = ticket.deadline.min(Instant::now() + WAKE_INTERVAL);
            match timeout_at(wake_at, &mut grant).await {
                Ok(outcome) => return outcome.or(Err(Refused)),
                Err(_) => self.review(wake_at == ticket.deadline),
            }
        }
    }

    fn review(self: &Arc<Self>, is_urgent: bool) {
        let mut waiting = self.waiting.locked();
        if is_urgent
            || waiting
                .reviewed_at
                .is_none_or(|at| at.elapsed() >= REVIEW_INTERVAL)
        {
            waiting.reviewed_at = Some(Instant::now());
            waiting.queue.review();
            waiting.queue.extract(|waiter| waiter.granted.is_closed());
            drop(waiting);
            self.serve_waiters();
        }
    }

    fn serve_waiters(self: &Arc<Self>) {
        // A grant is sent outside the lock, because dropping one leads here.
        while let Some(waiter) = self.next_served() {
            if let Err(mut unwanted) = waiter.granted.send(self.grant(waiter.amount)) {
                self.used
                    .fetch_sub(std::mem::take(&mut unwanted.amount), SeqCst);
            }
        }
    }

    fn next_served(&self) -> Option<PoolWaiter> {
        let queue = &mut self.waiting.locked().queue;
        // The capacity may have shrunk below the amount meanwhile.
        let served =
            queue.pop_if(|next| self.add_within(next.amount, self.capacity().max(next.amount)));
        self.has_waiters.store(!queue.is_empty(), SeqCst);
        served
    }

    fn add_within(&self, amount: usize, limit: usize) -> bool {
        let grown = |used: usize| used.checked_add(amount).filter(|sum| *sum <= limit);
        self.used.try_update(SeqCst, SeqCst, grown).is_ok()
    }

    fn grant(self: &Arc<Self>, amount: usize) -> Grant {
        Grant {
            pool: self.clone(),
            amount,
        }
    }
}

impl Grant {
    pub(crate) fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Gives back what exceeds `amount`.
    pub(crate) fn shrink(&mut self, amount: usize) {
        let excess = self.amount.saturating_sub(amount);
        self.amount -= excess;
        self.pool.release(excess);
    }

    /// Returns whether it now has `amount`.
    pub(crate) fn try_grow(&mut self, amount: usize) -> bool {
        let Some(mut more) = self.pool.try_take(amount.saturating_sub(self.amount)) else {
            return false;
        };
        self.amount += std::mem::take(&mut more.amount);
        true
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.pool.release(self.amount);
    }
}
