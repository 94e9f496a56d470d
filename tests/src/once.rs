//! Work that several tests share, such as the build of a plugin.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, Write as _};
use std::sync::LazyLock;
use std::time::SystemTime;

use crate::kit;

/// Identifies this run of the tests. Under cargo-nextest, a run has a process for each test.
static RUN: LazyLock<String> = LazyLock::new(|| {
    std::env::var("NEXTEST_RUN_ID")
        .unwrap_or_else(|_| format!("{} {:?}", std::process::id(), SystemTime::now()))
});

/// Calls `prepare`, unless a test of this run has completed the work of that name. It waits for a
/// test that is doing it now.
pub fn once_per_run(name: &str, prepare: impl FnOnce()) {
    let folder = kit().join("once");
    fs::create_dir_all(&folder).expect("the target folder can be written");
    let mut marker = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(folder.join(name))
        .expect("the marker opens");
    marker.lock().expect("the marker can be locked");
    let mut done_in = String::new();
    marker.read_to_string(&mut done_in).expect("it is text");
    if done_in != *RUN {
        prepare();
        marker.set_len(0).expect("the marker can be written");
        marker.rewind().expect("the marker is a file");
        marker
            .write_all(RUN.as_bytes())
            .expect("the marker can be written");
    }
    // A process that is being spawned holds a copy of the file, so closing it is not enough.
    marker.unlock().expect("the marker is locked");
}
