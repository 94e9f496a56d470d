//! Measures how long the engine takes for the flusher's jobs.

use std::time::Duration;

use tokio::time::Instant;

/// Smaller flushes are dominated by fixed costs and say nothing about throughput.
const SAMPLE_BYTES_MIN: usize = 8 << 20;

/// The assumed seconds per byte until the first measurement.
const BYTE_FIRST_S: f64 = 1.0 / (64 << 20) as f64;

/// One write counts at most this much, so that a hang is soon forgotten.
const WRITE_TIME_MAX: Duration = Duration::from_secs(1);

/// An engine may report any size.
const REWRITE_TIME_MAX: Duration = Duration::from_hours(24);

/// Moving averages, and the running job.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct EngineSpeed {
    /// The seconds per flushed byte.
    byte_s: Option<f64>,
    write_time: Duration,
    /// The seconds per merged change.
    merge_s: f64,
    job: Option<RunningJob>,
}

#[derive(Debug, Clone, Copy)]
struct RunningJob {
    began: Instant,
    written_bytes: usize,
}

impl EngineSpeed {
    /// A checkpoint counts from its request, since writes wait for it from then on.
    pub(super) fn job_began(&mut self, now: Instant) {
        self.job.get_or_insert(RunningJob {
            began: now,
            written_bytes: 0,
        });
    }

    pub(super) fn job_ended(&mut self, now: Instant) {
        if let Some(job) = self.job.take()
            && job.written_bytes >= SAMPLE_BYTES_MIN
        {
            let byte_s = (now - job.began).as_secs_f64() / job.written_bytes as f64;
            self.byte_s = Some(f64::midpoint(self.byte_s.unwrap_or(byte_s), byte_s));
        }
    }

    pub(super) fn is_working(&self) -> bool {
        self.job.is_some()
    }

    /// Records one write to the engine.
    pub(super) fn written(&mut self, bytes: usize, time: Duration) {
        self.write_time = (3 * self.write_time + time.min(WRITE_TIME_MAX)) / 4;
        if let Some(job) = &mut self.job {
            job.written_bytes += bytes;
        }
    }

    /// Records one step of a merge.
    pub(super) fn merged(&mut self, changes: usize, time: Duration) {
        if changes > 0 {
            self.merge_s = f64::midpoint(self.merge_s, time.as_secs_f64() / changes as f64);
        }
    }

    /// The time until the running job ends, if its current write has `flushing_bytes`. An overdue
    /// job, as with a cold cache, is assumed to need as long again as it is overdue.
    pub(super) fn time_left(&self, flushing_bytes: usize, now: Instant) -> Duration {
        let Some(job) = self.job else {
            return Duration::ZERO;
        };
        let bytes = job.written_bytes + flushing_bytes;
        let expected = Duration::from_secs_f64(self.byte_s.unwrap_or(BYTE_FIRST_S) * bytes as f64);
        let elapsed = now.saturating_duration_since(job.began);
        expected.abs_diff(elapsed).max(expected / 8)
    }

    pub(super) fn time_of_writes(&self, writes: f64) -> Duration {
        self.write_time.mul_f64(writes)
    }

    /// The time of the engine's own merges, which read and write so many bytes.
    pub(super) fn time_to_rewrite(&self, bytes: u64) -> Duration {
        let seconds = 2.0 * self.byte_s.unwrap_or(BYTE_FIRST_S) * bytes as f64;
        Duration::from_secs_f64(seconds.min(REWRITE_TIME_MAX.as_secs_f64()))
    }

    pub(super) fn time_to_merge(&self, changes: usize) -> Duration {
        Duration::from_secs_f64(self.merge_s * changes as f64)
    }
}
