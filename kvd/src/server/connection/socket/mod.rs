//! Buffered I/O on a client's socket.
//!
//! Many clients write a whole pipeline before they read any reply. A server that stopped reading
//! while its writes block would deadlock with them. So a blocked write *reads ahead*: requests are
//! queued unparsed, up to the query buffer limit, and execute once the client reads. Queueing
//! requests rather than replies bounds memory by the bytes that the client actually sent.
//!
//! A full queue applies backpressure. If the client still does not read, the queue *overflows*:
//! all input is discarded from then on, so that the client's write returns and it sees the error.

mod paused_input;
mod pending;
mod silence;
mod waits;
mod watch_timer;

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io::IoSlice;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_util::FutureExt as _;
use kvd_core::command::session::effect::ClientKind;
use kvd_core::resp::OutputBuffer;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use self::paused_input::PausedInput;
pub(super) use self::pending::Activity;
use self::pending::WriteReport;
use self::watch_timer::WatchTimer;
use super::request_memory::RequestMemory;
use crate::admission::{Admission, Grant, Pool};
use crate::env::Stream;
use crate::metrics::Metrics;
use crate::server::clients::{ClientEntry, Clients};
use crate::server::departed::DepartedClients;
use crate::server::request::Request;

/// Input buffers grow in steps of this size, whatever length a request announces.
const INPUT_STEP: usize = 64 << 10;
/// A request beyond this size takes the input buffer with it.
const INPUT_KEPT: usize = 256 << 10;
/// The allocator gives a larger buffer new pages, which cost nothing until they are used.
const INPUT_RECYCLED: usize = 8 << 20;
/// Pending output of this size is written before more replies are encoded.
const FLUSH_BYTES: usize = 256 << 10;
/// The most slices in one vectored write.
const WRITE_SLICES_MAX: usize = 64;
/// Reading ahead starts after a write has blocked this long. A client that is reading its replies
/// gets ordinary TCP backpressure instead.
const READ_AHEAD_AFTER: Duration = Duration::from_millis(10);

/// A full query buffer overflows when the client reads nothing for this long.
const OVERFLOW_AFTER: Duration = Duration::from_secs(1);
/// A client with pending replies is closed when it neither reads nor writes for this long.
const STALL: Duration = Duration::from_secs(60);
/// The time that a client which is being closed gets to finish writing.
const LINGER: Duration = Duration::from_secs(5);
/// Lingering ends early when the client is silent for this long.
const LINGER_SILENCE: Duration = Duration::from_secs(1);

/// A blocking command gets this long to finish after the client has closed its writing side. The
/// server cannot tell a client that still waits for replies from one that is gone.
pub(super) const HALF_CLOSE_GRACE: Duration = Duration::from_secs(1);

/// The time that a half-closed client gets to reach its first attempt. It is
/// short, because a client that gave up during a failover looks the same and must take nothing.
pub(super) const ARRIVAL_GRACE: Duration = Duration::from_millis(100);

/// The client has disconnected or is being dropped, so no further reply can be sent.
pub(super) struct Disconnected;

