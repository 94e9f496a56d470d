//! CLIENT PAUSE: holds commands until a deadline or CLIENT UNPAUSE.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::env::Watched as _;

/// The end of each kind of pause.
#[derive(Debug, Default, Clone, Copy)]
struct Deadlines {
    /// When the last pause began. One that is extended keeps that time.
    began: Option<Instant>,
    all: Option<Instant>,
    writes: Option<Instant>,
}

impl Deadlines {
    /// Until when a command is held; `None` if it may run now.
    fn holding(self, writes: bool) -> Option<Instant> {
        let until = self.all.max(self.writes.filter(|_| writes));
        until.filter(|until| *until > Instant::now())
    }
}

/// A pause that was in effect at some moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunningPause {
    pub(crate) began: Instant,
    holds_reads: bool,
}

impl RunningPause {
    pub(crate) fn holds(self, writes: bool) -> bool {
        writes || self.holds_reads
    }
}

/// The state of CLIENT PAUSE on this node.
#[derive(Debug, Default)]
pub(crate) struct Pause {
    deadlines: watch::Sender<Deadlines>,
    /// Checked for every command, so it avoids the channel's lock.
    any: AtomicBool,
}

impl Pause {
    /// Pauses writes, or all commands. This never shortens a running pause.
    pub(crate) fn begin(&self, time: Duration, all: bool) {
        self.any.store(true, Ordering::Relaxed);
        self.deadlines.send_modify(|deadlines| {
            if deadlines.holding(true).is_none() {
                deadlines.began = Some(Instant::now());
            }
            let until = match all {
                true => &mut deadlines.all,
                false => &mut deadlines.writes,
            };
            *until = (*until).max(Some(Instant::now() + time));
        });
    }

    pub(crate) fn end(&self) {
        self.deadlines.send_modify(|deadlines| {
            deadlines.all = None;
            deadlines.writes = None;
        });
        self.any.store(false, Ordering::Relaxed);
    }

    /// Whether a pause may be in effect.
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Whether a command would wait at this moment.
    pub(crate) fn holds(&self, writes: bool) -> bool {
        self.deadlines.current().holding(writes).is_some()
    }

    /// The pause that is in effect at this moment.
    #[inline]
    pub(crate) fn running(&self) -> Option<RunningPause> {
        if !self.any() {
            return None;
        }
        let deadlines = self.deadlines.current();
        deadlines.holding(true)?;
        Some(RunningPause {
            began: deadlines.began?,
            holds_reads: deadlines.holding(false).is_some(),
        })
    }

    /// Waits until a command may run.
    pub(crate) async fn over(&self, writes: bool) {
        let mut changes = self.deadlines.subscribe();
        loop {
            let Some(until) = changes.borrow_and_update().holding(writes) else {
                return;
            };
            // Check again after the deadline or a change.
            let _ = timeout_at(until, changes.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_by_time_or_by_unpause() {
        let pause = Pause::default();
        assert!(!pause.holds(true));
        pause.begin(Duration::from_secs(5), false);
        assert!(pause.holds(true) && !pause.holds(false));
        let began = Instant::now();
        pause.over(false).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        pause.over(true).await;
        assert_eq!(began.elapsed().as_secs(), 5);
        pause.begin(Duration::from_secs(5), true);
        pause.end();
        pause.over(true).await;
        assert_eq!(began.elapsed().as_secs(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn each_kind_of_pause_has_its_own_end() {
        for (pauses, reads_ms, writes_ms) in [
            ([(200, true), (3000, false)], 200, 3000),
            ([(3000, false), (200, true)], 200, 3000),
            ([(3000, true), (200, false)], 3000, 3000),
            ([(3000, true), (200, true)], 3000, 3000),
            ([(3000, false), (200, false)], 0, 3000),
        ] {
            let (pause, began) = (Pause::default(), Instant::now());
            for (ms, all) in pauses {
                pause.begin(Duration::from_millis(ms), all);
            }
            pause.over(false).await;
            assert_eq!(began.elapsed().as_millis(), reads_ms, "{pauses:?}");
            pause.over(true).await;
            assert_eq!(began.elapsed().as_millis(), writes_ms, "{pauses:?}");
        }
    }
}
