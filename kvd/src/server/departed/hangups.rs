//! Asks the kernel which clients have closed.
//!
//! A connection's own task may learn that too late: its thread can be busy, or blocked in a sync,
//! while the same client already writes on a new connection.

use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};

use crate::env::Stream;

const EVENTS_PER_CALL: usize = 32;

/// An epoll instance that reports nothing but closes. It is created for the first socket.
#[derive(Default)]
pub(super) struct Hangups(Option<OwnedFd>);

impl Hangups {
    /// Returns whether the close of this client's stream will be reported.
    pub(super) fn watch(&mut self, stream: &Stream, client: u64) -> bool {
        let Some(socket) = stream.socket() else {
            return false;
        };
        if self.0.is_none() {
            self.0 = epoll::create(CreateFlags::CLOEXEC).ok();
        }
        let flags = EventFlags::RDHUP | EventFlags::ONESHOT;
        self.0.as_ref().is_some_and(|epoll| {
            epoll::add(epoll, socket, EventData::new_u64(client), flags).is_ok()
        })
    }

    /// The clients that have closed since the last call, in that order. It never waits.
    pub(super) fn take(&mut self) -> Vec<u64> {
        let mut clients = Vec::new();
        let mut buffer = [MaybeUninit::uninit(); EVENTS_PER_CALL];
        while let Some(epoll) = &self.0
            && let Ok((events, unused)) =
                epoll::wait(epoll, &mut buffer, Some(&Timespec::default()))
        {
            clients.extend(events.iter().map(|event| event.data.u64()));
            if !unused.is_empty() {
                break;
            }
        }
        clients
    }
}
