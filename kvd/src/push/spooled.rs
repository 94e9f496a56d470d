//! Push messages on disk, for the clients that lag.

use std::io;
use std::sync::Arc;

use kvd_core::pubsub::Message;
use kvd_core::wire::Wire;
use tokio::sync::oneshot;

use super::inbox::Push;

const MESSAGE: u8 = 0;
const FORGET: u8 = 1;
const ORPHANED: u8 = 2;

/// The node's temporary disk space.
pub(crate) trait PushSpool: Send + Sync {
    /// Blocks. Fails if the disk is full or hangs.
    fn store(self: Arc<Self>, bytes: Vec<u8>) -> io::Result<StoredBytes>;
}

/// Calling it reads the bytes. Calling or dropping it frees their space.
pub(crate) type StoredBytes = Box<dyn FnOnce() -> oneshot::Receiver<io::Result<Vec<u8>>> + Send>;

/// Consecutive messages of one inbox.
pub(super) struct SpooledPushes {
    stored: StoredBytes,
    /// The size of the first message.
    pub(super) first_bytes: usize,
}

impl SpooledPushes {
    /// Blocks. There must be at least one message.
    pub(super) fn write(spool: &Arc<dyn PushSpool>, pushes: &[Push]) -> io::Result<Self> {
        let mut bytes = Vec::new();
        for push in pushes {
            encode(push, &mut bytes);
        }
        Ok(SpooledPushes {
            stored: spool.clone().store(bytes)?,
            first_bytes: pushes[0].bytes(),
        })
    }

    pub(super) async fn read(self) -> io::Result<Vec<Push>> {
        let bytes = (self.stored)().await.map_err(io::Error::other)??;
        let mut rest = &bytes[..];
        let mut pushes = Vec::new();
        while !rest.is_empty() {
            pushes.push(decode(&mut rest).ok_or(io::ErrorKind::InvalidData)?);
        }
        Ok(pushes)
    }
}

fn encode(push: &Push, out: &mut Vec<u8>) {
    match push {
        Push::Message { pattern, message } => {
            out.push(MESSAGE);
            pattern.put(out);
            message.shard.put(out);
            message.channel.put(out);
            message.payload.put(out);
        }
        Push::Forget { keys, redirected } => {
            out.push(FORGET);
            keys.put(out);
            redirected.put(out);
        }
        Push::Orphaned { client } => {
            out.push(ORPHANED);
            client.put(out);
        }
    }
}

fn decode(input: &mut &[u8]) -> Option<Push> {
    match *input.split_off_first()? {
        MESSAGE => Some(Push::Message {
            pattern: Wire::take(input)?,
            message: Message {
                shard: Wire::take(input)?,
                channel: Wire::take(input)?,
                payload: Wire::take(input)?,
            },
        }),
        FORGET => Some(Push::Forget {
            keys: Wire::take(input)?,
            redirected: Wire::take(input)?,
        }),
        ORPHANED => Some(Push::Orphaned {
            client: Wire::take(input)?,
        }),
        _ => None,
    }
}
