//! A file with continuous writeback. One large writeback at the end would delay the log's syncs.

use std::fs::File;
use std::io::{self, Write};
use std::iter;
use std::ops::Range;
use std::time::Duration;

use kvd_plugin_api::{begin_write_out, write_out_pieces};

use crate::env::{self, disk_share};

/// The bytes under writeback at a time. A default cloud volume needs 4 ms for them.
const PIECE: u64 = 512 << 10;

/// A longer file may slow the log's syncs for a noticeable time.
const LARGE_FILE_BYTES: u64 = 8 << 20;

/// A file's backlog grows with its age, since it holds a view or the log meanwhile. After this time it
/// no longer pauses.
const URGENT_AFTER: Duration = Duration::from_secs(300);

/// A new file that is written sequentially. Nothing is durable before a sync.
pub(crate) struct WritebackFile {
    file: File,
    len: u64,
    pieces: PieceWriter,
}

impl WritebackFile {
    pub(crate) fn new(file: File) -> Self {
        WritebackFile {
            file,
            len: 0,
            pieces: PieceWriter::new(),
        }
    }

    /// For a file that a long read fills. It never pauses if that read `needs_before_images`, which
    /// would grow towards their limit meanwhile.
    pub(super) fn of_read(file: File, needs_before_images: bool) -> Self {
        let mut file = Self::new(file);
        if needs_before_images {
            file.pieces.first_backlog = 1.0;
        }
        file
    }

    /// This many bytes were written.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Waits for the previous piece, and begins the writeback of the one that is now full.
    fn end_piece(&mut self) -> io::Result<()> {
        let start = self.len - PIECE;
        let previous = start.saturating_sub(PIECE)..start;
        self.pieces.write_back(&self.file, previous)?;
        begin_write_out(&self.file, start..self.len)
    }
}

impl Write for WritebackFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = (PIECE - self.len % PIECE) as usize;
        let written = self.file.write(&bytes[..bytes.len().min(room)])?;
        self.len += written as u64;
        if written == room {
            self.end_piece()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes back a whole file, so that little is left for its sync.
pub(super) fn write_back_all(file: &File) -> io::Result<()> {
    let mut pieces = PieceWriter::new();
    for start in (0..file.metadata()?.len()).step_by(PIECE as usize) {
        pieces.write_back(file, start..start + PIECE)?;
    }
    Ok(())
}

/// The times of the stopwatch by which one file yields to the log.
struct PieceWriter {
    began: Duration,
    /// The end of the last pause.
    resumed: Duration,
    /// The backlog before the file has any age.
    first_backlog: f64,
}

impl PieceWriter {
    fn new() -> Self {
        let now = env::stopwatch();
        PieceWriter {
            began: now,
            resumed: now,
            first_backlog: 0.0,
        }
    }

    fn backlog_at(&self, now: Duration) -> f64 {
        let age = now.saturating_sub(self.began);
        self.first_backlog + age.div_duration_f64(URGENT_AFTER)
    }

    fn write_back(&mut self, file: &File, piece: Range<u64>) -> io::Result<()> {
        write_out_pieces(file, iter::once(piece.clone()), 0.0)?;
        env::note_progress();
        if piece.end > LARGE_FILE_BYTES {
            disk_share::note_bulk_piece();
        }
        let now = env::stopwatch();
        disk_share::yield_to_log(now.saturating_sub(self.resumed), self.backlog_at(now));
        self.resumed = env::stopwatch();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_backlog_grows_with_the_age_unless_before_images_fill_it_at_once() {
        let backlog = |needs_before_images, age| {
            let file = WritebackFile::of_read(tempfile::tempfile().unwrap(), needs_before_images);
            file.pieces.backlog_at(file.pieces.began + age)
        };
        assert_eq!(backlog(false, Duration::ZERO), 0.0);
        assert_eq!(backlog(false, URGENT_AFTER / 2), 0.5);
        assert_eq!(backlog(true, Duration::ZERO), 1.0);
    }

    #[test]
    fn writeback_preserves_the_file_contents() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("file");
        let bytes: Vec<u8> = (0..LARGE_FILE_BYTES + 3 * PIECE + 5)
            .map(|n| n as u8)
            .collect();
        let mut file = WritebackFile::new(File::create(&path).unwrap());
        for piece in bytes.chunks(300_000) {
            file.write_all(piece).unwrap();
        }
        assert_eq!(file.len(), bytes.len() as u64);
        assert!(fs::read(&path).unwrap() == bytes);
    }
}
