//! Bounds the push messages of all clients together, by closing the clients that lag most.
//!
//! A message counts once, however many inboxes hold it. The longest inbox does not count, since it has
//! its own limit. One huge message or one slow client therefore closes no other.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};

use kvd_core::lock::Locked as _;

use super::inbox::{Inbox, OutputLimit, Push};

/// The limit is this part of the memory budget, or that of one subscriber if that is more.
const BUDGET_PART: usize = 4;

/// A message's place in an inbox, whose queue grows by doubling.
const SLOT_BYTES: usize = 2 * size_of::<QueuedPush>();

/// Above the limit, the inboxes are compared whenever this much has been added.
const BYTES_PER_CHECK: usize = 256 << 10;

#[derive(Default)]
pub(crate) struct PushBacklog {
    bytes: AtomicUsize,
    bytes_max: AtomicUsize,
    unchecked_bytes: AtomicUsize,
    inboxes: Mutex<Vec<Weak<Inbox>>>,
}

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
    pub(crate) fn set_limit(&self, budget_bytes: usize, each: &OutputLimit) {
        self.bytes_max
            .store(each.bytes_max().max(budget_bytes / BUDGET_PART), Relaxed);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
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

    /// Counts a message until its last clone is dropped. The caller must not have locked an inbox.
    pub(super) fn add(self: &Arc<Self>, push: Push) -> QueuedPush {
        if self.unchecked_bytes.load(Relaxed) >= BYTES_PER_CHECK {
            self.unchecked_bytes.store(0, Relaxed);
            self.close_slowest();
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
        if self.bytes.fetch_add(bytes, Relaxed) > self.bytes_max.load(Relaxed) {
            self.unchecked_bytes.fetch_add(bytes, Relaxed);
        }
    }

    fn close_slowest(&self) {
        let inboxes = self.inboxes.locked();
        let live = inboxes.iter().filter_map(Weak::upgrade);
        let mut sized: Vec<_> = live.map(|inbox| (inbox.held_bytes(), inbox)).collect();
        sized.retain(|(bytes, _)| *bytes > 0);
        sized.sort_by_key(|(bytes, _)| *bytes);
        while let Some((longest, inbox)) = sized.pop()
            && !sized.is_empty()
            && self.bytes().saturating_sub(longest) > self.bytes_max.load(Relaxed)
        {
            inbox.overflow();
        }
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
        self.0.backlog.bytes.fetch_sub(SLOT_BYTES, Relaxed);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.backlog.bytes.fetch_sub(self.bytes, Relaxed);
    }
}
