//! Push messages: Pub/Sub, keyspace notifications and client tracking invalidations.
//!
//! Messages go into a client's [`Inbox`]. Its connection writes them after the pending replies.

mod awaited;
mod backlog;
mod events;
mod inbox;
mod monitor;
mod spooled;
mod topics;
mod tracking;

use std::sync::Arc;

pub use events::Events;
pub use inbox::{INBOX_BYTES_MAX, Inbox, Overflow, Push};
pub use kvd_core::pubsub::{Family, Message};
pub use topics::Topics;
pub use tracking::{Noted, Reader, Tracking};

pub(crate) use self::awaited::{AwaitedKeys, Queued};
pub(crate) use self::backlog::PushBacklog;
pub(crate) use self::inbox::{KeyFilter, OutputLimit};
pub(crate) use self::monitor::Monitors;
pub(crate) use self::spooled::{PushSpool, StoredBytes};
pub(crate) use self::tracking::probe::Probe;
pub(crate) use self::tracking::script_reads::ScriptReads;
use crate::admission::Pool;

/// This node's receivers of push messages.
#[derive(Default)]
pub struct Audience {
    /// Pub/Sub subscriptions.
    pub topics: Topics,
    /// Client tracking.
    pub tracking: Tracking,
}

impl Audience {
    /// An audience whose waiting messages count in `memory`.
    pub(crate) fn within(memory: Arc<Pool>) -> Self {
        let mut audience = Audience::default();
        audience.topics.backlog = Arc::new(PushBacklog::within(memory));
        audience
    }

    /// The MONITOR clients, which also see the commands of scripts.
    pub(crate) fn monitors(&self) -> &Monitors {
        &self.topics.monitors
    }

    pub(crate) fn awaited(&self) -> &AwaitedKeys {
        &self.tracking.awaited
    }

    /// Reports that any key may have changed.
    pub(crate) fn all_changed(&self) {
        self.tracking.all_changed();
        self.awaited().signal_all();
    }
}
