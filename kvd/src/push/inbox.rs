//! A bounded queue of push messages for one client.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use kvd_core::pubsub::Message;

/// The most bytes queued for one client. As in Redis, a slower client is disconnected.
pub const INBOX_BYTES_MAX: usize = 32 << 20;

/// The memory overhead of a queued message.
const PUSH_BYTES: usize = 128;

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
    fn bytes(&self) -> usize {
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

/// The inbox exceeded [`INBOX_BYTES_MAX`].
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
    /// Wakes the connection.
    wake: Arc<AtomicWaker>,
}

#[derive(Default)]
struct Waiting {
    pushes: VecDeque<Push>,
    bytes: usize,
    overflown: bool,
}

impl Inbox {
    /// An empty inbox that wakes its connection through `wake`.
    pub fn new(wake: Arc<AtomicWaker>) -> Self {
        Inbox {
            any: AtomicBool::new(false),
            waiting: Mutex::default(),
            key_filter: Mutex::default(),
            is_reading: AtomicBool::new(false),
            wake,
        }
    }

    /// Whether [`take`](Self::take) would return messages or an error.
    pub fn any(&self) -> bool {
        self.any.load(SeqCst)
    }

    /// The number and the total size of the pending messages.
    pub(crate) fn backlog(&self) -> (usize, usize) {
        let waiting = self.lock();
        let first = waiting.pushes.front().map_or(0, Push::bytes);
        (waiting.pushes.len(), first + waiting.bytes)
    }

    /// Records that the replies of all tracked reads are complete.
    pub(crate) fn reads_answered(&self) {
        self.is_reading.store(false, SeqCst);
    }

    /// Queues a message and wakes the connection. Never waits for the client.
    pub fn put(&self, push: Push) {
        let mut waiting = self.lock();
        if waiting.overflown {
            return;
        }
        // The first message is not counted, so a single one may exceed the limit.
        if !waiting.pushes.is_empty() {
            waiting.bytes += push.bytes();
        }
        if waiting.bytes > INBOX_BYTES_MAX {
            *waiting = Waiting {
                overflown: true,
                ..Waiting::default()
            };
        } else {
            waiting.pushes.push_back(push);
        }
        drop(waiting);
        self.interrupt();
    }

    /// Wakes the connection as a message would.
    pub(crate) fn interrupt(&self) {
        self.any.store(true, SeqCst);
        self.wake.wake();
    }

    pub(crate) fn set_key_filter(&self, filter: Option<KeyFilter>) {
        *self.key_filter.lock().expect("no panic while held") = filter;
    }

    /// Removes the keys whose names the client may not learn.
    pub(super) fn filter_keys(&self, keys: &mut Vec<Bytes>) {
        if let Some(allows) = &*self.key_filter.lock().expect("no panic while held") {
            keys.retain(|key| allows(key));
        }
    }

    /// Removes and returns all messages.
    ///
    /// # Errors
    ///
    /// The inbox overflowed and its messages were dropped.
    pub fn take(&self) -> Result<VecDeque<Push>, Overflow> {
        // Cleared first, so that a concurrent `put` sets it again.
        self.any.store(false, SeqCst);
        let mut waiting = self.lock();
        if waiting.overflown {
            return Err(Overflow);
        }
        Ok(std::mem::take(&mut *waiting).pushes)
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("no panic while held")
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
