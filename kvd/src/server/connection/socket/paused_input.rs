//! Finds the requests that a client has given up during CLIENT PAUSE.
//!
//! A client that times out in a pause sends its request again, so the first try must never run. The
//! pause may be over when the connection gets to that request. The socket therefore counts the bytes
//! that arrive during a pause.

use std::sync::Arc;

use derive_new::new;

use super::Socket;
use crate::server::clients::{Clients, RunningPause};

/// The end of a connection's input, as far as it has arrived during one pause.
#[derive(new)]
pub(super) struct PausedInput {
    clients: Arc<Clients>,
    /// The number of that pause.
    #[new(default)]
    pause: Option<u64>,
    #[new(default)]
    bytes: usize,
}

impl Socket {
    /// Records that `bytes` of input have been read.
    #[inline]
    pub(super) fn count_paused_input(&mut self, bytes: usize) {
        let input = &mut self.paused_input;
        // What is read after the close has arrived before it.
        let closed_in = self.entry.closed_in.get().copied();
        let Some(pause) = closed_in.or_else(|| input.clients.pause.running()) else {
            return;
        };
        if input.pause.replace(pause.number) != Some(pause.number) {
            input.bytes = 0;
        }
        input.bytes += bytes;
    }

    /// The pause during which the request that was parsed last has arrived, and its client has closed.
    #[inline]
    pub(crate) fn abandoning_pause(&self) -> Option<RunningPause> {
        let pause = *self.entry.closed_in.get()?;
        let input = &self.paused_input;
        (input.pause == Some(pause.number) && self.unprocessed_bytes() < input.bytes)
            .then_some(pause)
    }
}
