//! A bounded queue of push messages for one client.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use kvd_core::lock::Locked as _;
use kvd_core::pubsub::Message;
use tokio::time::Instant;

use super::backlog::{PushBacklog, QueuedPush};
use super::spooled::{PushSpool, SpooledPushes};

/// The most bytes queued for one client, by default. As in Redis, a slower client is disconnected.
pub const INBOX_BYTES_MAX: usize = 32 << 20;

/// The memory overhead of a queued message.
const PUSH_BYTES: usize = 128;

/// A connection encodes about this much at a time. The rest stays shared with other receivers.
const PIECE_BYTES: usize = 64 << 10;

/// When a subscriber counts as too slow. As in Redis, a size of 0 is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputLimit {
    pub(crate) hard_bytes: usize,
    /// The backlog may exceed this for `soft_time`.
    pub(crate) soft_bytes: usize,
    pub(crate) soft_time: Duration,
}

impl Default for OutputLimit {
    fn default() -> Self {
        OutputLimit {
            hard_bytes: INBOX_BYTES_MAX,
            soft_bytes: 0,
            soft_time: Duration::ZERO,
        }
    }
}

impl OutputLimit {
    /// The hard limit as a bound.
    pub(crate) fn bytes_max(&self) -> usize {
        match self.hard_bytes {
            0 => usize::MAX,
            bytes => bytes,
        }
    }
}

/// A push message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Push {
    /// A Pub/Sub message.
    Message {
        /// The pattern that matched, for a pattern subscription.
        pattern: Option<Bytes>,
        /// The message.
        message: Message,
    },
    /// A tracking invalidation.
    Forget {
        /// The keys; `None` means all.
        keys: Option<Vec<Bytes>>,
        /// Whether it was redirected from another connection.
        redirected: bool,
    },
    /// The target of this connection's tracking redirect has disconnected.
    Orphaned {
        /// The target's client id.
        client: u64,
    },
}

impl Push {
    pub(super) fn bytes(&self) -> usize {
        PUSH_BYTES
            + match self {
                Push::Message { pattern, message } => {
                    let pattern = pattern.as_ref().map_or(0, Bytes::len);
                    pattern + message.bytes()
                }
                Push::Forget { keys, .. } => {
                    let keys = keys.iter().flatten();
                    keys.map(|key| key.len() + size_of::<Bytes>()).sum()
                }
                Push::Orphaned { .. } => 0,
            }
    }
}

/// The inbox exceeded its limit, by default [`INBOX_BYTES_MAX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overflow;

/// Whether a client may learn the name of a key.
pub(crate) type KeyFilter = Box<dyn Fn(&[u8]) -> bool + Send>;

/// The pending push messages of one client, in order.
pub struct Inbox {
    /// Checked for every request, so it avoids the lock.
    any: AtomicBool,
    waiting: Mutex<Waiting>,
    key_filter: Mutex<Option<KeyFilter>>,
    /// The client has registered keys for a read whose reply is not complete yet.
    pub(super) is_reading: AtomicBool,
    /// The output that the connection holds and its socket has not accepted yet.
    unsent_bytes: AtomicUsize,
    /// Wakes the connection.
    wake: Arc<AtomicWaker>,
    all: Arc<PushBacklog>,
}

#[derive(Default)]
struct Waiting {
    /// The oldest messages, which are back from the spool. `spooled` and `pushes` follow them.
    unspooled: VecDeque<QueuedPush>,
    spooled: VecDeque<SpooledPushes>,
    /// The size of the first message while it is read from the spool.
    unspooling_bytes: Option<usize>,
    pushes: VecDeque<QueuedPush>,
    /// The size of `pushes`, and the number of messages that have left it.
    spoolable_bytes: usize,
    removed: u64,
    /// The number and the size of all these messages.
    count: usize,
    bytes: usize,
    /// The piece that the connection is writing.
    sending: Vec<QueuedPush>,
    overflown: bool,
    /// The hard limit of the last Pub/Sub message among them. An invalidation must not undercut it.
    bytes_max: usize,
    /// Since when the backlog has exceeded the soft limit.
    above_soft_since: Option<Instant>,
}

impl Waiting {
    fn first_bytes(&self) -> usize {
        self.unspooling_bytes
            .or(self.unspooled.front().map(QueuedPush::bytes))
            .or(self.spooled.front().map(|spooled| spooled.first_bytes))
            .or(self.pushes.front().map(QueuedPush::bytes))
            .unwrap_or(0)
    }

    /// The oldest message, unless it is in the spool.
    fn pop(&mut self) -> Option<QueuedPush> {
        let push = match self.unspooled.pop_front() {
            None if self.spooled.is_empty() => self.pop_spoolable()?,
            oldest => oldest?,
        };
        self.count -= 1;
        self.bytes -= push.bytes();
        Some(push)
    }

