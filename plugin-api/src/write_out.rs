//! Paced writeback of large files, so that their fsync does not delay the Raft log's.

use std::fs::File;
use std::io;
use std::iter;
use std::ops::Range;
use std::time::Duration;

/// The bytes written back at a time: a few milliseconds of disk time.
const PIECE: u64 = 512 << 10;

/// Writes back the dirty pages of `file` in small ranges. Nothing is durable until the fsync that
/// must follow.
///
/// One large fsync occupies the disk for seconds. This sleeps after each range for `pause` (0 to 1)
/// times as long as the range took. It does nothing where `sync_file_range` is unavailable.
///
/// Returns the time spent writing, without the pauses.
///
/// # Errors
///
/// Writeback failed. The kernel reports this only once, so treat it as a failed sync.
pub fn write_out(file: &File, pause: f64) -> io::Result<Duration> {
    let len = file.metadata()?.len();
    let pieces = (0..len).step_by(PIECE as usize).map(|at| at..at + PIECE);
    write_out_pieces(file, pieces, pause)
}

/// Like [`write_out`], for the given byte ranges. Each should hold a few hundred kilobytes of dirty
/// pages.
///
/// # Errors
///
/// As for [`write_out`].
pub fn write_out_pieces(
    file: &File,
    pieces: impl IntoIterator<Item = Range<u64>>,
    pause: f64,
) -> io::Result<Duration> {
    #[cfg(target_os = "linux")]
    return linux::write_out_pieces(file, pieces, pause);
    #[cfg(not(target_os = "linux"))]
    {
        let _ = (file, pieces, pause);
        Ok(Duration::ZERO)
    }
}

/// Writes back one byte range of `file`, and then pauses for as long as kvd asks. Nothing is durable
/// until the fsync that must follow.
///
/// The range should hold a few milliseconds of disk time: half a megabyte in a row, or twenty
/// scattered pages. kvd asks for a pause only while the Raft log's syncs are slowed and the engine
/// keeps up with the writes. It also counts each range as progress, so that a long checkpoint is not
/// taken for a hung disk. There is no pause under a kvd before 0.7.0.
///
/// # Errors
///
/// As for [`write_out`].
pub fn write_out_yielding(file: &File, piece: Range<u64>) -> io::Result<()> {
    let took = write_out_pieces(file, iter::once(piece), 0.0)?;
    crate::abi::pacing::after_piece(took);
    Ok(())
}

/// Starts writeback of a byte range without waiting for it. It does nothing where `sync_file_range`
/// is unavailable.
///
/// # Errors
///
/// As for [`write_out`].
pub fn begin_write_out(file: &File, piece: Range<u64>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return linux::begin_write_out(file, &piece);
    #[cfg(not(target_os = "linux"))]
    {
        let _ = (file, piece);
        Ok(())
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::File;
    use std::ops::Range;
    use std::os::fd::AsRawFd as _;
    use std::time::{Duration, Instant};
    use std::{io, thread};

    /// A call that returns within this time had nothing to write.
    const CLEAN: Duration = Duration::from_micros(300);

    /// Caps the pause, so that a disk stall is not followed by an equally long sleep.
    const PAUSE_MAX: Duration = Duration::from_millis(20);

    pub(super) fn write_out_pieces(
        file: &File,
        pieces: impl IntoIterator<Item = Range<u64>>,
        pause: f64,
    ) -> io::Result<Duration> {
        // NaN counts as 0.
        let pause = if pause > 0.0 { pause.min(1.0) } else { 0.0 };
        let mut writing = Duration::ZERO;
        // To `sync_file_range`, a length of 0 means the rest of the file.
        for piece in pieces.into_iter().filter(|piece| !piece.is_empty()) {
            #[expect(clippy::disallowed_methods, reason = "measures real disk time")]
            let began = Instant::now();
            write_piece(file, &piece, WAIT)?;
            let took = began.elapsed();
            writing += took;
            let pause = took.mul_f64(pause).min(PAUSE_MAX);
            if took > CLEAN && !pause.is_zero() {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the pause leaves the disk to the log"
                )]
                thread::sleep(pause);
            }
        }
        Ok(writing)
    }

    pub(super) fn begin_write_out(file: &File, piece: &Range<u64>) -> io::Result<()> {
        match piece.is_empty() {
            true => Ok(()),
            false => write_piece(file, piece, 0),
        }
    }

    /// Waits both for writeback in progress and for the writeback that the call starts.
    const WAIT: libc::c_uint = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WAIT_AFTER;

    #[expect(unsafe_code, reason = "a system call that no safe library offers")]
    fn write_piece(file: &File, piece: &Range<u64>, wait: libc::c_uint) -> io::Result<()> {
        let flags = libc::SYNC_FILE_RANGE_WRITE | wait;
        let (at, len) = (piece.start as i64, (piece.end - piece.start) as i64);
        // SAFETY: the descriptor is open as long as `file` is borrowed, and no memory is passed.
        let done = unsafe { libc::sync_file_range(file.as_raw_fd(), at, len, flags) };
        if done == 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            // The kernel, file system or sandbox lacks the call. No writeback error was consumed,
            // and the fsync that follows does all the work.
            Some(libc::ENOSYS | libc::EINVAL | libc::EOPNOTSUPP | libc::EPERM | libc::EACCES) => {
                Ok(())
            }
            _ => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    #[cfg(target_os = "linux")]
    use std::iter;

    use super::write_out;
    #[cfg(target_os = "linux")]
    use super::{begin_write_out, write_out_pieces};

    #[test]
    fn write_out_leaves_the_contents_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let bytes: Vec<u8> = (0..3_000_000_u32).map(|n| n as u8).collect();
        fs::write(&path, &bytes).unwrap();
        write_out(&File::open(&path).unwrap(), 1.0).unwrap();
        assert!(fs::read(&path).unwrap() == bytes);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn errors_are_reported_and_empty_ranges_are_skipped() {
        let (reader, _writer) = std::io::pipe().unwrap();
        let pipe = File::from(std::os::fd::OwnedFd::from(reader));
        let write = |piece| write_out_pieces(&pipe, iter::once(piece), 0.0);
        assert!(write(0..1).is_err());
        assert!(write(1..1).is_ok());
        assert!(begin_write_out(&pipe, 0..1).is_err());
        assert!(begin_write_out(&pipe, 1..1).is_ok());
    }
}
