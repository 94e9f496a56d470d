//! A queue of byte strings in temporary files, between one writing and one reading thread.
//!
//! The source drops a replica that reads too slowly, so what the cluster cannot take yet waits here.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;

/// Disk space is released in pieces of this size.
const SEGMENT_BYTES: u64 = if cfg!(test) { 16 } else { 128 << 20 };

pub(super) struct Spool {
    dir: PathBuf,
    /// Never empty. Only the last one can be fully read.
    segments: Mutex<VecDeque<Segment>>,
    pushed: Condvar,
}

/// An unlinked file, which disappears however the process ends.
struct Segment {
    file: File,
    read: u64,
    written: u64,
}

impl Segment {
    fn create(dir: &Path) -> io::Result<Self> {
        Ok(Segment {
            file: tempfile::tempfile_in(dir)?,
            read: 0,
            written: 0,
        })
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, self.read)?;
        self.read += buffer.len() as u64;
        Ok(())
    }
}

impl Spool {
    pub(super) fn create(dir: &Path) -> io::Result<Self> {
        Ok(Spool {
            dir: dir.to_owned(),
            segments: Mutex::new([Segment::create(dir)?].into()),
            pushed: Condvar::new(),
        })
    }

    pub(super) fn push(&self, bytes: &[u8]) -> io::Result<()> {
        let framed = [&bytes.len().to_ne_bytes(), bytes].concat();
        let mut segments = self.segments.locked();
        let last = segments.back_mut().expect("there is a segment");
        last.file.write_all_at(&framed, last.written)?;
        last.written += framed.len() as u64;
        if last.written >= SEGMENT_BYTES {
            segments.push_back(Segment::create(&self.dir)?);
        }
        self.pushed.notify_one();
        Ok(())
    }

    /// The oldest string; `None` if there is none within `wait`.
    pub(super) fn pop(&self, wait: Duration) -> io::Result<Option<Vec<u8>>> {
        let is_drained = |segments: &mut VecDeque<Segment>| segments[0].read == segments[0].written;
        let segments = self.segments.locked();
        let (mut segments, _) = self
            .pushed
            .wait_timeout_while(segments, wait, is_drained)
            .expect("no panic while held");
        if is_drained(&mut segments) {
            return Ok(None);
        }
        let mut len = [0; size_of::<usize>()];
        segments[0].read(&mut len)?;
        let mut bytes = vec![0; usize::from_ne_bytes(len)];
        segments[0].read(&mut bytes)?;
        if is_drained(&mut segments) && segments.len() > 1 {
            segments.pop_front();
        }
        Ok(Some(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_keep_their_order_and_release_their_segments() {
        let spool = Spool::create(&std::env::temp_dir()).unwrap();
        for count in 0..12 {
            (0..count).for_each(|len| spool.push(&vec![7; len]).unwrap());
            for len in 0..=count {
                assert_eq!(
                    spool.pop(Duration::ZERO).unwrap(),
                    (len < count).then(|| vec![7; len])
                );
            }
            assert_eq!(spool.segments.lock().unwrap().len(), 1);
        }
    }
}
