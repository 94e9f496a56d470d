//! Measures a read that bypasses the page cache. A warm node makes none, but a start after a reboot
//! makes only such reads.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use super::stopwatch;

const INTERVAL: Duration = Duration::from_secs(5);

/// The quickest of these counts, since a read may queue behind writes.
const READS: usize = 3;

#[cfg(target_os = "linux")]
const DIRECT: Option<i32> = Some(rustix::fs::OFlags::DIRECT.bits() as i32);
#[cfg(not(target_os = "linux"))]
const DIRECT: Option<i32> = None;

static READ_NS: AtomicU64 = AtomicU64::new(0);

/// Direct I/O needs an aligned buffer.
#[repr(align(4096))]
struct Block([u8; 4096]);

/// Zero if it is unknown, as on a file system without direct I/O.
pub(crate) fn uncached_read_time() -> Duration {
    Duration::from_nanos(READ_NS.load(Relaxed))
}

/// Keeps reading the start of `file`, on a thread whose hang stops nothing else.
#[doc(hidden)]
#[expect(clippy::disallowed_methods, reason = "the process's own thread")]
pub fn probe_disk(file: PathBuf) -> io::Result<()> {
    let probe = move || loop {
        if let Some(time) = (0..READS).filter_map(|_| time_read(&file).ok()).min() {
            READ_NS.store(time.as_nanos() as u64, Relaxed);
        }
        thread::park_timeout(INTERVAL);
    };
    thread::Builder::new()
        .name("kvd-disk-probe".to_owned())
        .spawn(probe)
        .map(drop)
}

fn time_read(path: &Path) -> io::Result<Duration> {
    let file = File::options()
        .read(true)
        .custom_flags(DIRECT.ok_or(io::ErrorKind::Unsupported)?)
        .open(path)?;
    let (mut block, began) = (Block([0; _]), stopwatch());
    file.read_at(&mut block.0, 0).map(|_| stopwatch() - began)
}