/// A client's stream with its input and output buffers.
pub(super) struct Socket {
    stream: Stream,
    entry: Arc<ClientEntry>,
    metrics: Arc<Metrics>,
    pub(super) memory: RequestMemory,
    /// The bytes that the parser works on.
    pub(super) input: BytesMut,
    /// Bytes that follow `input`, in chunks that are freed as they are consumed.
    read_ahead: VecDeque<BytesMut>,
    read_ahead_bytes: usize,
    close_searches: Arc<Pool>,
    /// For the input that was read ahead to find a close.
    searched: Option<Grant>,
    /// The limit on `input` and `read_ahead` together.
    pub(super) query_bytes_max: usize,
    mode: InputMode,
    /// The client has closed its writing side. It may still read.
    eof: bool,
    /// The end of the input or a reset has been read.
    has_input_ended: bool,
    /// The kernel reports the client's close, even while nothing reads from the stream.
    is_close_reported: bool,
    watch_timer: WatchTimer,
    /// Since when the current wait has been watching the stream without getting input.
    silent_since: Option<Instant>,
    /// See [`Self::has_given_up`].
    has_closed_late: bool,
    report: WriteReport,
    paused_input: PausedInput,
    /// A reply was abandoned, so no later one may be sent.
    is_broken: bool,
    pub(crate) out: OutputBuffer,
    /// The stream has taken all of `out` but not sent it yet, as happens with TLS.
    unflushed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum InputMode {
    Keep,
    /// Input is discarded because the connection is closing.
    Closing,
    /// Input is discarded because it exceeded the limit.
    Overflowed,
}

enum Transferred {
    Sent,
    Received,
}

/// A buffer doubles as it grows, except that one of a few MB grows little beyond its request.
fn make_room(input: &mut BytesMut, needed: usize) {
    let (len, step) = (input.len(), needed.clamp(INPUT_STEP / 4, INPUT_STEP));
    if !(INPUT_KEPT..INPUT_RECYCLED).contains(&len) {
        return input.reserve(step);
    }
    if input.capacity() - len < step {
        let growth = needed.saturating_add(INPUT_STEP / 4).clamp(len / 8, len);
        let old = std::mem::replace(input, BytesMut::with_capacity(len + growth));
        input.extend_from_slice(&old);
    }
}

impl Socket {
    pub(super) fn new(
        stream: Stream,
        entry: Arc<ClientEntry>,
        metrics: Arc<Metrics>,
        admission: Arc<Admission>,
        departed: Arc<DepartedClients>,
        clients: Arc<Clients>,
    ) -> Self {
        Socket {
            has_input_ended: false,
            is_close_reported: departed.watch(&entry, &stream),
            watch_timer: WatchTimer::default(),
            silent_since: None,
            has_closed_late: false,
            report: WriteReport::new(departed),
            paused_input: PausedInput::new(clients),
            close_searches: admission.close_searches.clone(),
            searched: None,
            memory: RequestMemory::new(admission, entry.clone()),
            stream,
            entry,
            metrics,
            input: BytesMut::new(),
            read_ahead: VecDeque::new(),
            read_ahead_bytes: 0,
            query_bytes_max: usize::MAX,
            mode: InputMode::Keep,
            eof: false,
            is_broken: false,
            out: OutputBuffer::new(),
            unflushed: false,
        }
    }

    /// Takes the stream and leaves a closed one.
    pub(super) fn take_stream(&mut self) -> Stream {
        // The timer belongs to the runtime that the connection leaves.
        self.watch_timer = WatchTimer::default();
        std::mem::replace(&mut self.stream, Box::new(tokio::io::duplex(1).0))
    }

    pub(super) fn set_stream(&mut self, stream: Stream) {
        self.stream = stream;
    }

    pub(super) fn is_close_reported(&self) -> bool {
        self.is_close_reported
    }

    pub(super) fn has_read_ahead(&self) -> bool {
        !self.read_ahead.is_empty()
    }

    /// Gives back the memory of the requests so far.
    #[inline]
    pub(super) fn end_requests(&mut self) {
        self.memory.reset();
        if !self.has_read_ahead() {
            self.searched = None;
        }
    }

    /// Gives back what others may queue for, before a wait for the client.
    fn release_grants(&mut self) {
        self.memory.release();
        self.searched = None;
    }

    pub(super) fn is_half_closed(&self) -> bool {
        self.eof
    }

    /// Whether the client has stopped waiting for replies. One that only closes its writing side does so
    /// right behind its last request.
    pub(super) fn has_given_up(&self) -> bool {
        let kernel_silence = || self.stream.socket().and_then(silence::before_close);
        self.has_closed_late
            || self.is_broken
            || self.entry.cancellation.is_closed() && kernel_silence() >= Some(ARRIVAL_GRACE)
    }

    /// Begins a new wait. The stream may not have been watched since the last one.
    pub(super) fn forget_silence(&mut self) {
        self.silent_since = None;
    }

    pub(super) fn has_overflowed(&self) -> bool {
        self.mode == InputMode::Overflowed
    }

