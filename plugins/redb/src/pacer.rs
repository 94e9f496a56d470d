//! Paces writeback according to the engine's idle time.
//!
//! Pauses let the Raft log's syncs through, which clients wait for. When the engine itself is the
//! bottleneck they would only slow clients down, so they shrink with the idle time.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kvd_plugin_api::write_out_pieces;

/// A sync is taken to write at least so long: the next one may have more to write than the last, and
/// of the first one nothing is known.
const WRITING_MIN: Duration = Duration::from_secs(1);

/// Tracks the engine's idle time and writeback time.
#[derive(Debug)]
pub(crate) struct Pacer(Mutex<State>);

#[derive(Debug)]
struct State {
    /// It has had nothing to do since then.
    idle_from: Instant,
    /// Of the time since the last sync began.
    spent: Spent,
    /// The pause after each range, as a multiple of its write time.
    pause: f64,
}

/// A stretch of time from one sync to the next, but for what the processor took.
#[derive(Debug, Default, Clone, Copy)]
struct Spent {
    /// Without work, and in pauses.
    idle: Duration,
    /// While a sync wrote.
    writing: Duration,
}

impl Spent {
    /// How long the next sync may pause: half of what there was to spare, so that pauses become
    /// shorter as soon as they leave nothing; and at most as long as it writes.
    fn pause(self) -> f64 {
        let writing = self.writing.max(WRITING_MIN);
        (self.idle.as_secs_f64() / writing.as_secs_f64() / 2.0).min(1.0)
    }
}

#[expect(clippy::disallowed_methods, reason = "what a disk takes is real time")]
fn now() -> Instant {
    Instant::now()
}

impl Pacer {
    pub(crate) fn new() -> Self {
        Pacer(Mutex::new(State {
            idle_from: now(),
            spent: Spent::default(),
            pause: 0.0,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the time that `work` takes.
    pub(crate) fn work<T>(&self, work: impl FnOnce() -> T) -> T {
        {
            let mut state = self.lock();
            let idle = state.idle_from.elapsed();
            state.spent.idle += idle;
        }
        let done = work();
        self.lock().idle_from = now();
        done
    }

    /// The same for a sync, which is going to [write files out](Self::write_out).
    pub(crate) fn sync<T>(&self, sync: impl FnOnce() -> T) -> T {
        self.work(|| {
            {
                let mut state = self.lock();
                state.pause = std::mem::take(&mut state.spent).pause();
            }
            sync()
        })
    }

    /// The pause after each range, as a multiple of its write time.
    pub(crate) fn pause(&self) -> f64 {
        self.lock().pause
    }

    /// Writes pieces of `file` out, with the pauses that there is time for.
    pub(crate) fn write_out(
        &self,
        file: &File,
        pieces: impl IntoIterator<Item = Range<u64>>,
    ) -> io::Result<()> {
        let began = now();
        let writing = write_out_pieces(file, pieces, self.pause())?;
        let mut state = self.lock();
        state.spent.writing += writing;
        state.spent.idle += began.elapsed().saturating_sub(writing);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Syncs that write for a second each, `period` seconds apart where they are not late.
    fn pause_after(syncs: u32, period: f64) -> f64 {
        // What a start has left is stored at once.
        let mut pause = Spent::default().pause();
        for _ in 0..syncs {
            let spent = Spent {
                idle: Duration::from_secs_f64(pause.max(period - 1.0)),
                writing: Duration::from_secs(1),
            };
            pause = spent.pause();
        }
        pause
    }

    #[test]
    fn syncs_pause_where_there_is_time_for_it_and_not_where_writes_wait_for_them() {
        assert_eq!(pause_after(0, 1.0), 0.0);
        assert_eq!(pause_after(10, 10.0), 1.0);
        assert!(pause_after(10, 1.0) < 0.01);
        let between = pause_after(10, 2.0);
        assert!((0.4..0.6).contains(&between), "{between}");
    }
}
