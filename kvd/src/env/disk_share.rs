//! Shares the disk between the log and background work, by one rule.
//!
//! Background work reaches the disk in pieces of a few milliseconds, so a sync of the log waits for one
//! piece of each worker at most. A read that has waited for the disk is a piece too. After each piece,
//! the worker pauses in proportion to how much the log's syncs are slowed. It keeps a minimum share of
//! the time, which grows with its backlog. Without a slowed log there is no pause.
//!
//! The state belongs to the process, because a plugin's threads know no node.

use std::cell::Cell;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use kvd_core::lock::Locked as _;

use super::stopwatch;

/// The share of the time that work without a backlog gets, however slow the log is.
const SHARE_MIN: f64 = 0.25;

/// A stall of the disk is not followed by an equally long pause.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A shorter pause would cost more CPU time than it gives to the log.
const PAUSE_MIN: Duration = Duration::from_micros(100);

/// The log is idle after this time without a sync.
const IDLE_AFTER: Duration = Duration::from_millis(100);

/// Syncs vary by themselves. Only the time beyond this many quiet syncs is a delay.
const USUAL_FACTOR: u32 = 2;

/// The time of a quiet sync rises by this part with each slower one. So it follows a disk that has
/// changed, but not a burst of background work.
const QUIET_RISE_DIVISOR: u32 = 4096;

/// The averages follow about this many syncs.
const WINDOW: u32 = 8;

/// The engine's backlog is forgotten over this time. Merges follow the checkpoint that has ended it.
const BACKLOG_MEMORY: Duration = Duration::from_secs(10);

/// The backlog grows to its full size if writes wait for the engine for more than this part of the time.
const STALL_DIVISOR: u32 = 20;

/// The backlog of a [`BackgroundWork::Job`] grows with its age, since it holds a view or the log
/// meanwhile. After this time it no longer pauses.
const JOB_URGENT_AFTER: Duration = Duration::from_secs(300);

static LOG_SYNCS: Mutex<LogSyncs> = Mutex::new(LogSyncs::NONE);
static ENGINE_BACKLOG: Mutex<FadingBacklog> = Mutex::new(FadingBacklog::NONE);
static ENGINE_PIECES: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static THREAD_WORK: Cell<Option<BackgroundWork>> = const { Cell::new(None) };
}

/// Work that no write waits for. Its kind determines its backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackgroundWork {
    /// A checkpoint, a merge or a sweep.
    Engine,
    /// A large file or a long read, which was begun at this time of the stopwatch.
    Job { began: Duration },
    /// Work that must not pause.
    Urgent,
}

impl BackgroundWork {
    pub(crate) fn new_job() -> Self {
        BackgroundWork::Job { began: stopwatch() }
    }

    /// Runs `job`, whose reads of the engine yield to the log.
    pub(crate) fn run<T>(self, job: impl FnOnce() -> T) -> T {
        Self::inherit(Some(self), job)
    }

    /// The work that this thread does.
    pub(super) fn current() -> Option<Self> {
        THREAD_WORK.get()
    }

    /// Runs `job` as a part of another thread's work.
    pub(super) fn inherit<T>(work: Option<Self>, job: impl FnOnce() -> T) -> T {
        /// A pool's thread may outlive a panic.
        struct Restore(Option<BackgroundWork>);
        impl Drop for Restore {
            fn drop(&mut self) {
                THREAD_WORK.set(self.0);
            }
        }
        let _restore = Restore(THREAD_WORK.replace(work));
        job()
    }

    /// Pauses after a piece, which `took` so long.
    pub(crate) fn yield_after(self, took: Duration) {
        yield_to_log(took, self.backlog_at(stopwatch()));
    }

    fn backlog_at(self, now: Duration) -> f64 {
        match self {
            BackgroundWork::Engine => ENGINE_BACKLOG.locked().at(now),
            BackgroundWork::Job { began } => {
                now.saturating_sub(began).div_duration_f64(JOB_URGENT_AFTER)
            }
            BackgroundWork::Urgent => 1.0,
        }
    }
}

/// What this thread must call after a read that has waited, if it does background work.
pub(super) fn read_pacer() -> Option<fn(Duration)> {
    fn after_read(took: Duration) {
        if let Some(work) = BackgroundWork::current() {
            work.yield_after(took);
        }
    }
    BackgroundWork::current().map(|_| after_read as fn(Duration))
}

/// Records a sync of the log that a write has waited for. Returns the time of a sync on a quiet disk.
pub(crate) fn note_log_sync(took: Duration) -> Duration {
    let mut syncs = LOG_SYNCS.locked();
    syncs.add(took, stopwatch());
    syncs.quiet
}

