//! Keeps the push messages of all clients within their pool, by moving the longest inboxes to the spool.
//!
//! A message counts once, however many inboxes hold it. Only if the spool fails are the clients that
//! lag most closed. The longest inbox does not count then, since it has its own limit. One huge message
//! or one slow client therefore closes no other.

use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use kvd_core::lock::Locked as _;
use tokio::sync::watch;

use super::inbox::{Inbox, OutputLimit, Push};
use super::spooled::PushSpool;
use crate::admission::Pool;
use crate::env::{Threads, Worker};

/// A message's place in an inbox, whose queue grows by doubling.
const SLOT_BYTES: usize = 2 * size_of::<QueuedPush>();
/// Above the pool's capacity, spooling starts whenever this much has been added.
const BYTES_PER_CHECK: usize = 256 << 10;
/// Spooling ends this far below the capacity, and publishers wait this far above it.
const MARGIN_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct PushBacklog {
    memory: Arc<Pool>,
    /// Without one, each client has only its own limit.
    spool: OnceLock<Arc<dyn PushSpool>>,
    is_spooling: watch::Sender<bool>,
    /// The limit of one subscriber.
    inbox_bytes_max: AtomicUsize,
    unchecked_bytes: AtomicUsize,
    inboxes: Mutex<Vec<Weak<Inbox>>>,
}

// The public `Topics` was released with this trait.
impl std::panic::RefUnwindSafe for PushBacklog {}

/// One inbox's reference to a message.
pub(super) struct QueuedPush(Arc<Counted>);

struct Counted {
    push: Push,
    bytes: usize,
    /// The message that counts the payload, if this one does not.
    original: Option<QueuedPush>,
    backlog: Arc<PushBacklog>,
}

impl PushBacklog {
    pub(super) fn within(memory: Arc<Pool>) -> Self {
        PushBacklog {
            memory,
            ..PushBacklog::default()
        }
    }

    pub(crate) fn spool_to(&self, spool: Arc<dyn PushSpool>) {
        self.spool.get_or_init(|| spool);
    }

    pub(crate) fn set_limit(&self, each: &OutputLimit) {
        self.inbox_bytes_max.store(each.bytes_max(), Relaxed);
    }

    /// Slows a publisher down to the speed of the spool. It never waits for a subscriber.
    pub(crate) async fn wait_for_spool(&self) {
        if self.bytes() > self.memory.capacity() + MARGIN_BYTES {
            let mut is_spooling = self.is_spooling.subscribe();
            drop(Box::pin(is_spooling.wait_for(|is_spooling| !is_spooling)).await);
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.memory.used()
    }

    pub(super) fn register(&self, inbox: &Arc<Inbox>) {
        let mut inboxes = self.inboxes.locked();
        if inboxes.len() == inboxes.capacity() {
            inboxes.retain(|inbox| inbox.strong_count() > 0);
            let live = inboxes.len();
            inboxes.reserve(live);
        }
        inboxes.push(Arc::downgrade(inbox));
    }

    /// Counts a message until its last clone is dropped.
    pub(super) fn add(self: &Arc<Self>, push: Push) -> QueuedPush {
        if self.unchecked_bytes.load(Relaxed) >= BYTES_PER_CHECK {
            self.unchecked_bytes.store(0, Relaxed);
            self.start_spooling();
        }
        self.counted(push.bytes(), push, None)
    }

    /// The same for a message that has the payload of `original`, under another pattern.
    pub(super) fn add_variant(self: &Arc<Self>, push: Push, original: &QueuedPush) -> QueuedPush {
        let first = original.0.original.as_ref().unwrap_or(original);
        self.counted(size_of::<Counted>(), push, Some(first.clone()))
    }

    fn counted(
        self: &Arc<Self>,
        bytes: usize,
        push: Push,
        original: Option<QueuedPush>,
    ) -> QueuedPush {
        self.count(bytes + SLOT_BYTES);
        let backlog = self.clone();
        QueuedPush(Arc::new(Counted {
            push,
            bytes,
            original,
            backlog,
        }))
    }

    fn count(&self, bytes: usize) {
        self.memory.add(bytes);
        if self.memory.room() == 0 {
            self.unchecked_bytes.fetch_add(bytes, Relaxed);
        }
    }

    fn start_spooling(self: &Arc<Self>) {
        let Some(spool) = self.spool.get().cloned() else {
            return;
        };
        if self.is_spooling.send_replace(true) {
            return;
        }
        let backlog = self.clone();
        // Messages also come from threads without a runtime.
        let thread = Worker::start(&Threads, "kvd-pushes", move |_| {
            if let Err(error) = backlog.spool_excess(&spool) {
                backlog.close_slowest(&error);
            }
            backlog.is_spooling.send_replace(false);
            false
        });
        thread.submit(());
    }

    /// The inboxes take turns, so that the messages which they share are freed soon.
    fn spool_excess(&self, spool: &Arc<dyn PushSpool>) -> io::Result<()> {
        let mut has_advanced = true;
        while has_advanced && self.memory.room() < MARGIN_BYTES {
            has_advanced = false;
            let sized = self.inboxes_by(Inbox::spoolable_bytes);
            let longest = sized.last().map_or(0, |(bytes, _)| *bytes);
            for (_, inbox) in sized.iter().filter(|(bytes, _)| *bytes >= longest / 2) {
                has_advanced |= inbox.spool_oldest(spool)?;
            }
        }
        Ok(())
    }

    fn close_slowest(&self, error: &io::Error) {
        let bytes_max = self
            .memory
            .capacity()
            .max(self.inbox_bytes_max.load(Relaxed));
        let mut sized = self.inboxes_by(Inbox::held_bytes);
        while let Some((longest, inbox)) = sized.pop()
            && !sized.is_empty()
            && self.bytes().saturating_sub(longest) > bytes_max
        {
            tracing::warn!(%error, "cannot spool the messages of a slow subscriber");
            inbox.overflow();
        }
    }

    /// Those with any bytes, the longest last.
    fn inboxes_by(&self, bytes: fn(&Inbox) -> usize) -> Vec<(usize, Arc<Inbox>)> {
        let inboxes = self.inboxes.locked();
        let live = inboxes.iter().filter_map(Weak::upgrade);
        let mut sized: Vec<_> = live.map(|inbox| (bytes(&inbox), inbox)).collect();
        sized.retain(|(bytes, _)| *bytes > 0);
        sized.sort_by_key(|(bytes, _)| *bytes);
        sized
    }
}

impl QueuedPush {
    pub(super) fn to_push(&self) -> Push {
        self.0.push.clone()
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.push.bytes()
    }
}

impl Clone for QueuedPush {
    fn clone(&self) -> Self {
        self.0.backlog.count(SLOT_BYTES);
        QueuedPush(self.0.clone())
    }
}

impl Drop for QueuedPush {
    fn drop(&mut self) {
        self.0.backlog.memory.release(SLOT_BYTES);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.backlog.memory.release(self.bytes);
    }
}
