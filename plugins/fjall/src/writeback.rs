//! Writeback of tables while they are written.
//!
//! The tree syncs a table only when it is complete, which would delay the Raft log's syncs. So the
//! thread that fills a table also writes it back, piece by piece, and pauses when kvd asks.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use kvd_plugin_api::{begin_write_out, write_out_yielding};
use lsm_tree::compaction::filter::Context;
use lsm_tree::compaction::{CompactionFilter, Factory, ItemAccessor, Verdict};
use lsm_tree::{AnyTree, SequenceNumberCounter, TableId};

/// The tree's subdirectory for tables, whose names are their ids.
const TABLES: &str = "tables";

/// The bytes of entries between two writebacks.
const PIECE_BYTES: usize = 256 << 10;

/// How often the tables of a flush are written back.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(10);

/// A page that is written back only in part would be written again.
const PAGE_BYTES: u64 = 4096;

/// A table is complete if it has not grown while this many pieces went to others.
const COMPLETE_AFTER: u32 = 256;

/// More tables than this are never begun within one piece.
const GROWING_MAX: TableId = 16;

/// The tables of one tree that are being written. It does nothing before [`Self::follow`].
#[derive(Clone, Default)]
pub(crate) struct Writeback(Arc<Mutex<Option<Tables>>>);

impl Writeback {
    /// Follows the tables that `tree`, which is in `dir`, begins from now on.
    pub(crate) fn follow(&self, dir: &Path, tree: &AnyTree) {
        let AnyTree::Standard(tree) = tree else {
            return;
        };
        let tables = Tables::new(dir.join(TABLES), tree.table_id_counter.clone());
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(tables);
    }

    /// Runs the flush of a memtable. The tree makes no call for its entries, so a thread can only follow
    /// its tables.
    pub(crate) fn beside_flush<T>(&self, flush: impl FnOnce() -> T) -> T {
        let (running, ended) = mpsc::channel::<()>();
        let follow = move || {
            while ended.recv_timeout(FOLLOW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                self.write_out();
            }
        };
        thread::scope(|scope| {
            let _running = running;
            // Without the thread, the tree's own sync writes everything.
            let follower = thread::Builder::new().name("fjall-write".to_owned());
            drop(follower.spawn_scoped(scope, follow));
            flush()
        })
    }

    fn write_out(&self) {
        if let Some(tables) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            tables.write_out();
        }
    }

    /// For a job that fills tables.
    pub(crate) fn pacer(&self) -> TablePacer {
        TablePacer {
            writeback: self.clone(),
            bytes: 0,
        }
    }
}

/// A compaction filter is the only call that the tree makes for each entry of a merge.
impl Factory for Writeback {
    fn name(&self) -> &str {
        "writeback"
    }

    fn make_filter(&self, _context: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.pacer())
    }
}

/// Counts the entries of one job.
pub(crate) struct TablePacer {
    writeback: Writeback,
    /// The bytes since its last piece.
    bytes: usize,
}

impl TablePacer {
    /// Records an entry of `bytes`. Blocks for the disk after each piece. Jobs take turns there, so that
    /// they share one piece's place in the disk's queue.
    pub(crate) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes < PIECE_BYTES {
            return;
        }
        self.bytes = 0;
        self.writeback.write_out();
    }
}

impl CompactionFilter for TablePacer {
    fn filter_item(
        &mut self,
        item: ItemAccessor<'_>,
        _context: &Context,
    ) -> lsm_tree::Result<Verdict> {
        self.add(item.key().len() + item.value()?.len());
        Ok(Verdict::Keep)
    }
}

struct Tables {
    dir: PathBuf,
    /// The tree's source of ids, and the first id that has not been seen.
    ids: SequenceNumberCounter,
    next_id: TableId,
    growing: Vec<GrowingTable>,
}

struct GrowingTable {
    path: PathBuf,
    /// The bytes whose writeback has ended, and those for which it has begun.
    done: u64,
    begun: u64,
    /// The pieces since it last grew.
    rested: u32,
}

impl Tables {
    fn new(dir: PathBuf, ids: SequenceNumberCounter) -> Self {
        Tables {
            dir,
            next_id: ids.get(),
            ids,
            growing: Vec::new(),
        }
    }

    fn write_out(&mut self) {
        let end = self.ids.get();
        // After many small flushes, nearly all new tables are complete.
        let first = self.next_id.max(end.saturating_sub(GROWING_MAX));
        self.growing.extend((first..end).map(|id| GrowingTable {
            path: self.dir.join(id.to_string()),
            done: 0,
            begun: 0,
            rested: 0,
        }));
        self.next_id = end;
        self.growing.retain_mut(|table| {
            table.rested += 1;
            // Its file may not exist yet, or any more. Another failure also fails the tree's own sync.
            let _ = table.write_out();
            table.rested < COMPLETE_AFTER
        });
    }
}

impl GrowingTable {
    /// Waits for the previous piece, and begins the writeback of what was appended since.
    fn write_out(&mut self) -> io::Result<()> {
        let end = fs::metadata(&self.path)?.len() / PAGE_BYTES * PAGE_BYTES;
        if end <= self.begun {
            return Ok(());
        }
        let file = File::open(&self.path)?;
        self.rested = 0;
        while self.begun < end {
            if self.done < self.begun {
                write_out_yielding(&file, self.done..self.begun)?;
            }
            self.done = self.begun;
            self.begun = end.min(self.done + 2 * PIECE_BYTES as u64);
            begin_write_out(&file, self.done..self.begun)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_that_grow_are_followed_until_they_are_complete() {
        let temp = tempfile::tempdir().unwrap();
        let ids = SequenceNumberCounter::new(7);
        fs::write(temp.path().join("6"), [1; 9000]).unwrap();
        let mut tables = Tables::new(temp.path().to_owned(), ids.clone());
        let path = temp.path().join(ids.next().to_string());
        tables.write_out();
        for (len, expected) in [(9000, (0, 8192)), (20_000, (8192, 16_384))] {
            fs::write(&path, vec![1; len]).unwrap();
            tables.write_out();
            let progress = tables.growing.iter().map(|table| (table.done, table.begun));
            assert_eq!(progress.collect::<Vec<_>>(), [expected]);
        }
        for _ in 0..COMPLETE_AFTER {
            assert_eq!(tables.growing.len(), 1);
            tables.write_out();
        }
        assert!(tables.growing.is_empty());
    }
}
