//! The sizes of a tree at one moment, for its properties.
//!
//! Measuring them takes the tree's lock, which the tree holds while it syncs its manifest. A caller
//! of `property`, such as INFO, must not wait for the disk.

use lsm_tree::{AbstractTree, AnyTree};

use crate::background::merge_bytes_max;

pub(crate) struct TreeSizes {
    /// The table count of each level, starting with L0.
    pub(crate) tables: Vec<usize>,
    /// The bytes in memtables.
    pub(crate) memory_bytes: u64,
    /// The bytes of the tables and of the next merge's output.
    pub(crate) peak_disk_bytes: u64,
}

impl TreeSizes {
    pub(crate) fn measure(tree: &AnyTree) -> Self {
        let version = tree.current_version();
        let levels = version.iter_levels();
        TreeSizes {
            tables: levels.map(|level| level.table_count()).collect(),
            memory_bytes: tree.version_memtable_size_sum(),
            peak_disk_bytes: tree.disk_space() + merge_bytes_max(tree),
        }
    }
}
