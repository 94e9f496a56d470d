//! A file with continuous writeback. One large writeback at the end would delay the log's syncs.

use std::fs::File;
use std::io::{self, Write};
use std::iter;

use derive_new::new;
use kvd_plugin_api::{begin_write_out, write_out_pieces};

/// Bytes per writeback request.
const PIECE: u64 = 1 << 20;

/// The limit on bytes under writeback.
const IN_FLIGHT_MAX: u64 = 16 * PIECE;

/// A new file that is written sequentially. Nothing is durable before a sync.
#[derive(new)]
pub(super) struct WritebackFile {
    file: File,
    #[new(default)]
    len: u64,
    /// The offset up to which writeback has started.
    #[new(default)]
    out: u64,
}

impl WritebackFile {
    /// This many bytes were written.
    pub(super) fn len(&self) -> u64 {
        self.len
    }
}

impl Write for WritebackFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.len += written as u64;
        if self.len - self.out >= PIECE {
            begin_write_out(&self.file, self.out..self.len)?;
            let [from, to] = [self.out, self.len].map(|at| at.saturating_sub(IN_FLIGHT_MAX));
            write_out_pieces(&self.file, iter::once(from..to), 0.0)?;
            self.out = self.len;
            crate::env::note_progress();
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn writeback_preserves_the_file_contents() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("file");
        let bytes: Vec<u8> = (0..IN_FLIGHT_MAX + 3 * PIECE + 5)
            .map(|n| n as u8)
            .collect();
        let mut file = WritebackFile::new(File::create(&path).unwrap());
        for piece in bytes.chunks(300_000) {
            file.write_all(piece).unwrap();
        }
        assert_eq!(file.len(), bytes.len() as u64);
        assert!(file.len() - file.out < PIECE);
        assert!(fs::read(&path).unwrap() == bytes);
    }
}
