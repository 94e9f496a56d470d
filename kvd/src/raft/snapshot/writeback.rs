//! A file with continuous writeback. One large writeback at the end would delay the log's syncs.

use std::fs::File;
use std::io::{self, Write};
use std::iter;
use std::ops::Range;
use std::time::Duration;

use kvd_plugin_api::{begin_write_out, write_out_pieces};

use crate::env;
use crate::env::disk_share::{self, BackgroundWork};

/// The bytes under writeback at a time, and the time that a default cloud volume needs for them.
const PIECE: u64 = 512 << 10;
const PIECE_TIME: Duration = Duration::from_millis(4);

/// A longer file may slow the log's syncs for a noticeable time.
const LARGE_FILE_BYTES: u64 = 8 << 20;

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
            file.pieces.work = BackgroundWork::Urgent;
        }
        file
    }

    /// The work that the reads for this file belong to.
    pub(super) fn work(&self) -> BackgroundWork {
        self.pieces.work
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

/// Writes one file back, and yields to the log.
struct PieceWriter {
    work: BackgroundWork,
    /// The end of the last pause, by the stopwatch.
    resumed: Duration,
}

impl PieceWriter {
    fn new() -> Self {
        PieceWriter {
            work: BackgroundWork::new_job(),
            resumed: env::stopwatch(),
        }
    }

    fn write_back(&mut self, file: &File, piece: Range<u64>) -> io::Result<()> {
        let filled = env::stopwatch();
        write_out_pieces(file, iter::once(piece.clone()), 0.0)?;
        env::note_progress();
        if piece.end > LARGE_FILE_BYTES {
            disk_share::note_bulk_piece();
        }
        let filling = filled.saturating_sub(self.resumed);
        let waiting = env::stopwatch().saturating_sub(filled);
        self.work.yield_after(time_on_disk(filling, waiting));
        self.resumed = env::stopwatch();
        Ok(())
    }
}

/// How long a piece has used the disk, if the next one took `filling` and its writer was then `waiting`.
/// A long filling has waited for the network, or for reads that have had their own pauses.
fn time_on_disk(filling: Duration, waiting: Duration) -> Duration {
    filling.min(PIECE_TIME) + waiting
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_read_that_needs_before_images_never_pauses() {
        let work = |needs_before_images| {
            WritebackFile::of_read(tempfile::tempfile().unwrap(), needs_before_images).work()
        };
        assert!(matches!(work(false), BackgroundWork::Job { .. }));
        assert_eq!(work(true), BackgroundWork::Urgent);
    }

    #[test]
    fn a_slow_source_does_not_lengthen_the_pause() {
        let ms = Duration::from_millis;
        assert_eq!(time_on_disk(ms(1), ms(30)), ms(31));
        assert_eq!(time_on_disk(ms(400), ms(0)), PIECE_TIME);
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
