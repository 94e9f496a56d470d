//! Holds a node's work at a failpoint, for as long as the test needs it to take.
//!
//! A command's name in lower case is a hold point. A write is held before it executes. A read is held
//! after it has executed, and keeps its thread and its view meanwhile. A plain `GET`, a streamed read,
//! a search query and a command of the session take other paths, and cannot be held. The point
//! `index_step` holds the leader after a step that fills a search index.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::{Node, text, until};

/// A point that is held until this is dropped.
#[must_use]
pub struct Hold {
    file: PathBuf,
    /// The node creates it when it arrives.
    reached: PathBuf,
}

impl Node {
    /// Prepares a node, before its start, for [`Self::hold`] and [`Self::slow_down`].
    #[must_use]
    pub fn holdable(self) -> Self {
        let folder = self.holds();
        fs::create_dir_all(&folder).expect("the folder can be made");
        self.env("FAILPOINT_HOLDS", text(&folder))
    }

    /// Stops all work that reaches `point`.
    pub fn hold(&self, point: &str) -> Hold {
        self.slow_down(point, Duration::from_secs(86_400))
    }

    /// Makes each pass of `point` take `time`.
    pub fn slow_down(&self, point: &str, time: Duration) -> Hold {
        let folder = self.holds();
        let hold = Hold {
            file: folder.join(point),
            reached: folder.join(format!("{point}.reached")),
        };
        // An earlier hold may have left it.
        drop(fs::remove_file(&hold.reached));
        let staged = folder.join("staged");
        fs::write(&staged, time.as_millis().to_string()).expect("the node is holdable");
        fs::rename(staged, &hold.file).expect("the file can be renamed");
        hold
    }

    fn holds(&self) -> PathBuf {
        self.dir.with_extension("holds")
    }
}

impl Hold {
    /// Waits until some work has reached the point.
    pub fn await_arrival(&self) {
        until(&format!("the node reaches {}", text(&self.file)), || {
            self.reached.exists()
        });
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // The test's directory may be gone.
        drop(fs::remove_file(&self.file));
    }
}
