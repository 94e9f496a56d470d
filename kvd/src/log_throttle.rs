//! Keeps outsiders from flooding the log.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

/// Rate-limits log lines: the same line once a minute, different ones a few times a second.
pub(crate) struct Throttle {
    per_second: u32,
    state: Mutex<Said>,
}

#[derive(Default)]
struct Said {
    since: Option<Instant>,
    count: u32,
    held_back: u64,
    lines: VecDeque<(Instant, String)>,
}

impl Throttle {
    /// How long a repeated line is suppressed.
    const REPEAT_AFTER: Duration = Duration::from_secs(60);
    /// The number of distinct lines that are tracked.
    const LINES_MAX: usize = 64;

    pub(crate) fn new(per_second: u32) -> Self {
        Throttle {
            per_second,
            state: Mutex::default(),
        }
    }

    /// `None` to suppress the line, or the number of lines suppressed since the last one.
    pub(crate) fn pass(&self, line: String) -> Option<u64> {
        let now = Instant::now();
        let said = &mut *self.state.locked();
        said.lines
            .retain(|(at, _)| now.duration_since(*at) < Self::REPEAT_AFTER);
        let repeated = said.lines.iter().any(|(_, known)| *known == line);
        if said
            .since
            .is_none_or(|since| now.duration_since(since) >= Duration::from_secs(1))
        {
            (said.since, said.count) = (Some(now), 0);
        }
        if repeated || said.count >= self.per_second {
            said.held_back += 1;
            return None;
        }
        said.count += 1;
        if said.lines.len() == Self::LINES_MAX {
            said.lines.pop_front();
        }
        said.lines.push_back((now, line));
        Some(std::mem::take(&mut said.held_back))
    }
}
