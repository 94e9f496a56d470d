//! A bounded queue of lines with a writer thread, so that a stalled reader blocks nothing else.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The queue drops its oldest lines above this size.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// The time allowed at exit for the backlog, and then again for the last line.
const FLUSH_TIME: Duration = Duration::from_secs(1);

/// The pause before retrying a full non-blocking pipe.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Callers together wait at most this long for their lines in each period. It is far less than an
/// election timeout, because the Raft thread logs too.
const WAIT_TIME_MAX: Duration = Duration::from_millis(100);
const WAIT_PERIOD: Duration = Duration::from_secs(1);

pub(crate) struct LineQueue {
    state: Mutex<State>,
    changed: Condvar,
    on_drop: fn(),
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Dropped lines that the output does not mention yet.
    unreported: u64,
    is_writing: bool,
    /// A wait has timed out, and the queue has not drained since.
    is_behind: bool,
    period_began: Option<Instant>,
    /// The time that callers have waited in this period.
    waited: Duration,
}

#[expect(
    clippy::disallowed_methods,
    reason = "the thread belongs to the process, not to a node"
)]
impl LineQueue {
    /// Starts the writer thread. `on_drop` is called once per lost line, and `notice` formats the
    /// line that replaces a run of them.
    pub(crate) fn start(
        mut out: impl Write + Send + 'static,
        on_drop: fn(),
        notice: fn(u64) -> String,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(LineQueue {
            state: Mutex::default(),
            changed: Condvar::new(),
            on_drop,
        });
        let writer = queue.clone();
        std::thread::Builder::new()
            .name("kvd-output".to_owned())
            .spawn(move || {
                loop {
                    writer.write_next(&mut out, notice);
                }
            })?;
        Ok(queue)
    }

    /// Queues a line, including its line end. Never waits for the output.
    pub(crate) fn push(&self, line: Vec<u8>) {
        let mut state = self.lock();
        state.bytes += line.len();
        state.lines.push_back(line);
        self.shrink(&mut state, QUEUE_BYTES_MAX);
        self.changed.notify_all();
    }

    /// Waits until the queued lines are written, unless the output is slow.
    pub(crate) fn wait_briefly(&self) {
        let (mut state, now) = (self.lock(), Instant::now());
        if state
            .period_began
            .is_none_or(|began| now - began >= WAIT_PERIOD)
        {
            state.period_began = Some(now);
            state.waited = Duration::ZERO;
        }
        if state.is_behind {
            return;
        }
        let left = WAIT_TIME_MAX.saturating_sub(state.waited);
        let waited = self
            .changed
            .wait_timeout_while(state, left, |state| state.is_busy());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        state.waited += now.elapsed();
        state.is_behind = state.is_busy();
    }

    /// Waits a bounded time for the queue to drain. A slow reader loses the backlog, so that it
    /// still gets the last line.
    pub(crate) fn flush(&self) {
        for _ in 0..2 {
            let waited = self
                .changed
                .wait_timeout_while(self.lock(), FLUSH_TIME, |state| state.is_busy());
            self.shrink(&mut waited.unwrap_or_else(PoisonError::into_inner).0, 0);
        }
    }

    /// Drops the oldest lines, but never the newest.
    fn shrink(&self, state: &mut State, bytes_max: usize) {
        while state.bytes > bytes_max && state.lines.len() > 1 {
            state.pop();
            state.unreported += 1;
            (self.on_drop)();
        }
    }

    fn write_next(&self, out: &mut impl Write, notice: fn(u64) -> String) {
        let waited = self
            .changed
            .wait_while(self.lock(), |state| state.lines.is_empty());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let (mut line, dropped) = (state.pop(), std::mem::take(&mut state.unreported));
        state.is_writing = true;
        drop(state);
        if dropped > 0 {
            line = [notice(dropped).into_bytes(), line].concat();
        }
        let mut rest = &line[..];
        while !rest.is_empty() {
            match out.write(rest).map_err(|error| error.kind()) {
                Ok(written @ 1..) => rest = &rest[written..],
                Err(io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                    std::thread::sleep(RETRY_PAUSE)
                }
                _ => break,
            }
        }
        let mut state = self.lock();
        if !rest.is_empty() {
            state.unreported += dropped + 1;
            (self.on_drop)();
        }
        state.is_writing = false;
        state.is_behind &= state.is_busy();
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_busy(&self) -> bool {
        self.is_writing || !self.lines.is_empty()
    }

    fn pop(&mut self) -> Vec<u8> {
        let line = self.lines.pop_front().unwrap_or_default();
        self.bytes -= line.len();
        line
    }
}
