//! Background writeback of redb's file.
//!
//! With many keys nearly every change dirties its own page. A thread writes those pages back while
//! redb continues, which overlaps CPU and disk time and leaves little for the sync.
//!
//! Writes wait when the thread falls behind. Otherwise a system-wide `sync` could block the Raft
//! log for seconds.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use kvd_plugin_api::write_out_yielding;

use crate::dirty_pages::DirtyPages;

/// Writeback starts above this many dirty bytes, since redb writes only roughly in file order.
const BEHIND: u64 = 16 << 20;

/// Changes block above this many dirty bytes.
const BEHIND_MAX: u64 = 32 << 20;

/// The writeback thread, and what it has left to write.
#[derive(Debug)]
pub(crate) struct WriteBehind {
    writeback: Arc<Writeback>,
    thread: Option<JoinHandle<()>>,
}

/// The file's dirty ranges.
#[derive(Debug, Default)]
pub(crate) struct Writeback {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    dirty: DirtyPages,
    /// The number of running syncs, which write back the rest themselves.
    syncs: usize,
    has_ended: bool,
    /// The thread's failure, until a change reports it.
    failure: Option<io::Error>,
}

impl Writeback {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&'a self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        { self.changed.wait(state) }.unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next piece to write back; `None` when the thread must stop.
    fn piece(&self) -> Option<Range<u64>> {
        let mut state = self.lock();
        loop {
            if state.has_ended {
                return None;
            }
            if state.syncs == 0 && state.dirty.bytes() > BEHIND {
                let piece = state.dirty.take_piece();
                if state.dirty.bytes() <= BEHIND_MAX {
                    self.changed.notify_all();
                }
                return piece;
            }
            state = self.wait(state);
        }
    }

    /// Blocks while too much is dirty. Must not be called by a reader or under redb's locks.
    ///
    /// Fails after a writeback has failed. The cache may evict those pages, and redb would then read
    /// their old contents.
    pub(crate) fn room(&self) -> io::Result<()> {
        let mut state = self.lock();
        while state.syncs == 0 && state.dirty.bytes() > BEHIND_MAX {
            state = self.wait(state);
        }
        state.failure.take().map_or(Ok(()), Err)
    }
}

impl WriteBehind {
    /// Starts writing back the ranges of `file` that are reported to [`written`](Self::written).
    pub(crate) fn start(file: File) -> io::Result<Self> {
        let writeback = Arc::<Writeback>::default();
        let known = Arc::clone(&writeback);
        let follow = move || {
            while let Some(piece) = known.piece() {
                // A failure here also fails the next sync, which uses another descriptor.
                if let Err(error) = write_out_yielding(&file, piece) {
                    known.lock().failure = Some(error);
                }
            }
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "it lives as long as the file, and a plugin owns its threads"
        )]
        let thread = thread::Builder::new()
            .name("kvd-redb-write".to_owned())
            .spawn(follow)?;
        Ok(WriteBehind {
            writeback,
            thread: Some(thread),
        })
    }

    pub(crate) fn writeback(&self) -> Arc<Writeback> {
        Arc::clone(&self.writeback)
    }

    /// Records a write of `len` bytes at `offset`.
    pub(crate) fn written(&self, offset: u64, len: usize) {
        let mut state = self.writeback.lock();
        let was_due = state.dirty.bytes() > BEHIND;
        state.dirty.add(offset, len as u64);
        if !was_due && state.dirty.bytes() > BEHIND {
            self.writeback.changed.notify_all();
        }
    }

    /// The remaining dirty pieces, for a sync. The thread pauses until the result is dropped.
    pub(crate) fn rest(&self) -> Rest<'_> {
        self.writeback.lock().syncs += 1;
        Rest(&self.writeback)
    }
}

impl Drop for WriteBehind {
    fn drop(&mut self) {
        self.writeback.lock().has_ended = true;
        self.writeback.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // It does not panic, and nothing depends on it.
            drop(thread.join());
        }
    }
}

/// The pieces that a sync writes.
pub(crate) struct Rest<'a>(&'a Writeback);

impl Iterator for Rest<'_> {
    type Item = Range<u64>;

    fn next(&mut self) -> Option<Range<u64>> {
        self.0.lock().dirty.take_piece()
    }
}

impl Drop for Rest<'_> {
    fn drop(&mut self) {
        self.0.lock().syncs -= 1;
        self.0.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: u64 = 512 << 10;

    fn start() -> WriteBehind {
        WriteBehind::start(tempfile::tempfile().unwrap()).unwrap()
    }

    #[test]
    fn thread_writes_back_the_excess_and_a_sync_takes_the_rest() {
        let behind = start();
        let parts = 2 * BEHIND / PART;
        for part in 0..parts {
            behind.written(part * PART, PART as usize);
        }
        while behind.writeback.lock().dirty.bytes() > BEHIND {
            thread::yield_now();
        }
        let mut rest = behind.rest();
        let left = rest.by_ref().map(|piece| piece.end - piece.start);
        assert_eq!(left.sum::<u64>(), BEHIND);
        behind.written(0, 2 * BEHIND as usize);
        assert_eq!(rest.next(), Some(0..PART), "the thread left it to the sync");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_failed_writeback_fails_the_next_change() {
        let (_reader, pipe) = io::pipe().unwrap();
        let behind = WriteBehind::start(std::os::fd::OwnedFd::from(pipe).into()).unwrap();
        behind.written(0, 2 * BEHIND_MAX as usize);
        assert!(behind.writeback.room().is_err());
    }

    #[test]
    fn changes_block_on_a_large_backlog_except_during_a_sync() {
        let behind = start();
        behind.written(0, 64 * BEHIND_MAX as usize);
        behind.writeback.room().unwrap();
        assert!(behind.writeback.lock().dirty.bytes() <= BEHIND_MAX);
        let _rest = behind.rest();
        behind.written(0, 2 * BEHIND_MAX as usize);
        behind.writeback.room().unwrap();
        assert!(behind.writeback.lock().dirty.bytes() > BEHIND_MAX);
    }
}