    /// Drops all unprocessed input, now and in future, because it exceeds the limit.
    pub(super) fn overflow(&mut self) {
        let (client, limit) = (&self.entry.addr, self.query_bytes_max);
        tracing::warn!(%client, limit, "closing a client that exceeded the query buffer limit");
        self.discard_input(InputMode::Overflowed);
    }

    fn discard_input(&mut self, mode: InputMode) {
        self.mode = mode;
        self.input = BytesMut::new();
        self.read_ahead = VecDeque::new();
        self.set_read_ahead_bytes(0);
    }

    fn set_read_ahead_bytes(&mut self, bytes: usize) {
        self.read_ahead_bytes = bytes;
        self.report_buffers();
    }

    /// Updates the sizes that CLIENT LIST shows.
    pub(super) fn report_buffers(&self) {
        let buffers = &self.entry.buffers;
        let free = self.input.capacity() - self.input.len();
        buffers.query.store(self.unprocessed_bytes(), Relaxed);
        buffers.query_free.store(free, Relaxed);
        buffers.output.store(self.out.len(), Relaxed);
        self.entry.inbox.report_unsent(self.out.len());
        buffers
            .output_free
            .store(self.out.spare_capacity(), Relaxed);
    }

    /// Updates CLIENT LIST for a command that may take long.
    pub(super) fn report_running(&self, request: &Request) {
        self.report_buffers();
        let mut info = self.entry.info();
        info.command = request.spec.name;
        info.command_bytes = request.bytes();
        info.last = Instant::now();
    }

    fn unprocessed_bytes(&self) -> usize {
        self.input.len() + self.read_ahead_bytes
    }

    fn is_full(&self) -> bool {
        !self.eof && self.unprocessed_bytes() > self.query_bytes_max
    }

    /// Moves one chunk that was read ahead to `input`. Returns false if there is none.
    pub(super) fn fill_from_read_ahead(&mut self) -> bool {
        let Some(chunk) = self.read_ahead.pop_front() else {
            return false;
        };
        self.set_read_ahead_bytes(self.read_ahead_bytes - chunk.len());
        self.input.unsplit(chunk);
        true
    }

    /// Takes the first `len` bytes of the input.
    pub(super) fn take_request(&mut self, len: usize) -> Bytes {
        let request = self.input.split_to(len).freeze();
        if len > INPUT_KEPT {
            self.input = BytesMut::from(&self.input[..]);
        }
        request
    }

    /// Reads from the stream into `input`, whose request lacks at least `needed` bytes.
    pub(super) fn poll_fill(
        &mut self,
        cx: &mut Context<'_>,
        needed: usize,
    ) -> Poll<Result<(), Disconnected>> {
        debug_assert!(self.read_ahead.is_empty(), "input would be reordered");
        make_room(&mut self.input, needed);
        self.report_buffers();
        self.poll_read(cx, needed)
    }

    /// Adds to `input` what has already arrived, and returns whether there was any. The next wait for
    /// input finds the end of the stream again.
    pub(super) fn try_fill(&mut self, needed: usize) -> bool {
        if self.mode != InputMode::Keep {
            return false;
        }
        if self.fill_from_read_ahead() {
            return true;
        }
        // Pending requests share the buffer, so more room would usually be a new one for nothing.
        if self.input.capacity() - self.input.len() <= needed {
            make_room(&mut self.input, needed);
        }
        matches!(
            poll_fn(|cx| self.poll_read(cx, needed)).now_or_never(),
            Some(Ok(()))
        )
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, needed: usize) -> Poll<Result<(), Disconnected>> {
        let is_paused = self.reads_in_pause();
        // Later requests wait in the kernel instead of filling a large buffer.
        let mut room = (&mut self.input).limit(needed.max(INPUT_KEPT));
        let read = ready!(pin!(self.stream.read_buf(&mut room)).poll(cx));
        let Ok(count @ 1..) = read else {
            self.record_close(read.is_err());
            return Poll::Ready(Err(Disconnected));
        };
        if is_paused {
            self.count_paused_input(count);
        }
        self.report.input_keys = None;
        self.silent_since = None;
        self.metrics.input_bytes.fetch_add(count as u64, Relaxed);
        Poll::Ready(Ok(()))
    }

