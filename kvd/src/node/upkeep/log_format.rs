//! Moves the log to its newest format, once the feature level rules out a rollback.

use std::time::Duration;

use kvd_core::level::FLUSH_MARKS_LEVEL;
use tokio::time::sleep;

use crate::node::core::Core;

/// A cluster may be held at a lower level for long, and must not wake this task for each entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Changes the format if it may change now. Returns whether nothing is left to do.
pub(in crate::node) async fn try_upgrade(core: &Core) -> bool {
    if core.feature_level() < FLUSH_MARKS_LEVEL {
        return false;
    }
    if core.log.can_mark_flushes() {
        // On a full disk, the new files could stop a node that can still serve.
        if core.disk.is_below() {
            return false;
        }
        // A failed log stops the node by itself.
        drop(core.log.mark_flushes().await);
    }
    true
}

/// Waits until the format may change, and changes it. Returns false if the node stops first.
pub(in crate::node) async fn upgrade(core: &Core) -> bool {
    let mut progress = core.machine.progress();
    while !try_upgrade(core).await {
        if progress.changed().await.is_err() {
            return false;
        }
        sleep(CHECK_INTERVAL).await;
    }
    true
}
