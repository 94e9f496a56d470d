//! Moves the log to its newest format, once the feature level rules out a rollback.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::level::FLUSH_MARKS_LEVEL;
use tokio::time::sleep;

use crate::node::core::Core;

/// A cluster may be held at a lower level for long, and must not wake this task for each entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Changes the format if it may change now. Returns whether nothing is left to do.
pub(in crate::node) async fn try_upgrade(core: &Core) -> bool {
    // On a full disk, the new files could stop a node that can still serve.
    if core.feature_level() < FLUSH_MARKS_LEVEL || core.disk.is_below() {
        return false;
    }
    if core.log.can_mark_flushes() {
        // A failed log stops the node by itself.
        drop(core.log.mark_flushes().await);
    }
    true
}

/// Waits until the format may change, and changes it.
pub(in crate::node) async fn upgrade(core: Arc<Core>) {
    let mut progress = core.machine.progress();
    while !try_upgrade(&core).await && progress.changed().await.is_ok() {
        sleep(CHECK_INTERVAL).await;
    }
}