    fn poll_read_ahead(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Disconnected>> {
        let is_paused = self.reads_in_pause();
        let partial = self.read_ahead.pop_back_if(|last| last.len() < INPUT_STEP);
        let mut chunk = partial.unwrap_or_else(|| BytesMut::with_capacity(INPUT_STEP));
        let read = pin!(self.stream.read_buf(&mut chunk)).poll(cx);
        let keep = self.mode == InputMode::Keep;
        if keep && !chunk.is_empty() {
            self.read_ahead.push_back(chunk);
        }
        let Poll::Ready(read) = read else {
            self.silent_since.get_or_insert_with(Instant::now);
            return Poll::Pending;
        };
        if !matches!(read, Ok(1..)) {
            self.record_close(read.is_err());
        }
        let count = read.map_err(|_| Disconnected)?;
        self.silent_since = None;
        if is_paused {
            self.count_paused_input(count);
        }
        if keep && count > 0 {
            self.set_read_ahead_bytes(self.read_ahead_bytes + count);
            self.report.input_keys = None;
            self.report_rest();
        }
        self.eof = count == 0;
        self.metrics.input_bytes.fetch_add(count as u64, Relaxed);
        Poll::Ready(Ok(()))
    }

    fn record_close(&mut self, is_reset: bool) {
        if !std::mem::replace(&mut self.has_input_ended, true) {
            self.has_closed_late = is_reset
                || self
                    .silent_since
                    .is_some_and(|since| since.elapsed() >= ARRIVAL_GRACE);
            self.report.departed.record_close(&self.entry);
            self.report_rest();
        }
        self.memory.report_closed();
    }

    fn has_output(&self) -> bool {
        !self.out.is_empty() || self.unflushed
    }

    /// Ready once some output has moved on. The flush is part of it, so that a blocked flush also
    /// reads ahead, times out and notices a kill.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Disconnected>> {
        if !self.is_broken && ready!(self.poll_write_and_flush(cx)).is_ok() {
            return Poll::Ready(Ok(()));
        }
        self.is_broken = true;
        if self.entry.cancellation.is_cancelled() || !self.has_pending_writes() {
            return Poll::Ready(Err(Disconnected));
        }
        // The writes that have been read are still executed.
        self.out = OutputBuffer::new();
        self.unflushed = false;
        Poll::Ready(Ok(()))
    }

