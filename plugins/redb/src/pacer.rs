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

/// The assumed minimum write time of a sync: the next may write more than the last, and the first
/// has no history.
const WRITING_MIN: Duration = Duration::from_secs(1);

/// Tracks the engine's idle time, and the time of its writeback.
#[derive(Debug)]
pub(crate) struct Pacer {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// When the last piece of work ended.
    idle_from: Instant,
    /// The time spent since the last sync began.
    spent: Spent,
    /// The pause after each range, as a multiple of its write time.
    pause: f64,
}

/// How the time between two syncs was spent, excluding CPU time.
#[derive(Debug, Default, Clone, Copy)]
struct Spent {
    /// Time without work, including pauses.
    idle: Duration,
    /// Time that a sync spent writing.
    writing: Duration,
}

impl Spent {
    /// The next sync's pause factor. Pauses take half of the spare time, so that they shrink when
    /// it runs out, and are never longer than the writes.
    fn pause(self) -> f64 {
        let writing = self.writing.max(WRITING_MIN);
        (self.idle.as_secs_f64() / writing.as_secs_f64() / 2.0).min(1.0)
    }
}

#[expect(clippy::disallowed_methods, reason = "measures real disk time")]
fn now() -> Instant {
    Instant::now()
}

impl Pacer {
    pub(crate) fn new() -> Self {
        Pacer {
            state: Mutex::new(State {
                idle_from: now(),
                spent: Spent::default(),
                pause: 0.0,
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work`, counting the time since the previous work as idle.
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

    /// The same for a sync; also sets the pause for its [writeback](Self::write_out).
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

    /// Writes back pieces of `file`, with the current pause.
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

    /// The pause after `syncs` syncs that each write for a second, `period` seconds apart unless
    /// they run late.
    fn pause_after(syncs: u32, period: f64) -> f64 {
        // The first sync after a start does not pause.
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
    fn syncs_pause_only_when_the_engine_has_idle_time() {
        assert_eq!(pause_after(0, 1.0), 0.0);
        assert_eq!(pause_after(10, 10.0), 1.0);
        assert!(pause_after(10, 1.0) < 0.01);
        let between = pause_after(10, 2.0);
        assert!((0.4..0.6).contains(&between), "{between}");
    }
}
