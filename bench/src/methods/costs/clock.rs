//! The CPU clock of a server. The ticks in `/proc` are too coarse for one pipeline.

use std::time::{Duration, Instant};
use std::{fs, io, thread};

use anyhow::{Context as _, Result};

/// How long a reading waits for a server that stays busy.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The process's CPU time, once none of its threads runs. The kernel updates a running thread's
/// time only at each tick.
pub(crate) fn cpu_time_at_rest(process: u32) -> Result<Duration> {
    let began = Instant::now();
    while is_running(process)? && began.elapsed() < WAIT_MAX {
        thread::sleep(Duration::from_micros(200));
    }
    cpu_time(process).with_context(|| format!("reading the CPU clock of process {process}"))
}

fn is_running(process: u32) -> Result<bool> {
    for task in fs::read_dir(format!("/proc/{process}/task"))? {
        // The thread may have ended since it was listed.
        let stat = fs::read_to_string(task?.path().join("stat")).unwrap_or_default();
        if stat
            .rsplit_once(") ")
            .is_some_and(|(_, fields)| fields.starts_with('R'))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The user and system time of all threads, including those that have ended.
#[expect(unsafe_code, reason = "rustix cannot read another process's clock")]
pub(super) fn cpu_time(process: u32) -> io::Result<Duration> {
    let mut clock = 0;
    // SAFETY: the call only writes to `clock`, which outlives it.
    let error = unsafe { libc::clock_getcpuclockid(process.cast_signed(), &raw mut clock) };
    if error != 0 {
        return Err(io::Error::from_raw_os_error(error));
    }
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the call only writes to `time`, which outlives it.
    if unsafe { libc::clock_gettime(clock, &raw mut time) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}