/// Pauses after a piece of background work, which `took` so long. `backlog` is from 0 to 1, at which
/// the work never pauses.
#[expect(
    clippy::disallowed_methods,
    reason = "it leaves a real disk to the log"
)]
pub(crate) fn yield_to_log(took: Duration, backlog: f64) {
    let pause = LOG_SYNCS.locked().pause_after(took, backlog, stopwatch());
    if pause >= PAUSE_MIN {
        thread::sleep(pause);
    }
}

/// Records how far the engine is behind, from 0 to 1.
pub(crate) fn note_engine_backlog(backlog: f64) {
    if backlog > 0.0 {
        ENGINE_BACKLOG.locked().raise(backlog, stopwatch());
    }
}

/// Whether writes wait for the engine or for disk space now.
pub(crate) fn is_stalled() -> bool {
    ENGINE_BACKLOG.locked().stalls > 0
}

/// Writes wait for the engine until this is dropped. Its pauses would only delay them more.
pub(crate) struct EngineStall {
    began: Duration,
}

impl EngineStall {
    pub(crate) fn begin() -> Self {
        ENGINE_BACKLOG.locked().stalls += 1;
        EngineStall { began: stopwatch() }
    }
}

impl Drop for EngineStall {
    fn drop(&mut self) {
        let now = stopwatch();
        ENGINE_BACKLOG
            .locked()
            .end_stall(now.saturating_sub(self.began), now);
    }
}

/// Records a piece of a large file, which may explain slow syncs.
pub(crate) fn note_bulk_piece() {
    let mut syncs = LOG_SYNCS.locked();
    // A simulated log reports no sync, and shares no disk.
    syncs.bulk_piece_at = syncs.ended_at.map(|_| stopwatch());
}

/// Whether a piece of a large file has ended within this time.
pub(crate) fn had_bulk_piece_within(time: Duration) -> bool {
    let piece_at = LOG_SYNCS.locked().bulk_piece_at;
    piece_at.is_some_and(|at| stopwatch() < at + time)
}

/// What a plugin calls after each piece of its writeback.
pub(crate) fn after_engine_piece(took: Duration) {
    ENGINE_PIECES.fetch_add(1, Relaxed);
    BackgroundWork::Engine.yield_after(took);
}

/// The number of pieces that the engine has written back.
pub fn engine_pieces() -> u64 {
    ENGINE_PIECES.load(Relaxed)
}

/// The recent syncs of the log. Times are those of the [`stopwatch`].
struct LogSyncs {
    /// The end of the last one.
    ended_at: Option<Duration>,
    /// The time of a sync on a quiet disk.
    quiet: Duration,
    mean: Duration,
    mean_delay: Duration,
    /// The end of the last piece of a large file beside them.
    bulk_piece_at: Option<Duration>,
}

impl LogSyncs {
    const NONE: Self = LogSyncs {
        ended_at: None,
        quiet: Duration::ZERO,
        mean: Duration::ZERO,
        mean_delay: Duration::ZERO,
        bulk_piece_at: None,
    };

    fn add(&mut self, took: Duration, now: Duration) {
        let follow = |average: Duration, sample| (average * (WINDOW - 1) + sample) / WINDOW;
        self.quiet = if self.ended_at.is_none() {
            took
        } else if took < self.quiet {
            follow(self.quiet, took)
        } else {
            self.quiet + (self.quiet / QUIET_RISE_DIVISOR).max(Duration::from_nanos(1))
        };
        self.ended_at = Some(now);
        self.mean = follow(self.mean, took);
        let delay = took.saturating_sub(USUAL_FACTOR * self.quiet);
        self.mean_delay = follow(self.mean_delay, delay);
    }

    fn pause_after(&self, took: Duration, backlog: f64, now: Duration) -> Duration {
        let is_active = self.ended_at.is_some_and(|at| now < at + took + IDLE_AFTER);
        if !is_active || self.mean_delay.is_zero() {
            return Duration::ZERO;
        }
        let delayed_share = self.mean_delay.div_duration_f64(self.mean);
        let own_share = SHARE_MIN + (1.0 - SHARE_MIN) * backlog.clamp(0.0, 1.0);
        let factor = delayed_share * (1.0 - own_share) / own_share;
        took.mul_f64(factor).min(PAUSE_MAX)
    }
}

/// The highest recent backlog, which falls evenly to 0.
struct FadingBacklog {
    gone_at: Duration,
    /// The waits for the engine that are running.
    stalls: usize,
}

impl FadingBacklog {
    const NONE: Self = FadingBacklog {
        gone_at: Duration::ZERO,
        stalls: 0,
    };

    fn raise(&mut self, backlog: f64, now: Duration) {
        let gone_at = now + BACKLOG_MEMORY.mul_f64(backlog.min(1.0));
        self.gone_at = self.gone_at.max(gone_at);
    }

