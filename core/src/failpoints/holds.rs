//! Hold points, at which a running test build waits for its test.
//!
//! A test that needs slow work holds it here instead of sizing a load, so that it does not depend on
//! the machine's speed. The variable `FAILPOINT_HOLDS` names a folder. A file in it holds the point
//! of its name for as many milliseconds as it says, or until it is removed.

use std::fs;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

/// How often a thread that waits looks whether its file is still there.
const POLL_MS: u64 = 5;

static FOLDER: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::var_os("FAILPOINT_HOLDS").map(PathBuf::from));

/// Blocks the thread while the point `name` is held: see `hold_point!`.
#[expect(
    clippy::disallowed_methods,
    reason = "only a test of real processes sets the variable"
)]
pub fn wait(name: &str) {
    let Some((file, time_ms)) = reach(name) else {
        return;
    };
    for _ in 0..time_ms / POLL_MS {
        if !file.exists() {
            return;
        }
        std::thread::sleep(Duration::from_millis(POLL_MS));
    }
}

/// Whether the point `name` is held now: see `is_held!`.
pub fn is_held(name: &str) -> bool {
    reach(name).is_some()
}

/// Returns the file and the time of a point that is held, and reports the arrival to the test.
fn reach(name: &str) -> Option<(PathBuf, u64)> {
    let folder = FOLDER.as_ref()?;
    let file = folder.join(name);
    let time_ms = fs::read_to_string(&file).ok()?.parse().ok()?;
    // The test may have ended, and removed the folder.
    drop(fs::write(folder.join(format!("{name}.reached")), ""));
    Some((file, time_ms))
}