    fn pop_spoolable(&mut self) -> Option<QueuedPush> {
        let push = self.pushes.pop_front()?;
        self.spoolable_bytes -= push.bytes();
        self.removed += 1;
        Some(push)
    }

    /// Whether the backlog has been above the soft limit for too long, now that `added` bytes join it.
    fn exceeds_soft(&mut self, limit: &OutputLimit, unsent_bytes: usize, added: usize) -> bool {
        let before = unsent_bytes + self.bytes;
        if before <= limit.soft_bytes {
            self.above_soft_since = None;
        }
        before + added > limit.soft_bytes
            && self
                .above_soft_since
                .get_or_insert_with(Instant::now)
                .elapsed()
                > limit.soft_time
    }
}

impl Inbox {
    /// An empty inbox that wakes its connection through `wake`.
    pub fn new(wake: Arc<AtomicWaker>) -> Self {
        Inbox {
            any: AtomicBool::new(false),
            waiting: Mutex::default(),
            key_filter: Mutex::default(),
            is_reading: AtomicBool::new(false),
            unsent_bytes: AtomicUsize::new(0),
            wake,
            all: Arc::default(),
        }
    }

    /// The same, under the limit for all clients.
    pub(crate) fn among(all: &Arc<PushBacklog>, wake: Arc<AtomicWaker>) -> Arc<Self> {
        let inbox = Arc::new(Inbox {
            all: all.clone(),
            ..Inbox::new(wake)
        });
        all.register(&inbox);
        inbox
    }

    /// Whether [`take`](Self::take) would return messages or an error.
    pub fn any(&self) -> bool {
        self.any.load(SeqCst)
    }

    /// The number and the total size of the pending messages.
    pub(crate) fn backlog(&self) -> (usize, usize) {
        let waiting = self.waiting.locked();
        (waiting.count, waiting.bytes)
    }

    /// The size of the messages that the client keeps in memory.
    pub(super) fn held_bytes(&self) -> usize {
        let waiting = self.waiting.locked();
        let oldest = waiting.sending.iter().chain(&waiting.unspooled);
        waiting.spoolable_bytes + oldest.map(QueuedPush::bytes).sum::<usize>()
    }

    pub(super) fn spoolable_bytes(&self) -> usize {
        self.waiting.locked().spoolable_bytes
    }

    /// Moves one piece from memory to the spool, and returns whether there was any. Blocks.
    pub(super) fn spool_oldest(&self, spool: &Arc<dyn PushSpool>) -> io::Result<bool> {
        let waiting = self.waiting.locked();
        let removed = waiting.removed;
        let mut piece = Vec::new();
        let mut bytes = 0;
        while bytes < PIECE_BYTES
            && let Some(push) = waiting.pushes.get(piece.len())
        {
            bytes += push.bytes();
            piece.push(push.to_push());
        }
        drop(waiting);
        if piece.is_empty() {
            return Ok(false);
        }
        let spooled = SpooledPushes::write(spool, &piece)?;
        let mut waiting = self.waiting.locked();
        // The connection may have taken them meanwhile.
        if waiting.removed == removed && !waiting.overflown {
            for _ in &piece {
                waiting.pop_spoolable();
            }
            waiting.spooled.push_back(spooled);
        }
        Ok(true)
    }

    /// Reads the oldest messages back if they are in the spool. A failure closes the client.
    pub(crate) async fn unspool(&self) {
        let oldest = {
            let waiting = &mut *self.waiting.locked();
            let Some(oldest) = waiting
                .spooled
                .pop_front_if(|_| waiting.unspooled.is_empty())
            else {
                return;
            };
            waiting.unspooling_bytes = Some(oldest.first_bytes);
            oldest
        };
        match Box::pin(oldest.read()).await {
            Ok(pushes) => {
                let queued = pushes.into_iter().map(|push| self.all.add(push)).collect();
                let mut waiting = self.waiting.locked();
                waiting.unspooled = queued;
                waiting.unspooling_bytes = None;
            }
            Err(error) => {
                tracing::error!(%error, "failed to read spooled messages");
                self.overflow();
            }
        }
    }

    /// Records that the replies of all tracked reads are complete.
    pub(crate) fn reads_answered(&self) {
        self.is_reading.store(false, SeqCst);
    }

    /// Queues a message and wakes the connection. Never waits for the client.
    pub fn put(&self, push: Push) {
        self.put_within(self.all.add(push), None);
    }

