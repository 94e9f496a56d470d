//! What a batch shows to each queue that it waits in.

use std::panic::RefUnwindSafe;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::limits::{LARGE_BYTES, WAIT_MAX};

/// The classes wait apart, so short work passes long work, and neither starves the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WorkClass {
    Short,
    Long,
}

impl WorkClass {
    /// The class of requests about which only their size is known.
    pub(crate) fn of_bytes(bytes: usize) -> Self {
        if bytes < LARGE_BYTES {
            WorkClass::Short
        } else {
            WorkClass::Long
        }
    }
}

/// A batch's claim to memory, a worker or a place in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub(crate) class: WorkClass,
    /// The memory that it needs, as far as that is known.
    pub(crate) bytes: usize,
    /// Its place in every queue.
    pub(crate) arrived: Instant,
    pub(crate) deadline: Instant,
    /// `None` for work that only its deadline refuses, such as the node's own.
    pub(crate) cancellation: Option<Arc<Cancellation>>,
}

impl AsRef<Ticket> for Ticket {
    fn as_ref(&self) -> &Ticket {
        self
    }
}

impl Ticket {
    pub(crate) fn new(
        class: WorkClass,
        bytes: usize,
        cancellation: Option<Arc<Cancellation>>,
    ) -> Self {
        let arrived = Instant::now();
        Ticket {
            class,
            bytes,
            arrived,
            deadline: arrived + WAIT_MAX,
            cancellation,
        }
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancellation
            .as_ref()
            .is_some_and(|client| client.is_cancelled())
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.cancellation
            .as_ref()
            .is_some_and(|client| client.is_closed())
    }

    /// Asks the connection to watch for its client's close.
    pub(crate) fn watch_client(&self) {
        if let Some(client) = &self.cancellation {
            client.watch();
        }
    }

    /// How long its client waited before it closed. Only the first caller learns that.
    pub(super) fn take_patience(&self) -> Option<Duration> {
        let client = self.cancellation.as_ref()?;
        let patience = client
            .closed_at
            .get()?
            .saturating_duration_since(self.arrived);
        (!client.is_counted.swap(true, SeqCst)).then_some(patience)
    }
}

/// Whether a client still wants its work. All tickets of a connection share it.
#[derive(Debug, Default)]
pub(crate) struct Cancellation {
    closed_at: OnceLock<Instant>,
    /// A queue has counted the close.
    is_counted: AtomicBool,
    is_cancelled: AtomicBool,
    on_cancel: Notify,
    is_watched: AtomicBool,
    connection: Arc<AtomicWaker>,
}

impl Cancellation {
    pub(crate) fn waking(connection: Arc<AtomicWaker>) -> Self {
        Cancellation {
            connection,
            ..Cancellation::default()
        }
    }

    /// Records the end of the client's input. Its work goes on unless a queue is overloaded.
    pub(crate) fn close(&self) {
        self.closed_at.get_or_init(Instant::now);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed_at.get().is_some()
    }

    /// Refuses the client's waiting work and its later work, so that its writes have no gap.
    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, SeqCst);
        self.on_cancel.notify_waiters();
    }

    /// Waits until the client's work is cancelled.
    pub(crate) async fn cancelled(&self) {
        let on_cancel = self.on_cancel.notified();
        if !self.is_cancelled() {
            on_cancel.await;
        }
    }

    /// Undoes a cancellation by which the connection has only taken its own batch back.
    pub(crate) fn restore(&self) {
        self.is_cancelled.store(false, SeqCst);
    }

    /// Admits the work of a client again, unless it has closed.
    pub(crate) fn resume(&self) {
        if self.is_cancelled() && !self.is_closed() {
            self.restore();
        }
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(SeqCst)
    }

    /// Asks the connection to watch for a close. That costs a buffer, so it is not done unasked.
    pub(crate) fn watch(&self) {
        if !self.is_watched.swap(true, SeqCst) {
            self.connection.wake();
        }
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.is_watched.load(SeqCst)
    }

    pub(crate) fn end_watch(&self) {
        if self.is_watched() {
            self.is_watched.store(false, SeqCst);
        }
    }
}

// The public `Group` carries a ticket, and was released with these traits.
impl PartialEq for Cancellation {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Cancellation {}

impl RefUnwindSafe for Cancellation {}