    fn end_stall(&mut self, took: Duration, now: Duration) {
        self.stalls -= 1;
        let gone_at = self.gone_at.max(now) + STALL_DIVISOR * took;
        self.gone_at = gone_at.min(now + BACKLOG_MEMORY);
    }

    fn at(&self, now: Duration) -> f64 {
        if self.stalls > 0 {
            return 1.0;
        }
        let left = self.gone_at.saturating_sub(now);
        left.div_duration_f64(BACKLOG_MEMORY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const PIECE: Duration = Duration::from_millis(5);

    /// A log whose syncs took a millisecond, and then `recent`. The last one ends at time 0.
    fn log_with(recent: Duration) -> LogSyncs {
        let mut syncs = LogSyncs::NONE;
        for took in [MS; 100].into_iter().chain([recent; 100]) {
            syncs.add(took, Duration::ZERO);
        }
        syncs
    }

    fn share_beside(syncs: &LogSyncs, backlog: f64) -> f64 {
        let pause = syncs.pause_after(PIECE, backlog, Duration::ZERO);
        PIECE.div_duration_f64(PIECE + pause)
    }

    #[test]
    fn work_slows_down_with_the_log_and_keeps_its_minimum_share() {
        let shares = [1, 2, 4, 10, 1000].map(|ms| share_beside(&log_with(ms * MS), 0.0));
        assert_eq!(shares[..2], [1.0, 1.0]);
        assert!(shares[1..].is_sorted_by(|a, b| a > b), "{shares:?}");
        assert!((SHARE_MIN..0.26).contains(&shares[4]), "{shares:?}");
    }

    #[test]
    fn the_minimum_share_grows_with_the_backlog() {
        let syncs = log_with(1000 * MS);
        for (backlog, share) in [(0.2, 0.4), (0.6, 0.7), (1.0, 1.0), (7.0, 1.0)] {
            assert!((share_beside(&syncs, backlog) - share).abs() < 0.01);
        }
    }

    #[test]
    fn an_idle_log_and_a_disk_that_is_always_slow_cause_no_pause() {
        assert_eq!(share_beside(&LogSyncs::NONE, 0.0), 1.0);
        let mut syncs = log_with(10 * MS);
        assert!(syncs.pause_after(PIECE, 0.0, 200 * MS).is_zero());
        for _ in 0..10_000 {
            syncs.add(10 * MS, Duration::ZERO);
        }
        assert_eq!(share_beside(&syncs, 0.0), 1.0);
    }

    #[test]
    fn the_backlog_of_a_job_grows_with_its_age() {
        let job = BackgroundWork::Job { began: MS };
        assert_eq!(job.backlog_at(MS), 0.0);
        assert_eq!(job.backlog_at(MS + JOB_URGENT_AFTER / 2), 0.5);
        assert_eq!(BackgroundWork::Urgent.backlog_at(MS), 1.0);
    }

    #[test]
    fn only_background_work_and_its_threads_pace_their_reads() {
        let threads = &crate::env::READ_THREADS;
        let paced_threads = || {
            let paced = AtomicU64::new(0);
            let count = || _ = paced.fetch_add((threads.read_pacer)().is_some().into(), Relaxed);
            (threads.each)(2, &|_| count());
            (threads.beside)(&mut || count(), &mut || count());
            paced.into_inner()
        };
        assert_eq!(BackgroundWork::Engine.run(paced_threads), 4);
        assert_eq!(paced_threads(), 0);
    }

    #[test]
    fn a_stall_is_followed_by_a_short_pause() {
        let stall = Duration::from_secs(60);
        let pause = log_with(stall).pause_after(stall, 0.0, stall);
        assert_eq!(pause, PAUSE_MAX);
    }

    #[test]
    fn a_backlog_fades_unless_it_is_raised_again() {
        let mut backlog = FadingBacklog::NONE;
        backlog.raise(3.0, Duration::ZERO);
        backlog.raise(0.1, BACKLOG_MEMORY / 2);
        assert_eq!(backlog.at(BACKLOG_MEMORY / 2), 0.5);
        assert_eq!(backlog.at(2 * BACKLOG_MEMORY), 0.0);
    }

    #[test]
    fn the_backlog_is_full_during_a_stall_and_after_a_long_one() {
        for (took, after) in [(50 * MS, 0.1), (60_000 * MS, 1.0)] {
            let mut backlog = FadingBacklog::NONE;
            backlog.stalls += 1;
            assert_eq!(backlog.at(took), 1.0);
            backlog.end_stall(took, took);
            assert_eq!(backlog.at(took), after);
        }
    }
}
