//! Thread affinity: moves a lone writer's connection to the Raft thread.
//!
//! Connections normally run on I/O threads, so that no client delays Raft. A single client that
//! waits for each write then pays for thread wake-ups on every request. Its connection therefore
//! moves to the Raft thread while it sends only a few short writes at a time. It moves back before
//! any other request, and as soon as another client is active.
//!
//! With it, one client gets about a sixth more SETs from a sole member on a local disk.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tokio::runtime::Handle;

/// Consecutive rounds of short writes from one client before its connection moves.
const ROUNDS: u32 = 32;

/// The most pipelined commands on the Raft thread.
const COMMANDS_MAX: usize = 16;

/// The longest request on the Raft thread.
const BYTES_MAX: usize = 1024;

/// Writes whose replies are short whatever the key held.
const SHORT: [&[u8]; 7] = [
    b"set", b"incr", b"decr", b"incrby", b"decrby", b"del", b"unlink",
];

/// The id of the client that sent input last.
#[derive(Default)]
pub(crate) struct LastClient(AtomicU64);

/// The runtime that serves one connection.
pub(super) struct Affinity {
    home: Handle,
    on_raft: bool,
    /// The stream cannot move between runtimes.
    stays: bool,
    /// The next request must not run on the Raft thread.
    must_leave: bool,
    /// This round has had only short writes.
    short: bool,
    /// No other client has sent input since this one's previous round.
    is_alone: bool,
    rounds: u32,
}

impl Affinity {
    /// A connection whose home is the current runtime.
    pub(super) fn home() -> Self {
        Affinity {
            home: Handle::current(),
            on_raft: false,
            stays: false,
            must_leave: false,
            short: true,
            is_alone: true,
            rounds: 0,
        }
    }

    /// Starts a round: `client` has sent input.
    pub(super) fn record_input(&mut self, last_client: &LastClient, client: u64) {
        self.is_alone = last_client.0.swap(client, Relaxed) == client;
        self.rounds = match self.is_alone && self.short {
            true => self.rounds.saturating_add(1),
            false => 0,
        };
        self.short = true;
    }

    pub(super) fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// Whether a request may run on the current thread. `name` is `None` for an incomplete request,
    /// and `before` counts the requests already in the batch.
    pub(super) fn admits(&mut self, name: Option<&[u8]>, bytes: usize, before: usize) -> bool {
        // This round is already disqualified.
        if !self.short {
            return true;
        }
        let is_short = name
            .is_some_and(|name| SHORT.iter().any(|short| name.eq_ignore_ascii_case(short)))
            && bytes <= BYTES_MAX
            && before < COMMANDS_MAX;
        if is_short {
            return true;
        }
        self.must_leave = self.on_raft && !self.stays;
        self.short = self.must_leave;
        !self.must_leave
    }

    /// Whether input is waiting for the move back to an I/O thread.
    pub(super) fn must_leave(&self) -> bool {
        self.must_leave
    }

    /// The runtime to move to, if any. `raft` returns the Raft runtime while this node is the
    /// leader.
    pub(super) fn next(&self, raft: impl FnOnce() -> Option<Handle>) -> Option<Handle> {
        if self.stays {
            None
        } else if self.on_raft {
            let goes = self.must_leave || self.rounds == 0 || raft().is_none();
            goes.then(|| self.home.clone())
        } else if self.rounds >= ROUNDS {
            raft().filter(|raft| raft.id() != self.home.id())
        } else {
            None
        }
    }

    /// Records a completed move.
    pub(super) fn moved(&mut self) {
        self.on_raft = !self.on_raft;
        self.must_leave = false;
        self.rounds = u32::from(self.on_raft);
    }

    /// Records that the stream cannot move.
    pub(super) fn stay(&mut self) {
        self.stays = true;
        self.must_leave = false;
    }
}
