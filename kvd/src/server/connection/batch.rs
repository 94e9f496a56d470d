//! The batching rules: which pipelined requests execute together.
//!
//! A batch with a write becomes one proposal, and its reads execute in order inside the entry. A
//! batch of only reads shares one read barrier.

use kvd_core::command::Flags;
use kvd_core::resp::Reply;

use crate::server::request::Request;

/// The most requests in a batch, which bounds the memory that a pipeline holds.
const COMMANDS_MAX: usize = 1024;
/// A batch is full when another request like its last would take it beyond this size. It is in memory
/// twice while it is proposed.
const BYTES_MAX: usize = 1 << 20;
/// The most reads in a batch with writes, because the apply worker holds all their replies at once.
const READS_WITH_WRITES_MAX: usize = 128;

/// Consecutive requests in one database that have not been executed yet.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) requests: Vec<Request>,
    /// One slot per reply, in order: a reply that is already known, or `None` for the next of
    /// `requests`.
    pub(super) order: Vec<Option<Reply>>,
    bytes: usize,
    last_bytes: usize,
    reads: usize,
    has_costly_read: bool,
    has_lone_read: bool,
}

impl Batch {
    /// Whether `request`, of `bytes` bytes, may join. If not, the batch must be executed first.
    pub(super) fn accepts(&self, request: &Request, bytes: usize, entry_bytes_max: usize) -> bool {
        if runs_alone(request) || self.bytes + bytes > entry_bytes_max {
            return false;
        }
        if !self.has_writes() && !request.spec.is_write() {
            return true;
        }
        // Every member executes the reads of an entry, so they must be few and cheap.
        self.reads < READS_WITH_WRITES_MAX && !self.has_costly_read && !request.is_costly_read()
    }

    /// Whether the batch must be executed before anything else joins.
    pub(super) fn is_full(&self) -> bool {
        self.has_lone_read
            || self.order.len() >= COMMANDS_MAX
            || self.bytes + self.last_bytes > BYTES_MAX
    }

    pub(super) fn has_writes(&self) -> bool {
        self.requests.len() > self.reads
    }

    pub(super) fn push(&mut self, request: Request, bytes: usize) {
        self.bytes += bytes;
        self.last_bytes = bytes;
        self.reads += usize::from(request.spec.is_read());
        self.has_costly_read |= request.is_costly_read();
        self.has_lone_read |= runs_alone(&request);
        self.requests.push(request);
        self.order.push(None);
    }

    /// Adds a reply that needs no execution but has to keep its place.
    pub(super) fn push_reply(&mut self, reply: Reply) {
        self.bytes += reply.bytes();
        self.order.push(Some(reply));
    }

    /// See [`resolve`].
    pub(super) fn resolve(&mut self, answer: impl FnMut(&Request) -> Option<Reply>) {
        resolve(&mut self.requests, &mut self.order, answer);
        self.count_reads();
    }

    /// Must follow the removal of requests.
    pub(super) fn count_reads(&mut self) {
        self.reads = self.requests.iter().filter(|it| it.spec.is_read()).count();
    }
}

/// Replaces each request for which `answer` has a reply by that reply in `order`.
pub(super) fn resolve(
    requests: &mut Vec<Request>,
    order: &mut [Option<Reply>],
    mut answer: impl FnMut(&Request) -> Option<Reply>,
) {
    let mut slots = order.iter_mut().filter(|slot| slot.is_none());
    requests.retain(|request| {
        let slot = slots.next().expect("every request has a slot");
        *slot = answer(request);
        slot.is_none()
    });
}

/// A local read skips the read barrier, and a costly scan holds one of few permits.
fn runs_alone(request: &Request) -> bool {
    request.spec.has(Flags::LOCAL) || request.scans_keys() && request.is_costly_read()
}