    /// The same, under the limit for subscribers if there is one.
    pub(super) fn put_within(&self, push: QueuedPush, limit: Option<&OutputLimit>) {
        let mut waiting = self.waiting.locked();
        if waiting.overflown {
            return;
        }
        let (mut bytes_max, mut is_late) = (INBOX_BYTES_MAX.max(waiting.bytes_max), false);
        if let Some(limit) = limit {
            bytes_max = limit.bytes_max();
            waiting.bytes_max = bytes_max;
            let unsent_bytes = self.unsent_bytes.load(Relaxed);
            is_late =
                limit.soft_bytes > 0 && waiting.exceeds_soft(limit, unsent_bytes, push.bytes());
        }
        waiting.count += 1;
        waiting.bytes += push.bytes();
        waiting.spoolable_bytes += push.bytes();
        waiting.pushes.push_back(push);
        // The first message is not counted, so a single one may exceed the limit.
        let is_over = waiting.bytes - waiting.first_bytes() > bytes_max || is_late;
        drop(waiting);
        if is_over {
            return self.overflow();
        }
        self.interrupt();
    }

    /// Drops all messages, now and in future, which closes the client.
    pub(super) fn overflow(&self) {
        *self.waiting.locked() = Waiting {
            overflown: true,
            ..Waiting::default()
        };
        self.interrupt();
    }

    /// Notes the size of the connection's pending output, which counts towards the soft limit.
    pub(crate) fn report_unsent(&self, bytes: usize) {
        self.unsent_bytes.store(bytes, Relaxed);
    }

    /// Whether messages were dropped, so that the client must be closed.
    pub(crate) fn has_overflown(&self) -> bool {
        self.any() && self.waiting.locked().overflown
    }

    /// Wakes the connection as a message would.
    pub(crate) fn interrupt(&self) {
        self.any.store(true, SeqCst);
        self.wake.wake();
    }

    pub(crate) fn set_key_filter(&self, filter: Option<KeyFilter>) {
        *self.key_filter.locked() = filter;
    }

    /// Removes the keys whose names the client may not learn.
    pub(super) fn filter_keys(&self, keys: &mut Vec<Bytes>) {
        if let Some(allows) = &*self.key_filter.locked() {
            keys.retain(|key| allows(key));
        }
    }

    /// Removes and returns all messages.
    ///
    /// # Errors
    ///
    /// The inbox overflowed and its messages were dropped.
    pub fn take(&self) -> Result<VecDeque<Push>, Overflow> {
        let (mut left, mut all) = (self.begin_delivery(), VecDeque::new());
        loop {
            let piece = self.next_piece(&mut left)?;
            if piece.is_empty() {
                return Ok(all);
            }
            all.extend(piece);
        }
    }

    /// Returns the number of messages that the caller must now take with [`Self::next_piece`].
    pub(crate) fn begin_delivery(&self) -> usize {
        // Cleared first, so that a concurrent `put` sets it again.
        self.any.store(false, SeqCst);
        self.backlog().0
    }

    /// Takes some of the first `left` messages. Their memory counts until the next call.
    /// It takes none while the first is in the spool.
    pub(crate) fn next_piece(&self, left: &mut usize) -> Result<Vec<Push>, Overflow> {
        let mut waiting = self.waiting.locked();
        if waiting.overflown {
            return Err(Overflow);
        }
        waiting.sending.clear();
        let before = waiting.bytes;
        while *left > 0
            && before - waiting.bytes < PIECE_BYTES
            && let Some(push) = waiting.pop()
        {
            *left -= 1;
            waiting.sending.push(push);
        }
        if waiting.count == 0 {
            waiting.pushes = VecDeque::new();
            waiting.bytes_max = 0;
        }
        Ok(waiting.sending.iter().map(QueuedPush::to_push).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(bytes: usize) -> Push {
        Push::Message {
            pattern: None,
            message: Message {
                shard: false,
                channel: Bytes::from_static(b"news"),
                payload: vec![0; bytes].into(),
            },
        }
    }

    #[test]
    fn messages_are_delivered_once_in_order() {
        let inbox = Inbox::new(Arc::default());
        assert!(!inbox.any());
        inbox.put(message(1));
        inbox.put(message(2));
        assert!(inbox.any());
        assert_eq!(inbox.take(), Ok([message(1), message(2)].into()));
        assert!(!inbox.any());
        assert_eq!(inbox.take(), Ok(VecDeque::new()));
    }

    #[test]
    fn overflow_drops_all_messages_and_is_reported() {
        let inbox = Inbox::new(Arc::default());
        for _ in 0..4 {
            inbox.put(message(INBOX_BYTES_MAX / 2 - 1024));
        }
        assert!(inbox.any());
        assert_eq!(inbox.take(), Err(Overflow));
        inbox.put(message(1));
        assert_eq!(inbox.take(), Err(Overflow));
    }
}