    fn poll_write_and_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Disconnected>> {
        let writes = !self.out.is_empty();
        if writes {
            ready!(self.poll_write(cx))?;
        }
        if self.out.is_empty() {
            let flushed = Pin::new(&mut self.stream).poll_flush(cx);
            self.unflushed = flushed.map_err(|_| Disconnected)?.is_pending();
        }
        match writes || !self.unflushed {
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Disconnected>> {
        let stream = Pin::new(&mut self.stream);
        // Most output is one slice, and a plain write is cheaper than a vectored one.
        let written = if self.out.is_one_piece() {
            stream.poll_write(cx, self.out.chunk())
        } else {
            let mut slices = [IoSlice::new(&[]); WRITE_SLICES_MAX];
            let count = self.out.chunks_vectored(&mut slices);
            stream.poll_write_vectored(cx, &slices[..count])
        };
        let Ok(count @ 1..) = ready!(written) else {
            return Poll::Ready(Err(Disconnected));
        };
        self.out.advance(count);
        self.report_buffers();
        self.metrics.output_bytes.fetch_add(count as u64, Relaxed);
        Poll::Ready(Ok(()))
    }

    /// Waits for one write or, with `read_ahead`, one read. Fails when the client is killed, or has
    /// fallen too far behind its push messages.
    async fn transfer(&mut self, read_ahead: bool) -> Result<Transferred, Disconnected> {
        poll_fn(|cx| {
            self.entry.waker.register(cx.waker());
            if self.entry.is_killed() {
                return Poll::Ready(Err(Disconnected));
            }
            if self.has_output() && self.poll_send(cx)?.is_ready() {
                return Poll::Ready(Ok(Transferred::Sent));
            }
            if self.has_output() && self.entry.inbox.has_overflown() {
                tracing::warn!(client = %self.entry.addr, "closing a slow subscriber");
                return Poll::Ready(Err(Disconnected));
            }
            if read_ahead && !self.eof {
                return self.poll_read_ahead(cx).map_ok(|()| Transferred::Received);
            }
            Poll::Pending
        })
        .await
    }

    /// Like [`Self::transfer`], reading ahead within the query buffer limit.
    async fn transfer_within_limit(&mut self) -> Result<Transferred, Disconnected> {
        if !self.is_full() {
            return self.transfer(true).await;
        }
        let sent = timeout(OVERFLOW_AFTER, self.transfer(false)).await;
        sent.unwrap_or_else(|_| {
            self.overflow();
            Ok(Transferred::Received)
        })
    }

    /// Writes all pending output.
    pub(super) async fn flush(&mut self) -> Result<(), Disconnected> {
        // Most replies fit into the kernel's buffer and need no timer.
        if self.has_output() {
            poll_fn(|cx| self.poll_send(cx))
                .now_or_never()
                .transpose()?;
        }
        while self.has_output() {
            let activity = self.begin_blocked_send();
            Box::pin(self.send_blocked()).await?;
            self.end_blocked_send(activity);
        }
        self.entry.record_flush();
        Ok(())
    }

    pub(super) async fn flush_if_large(&mut self) -> Result<(), Disconnected> {
        if self.out.len() >= FLUSH_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Waits until some output is written, reading ahead meanwhile.
    async fn send_blocked(&mut self) -> Result<(), Disconnected> {
        self.release_grants();
        self.report_buffers();
        if let Ok(sent) = timeout(READ_AHEAD_AFTER, self.transfer(false)).await {
            return sent.map(|_| ());
        }
        let mut deadline = self.stall_deadline();
        while Instant::now() < deadline {
            // Discarded input is no progress, or a client that only writes would never be closed.
            let input_counts = self.mode == InputMode::Keep;
            match timeout_at(deadline, self.transfer_within_limit()).await {
                Ok(Ok(Transferred::Sent)) => return Ok(()),
                Ok(Ok(Transferred::Received)) if input_counts => deadline = self.stall_deadline(),
                // The output limit decides how long a subscriber may pause.
                Err(_) if input_counts && self.entry.kind() == ClientKind::PubSub => {
                    deadline = self.stall_deadline();
                }
                Ok(Ok(Transferred::Received)) | Err(_) => {}
                Ok(Err(error)) => return Err(error),
            }
        }
        tracing::warn!(client = %self.entry.addr, "closing a client that does not read its replies");
        Err(Disconnected)
    }

    fn stall_deadline(&self) -> Instant {
        Instant::now() + if self.has_overflowed() { LINGER } else { STALL }
    }

    /// Writes the remaining replies and shuts the stream down.
    ///
    /// Closing with unread input resets the connection, which destroys replies in flight. So the
    /// input of a client that was still writing is drained first.
    pub(super) async fn close(&mut self) -> Result<(), Disconnected> {
        self.release_grants();
        let was_writing = self.has_overflowed() || self.unprocessed_bytes() > 0;
        if !self.has_overflowed() {
            self.discard_input(InputMode::Closing);
        }
        self.end_writes();
        self.set_activity(Activity::Waiting);
        self.flush().await?;
        // TLS writes a last record, which can block.
        let Ok(Ok(())) = timeout(LINGER, self.stream.shutdown()).await else {
            return Err(Disconnected);
        };
        let deadline = Instant::now() + LINGER;
        while was_writing && !self.eof && Instant::now() < deadline {
            match timeout(LINGER_SILENCE, self.transfer(true)).await {
                Ok(drained) => drained?,
                Err(_) => break,
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_grows_with_what_arrives_and_ends_near_its_request() {
        for size in [600_000, 1_050_000, 4_200_000] {
            let mut input = BytesMut::new();
            while let needed @ 1.. = size - input.len() {
                make_room(&mut input, needed);
                assert!(input.capacity() <= 2 * (input.len() + INPUT_STEP));
                input.put_bytes(0, needed.min(10_000));
            }
            assert!(input.capacity() <= size + size / 8, "{size}");
        }
    }
}
