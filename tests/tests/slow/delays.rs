//! Delays a node's file operations through `preload/slow_io.c`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvd_tests::{Node, text};

use crate::preload::preload;

/// A delay that lasts until [`release`].
pub(crate) const HANG: Duration = Duration::from_secs(86_400);

fn armed(node: &Node) -> PathBuf {
    node.dir.with_extension("slow")
}

/// Prepares a node, before its start, for [`delay`].
pub(crate) fn delayable(node: Node) -> Node {
    let armed = armed(&node);
    node.env("LD_PRELOAD", text(&preload("slow_io")))
        .env("KVD_SLOW_ARMED", text(&armed))
}

/// Delays each call of a `kind` on the files whose path has `part`. `preload/slow_io.c` lists the kinds.
pub(crate) fn delay(node: &Node, kind: &str, time: Duration, part: &str) {
    arm(&armed(node), kind, time, part);
}

/// The same for the process whose `KVD_SLOW_ARMED` is `file`.
pub(crate) fn arm(file: &Path, kind: &str, time: Duration, part: &str) {
    let staged = file.with_extension("staged");
    std::fs::write(&staged, format!("{kind} {} {part}", time.as_millis())).unwrap();
    std::fs::rename(staged, file).unwrap();
}

/// Ends the delay, also for the calls that are waiting.
pub(crate) fn release(node: &Node) {
    std::fs::remove_file(armed(node)).unwrap();
}
