//! Pub/Sub messages and the kinds of subscriptions.

pub mod sentinel_events;

use bytes::Bytes;

use self::sentinel_events::is_sentinel_channel;

/// The kind of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// A channel.
    Channel,
    /// All channels whose names match a pattern.
    Pattern,
    /// A shard channel. There is one shard, so this is only a separate namespace.
    Shard,
}

impl Family {
    /// All families.
    pub const ALL: [Family; 3] = [Family::Channel, Family::Pattern, Family::Shard];
}

/// A published message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Whether the channel is a shard channel.
    pub shard: bool,
    /// The channel's name.
    pub channel: Bytes,
    /// The payload.
    pub payload: Bytes,
}

impl Message {
    /// Its size in memory.
    pub fn bytes(&self) -> usize {
        size_of::<Message>() + self.channel.len() + self.payload.len()
    }

    /// Whether a subscriber would take it for an event of a Sentinel.
    #[doc(hidden)]
    pub fn is_sentinel_event(&self) -> bool {
        !self.shard && is_sentinel_channel(&self.channel)
    }
}
