//! Finds the requests that a client has given up during CLIENT PAUSE.
//!
//! A client that times out in a pause sends its request again, so the first try must never run. The
//! pause may be over when the connection gets to that request. The socket therefore counts the bytes
//! that arrive during a pause.

use std::sync::Arc;

use derive_new::new;
use tokio::time::Instant;

use super::{Socket, silence};
use crate::server::clients::{Clients, RunningPause};

/// The end of a connection's input, as far as it has arrived during one pause.
#[derive(new)]
pub(super) struct PausedInput {
    clients: Arc<Clients>,
    /// When that pause began.
    #[new(default)]
    pause: Option<Instant>,
    /// The bytes from before it that the kernel still has.
    #[new(default)]
    earlier_bytes: usize,
    /// The bytes that have been read behind those.
    #[new(default)]
    bytes: usize,
}

impl Socket {
    /// Must precede each read. Returns whether its bytes may have arrived during a pause.
    #[inline]
    pub(super) fn reads_in_pause(&mut self) -> bool {
        let input = &mut self.paused_input;
        // What is read after the close has arrived before it.
        let closed_in = self.entry.closed_in.get().copied();
        let Some(pause) = closed_in.or_else(|| input.clients.pause.running()) else {
            return false;
        };
        if input.pause.replace(pause.began) != Some(pause.began) {
            // With TLS, the kernel's count is not that of the input.
            let socket = self.stream.socket().filter(|_| !self.entry.is_tls);
            let unread = socket.and_then(|socket| silence::unread_since(socket, pause.began));
            input.earlier_bytes = unread.unwrap_or(0);
            input.bytes = 0;
        }
        true
    }

    /// Records a read of `bytes`, for which [`Self::reads_in_pause`] was true.
    pub(super) fn count_paused_input(&mut self, bytes: usize) {
        let input = &mut self.paused_input;
        let earlier = bytes.min(input.earlier_bytes);
        input.earlier_bytes -= earlier;
        input.bytes += bytes - earlier;
    }

    /// The pause during which the request that was parsed last has arrived, and its client has closed.
    #[inline]
    pub(crate) fn abandoning_pause(&self) -> Option<RunningPause> {
        let pause = *self.entry.closed_in.get()?;
        let input = &self.paused_input;
        (input.pause == Some(pause.began) && self.unprocessed_bytes() < input.bytes)
            .then_some(pause)
    }
}
