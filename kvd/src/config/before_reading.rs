//! Lets the executable make a configuration's files readable. Each can name further ones, and a pipe
//! can be read only once, so they cannot be listed beforehand.

use std::path::Path;
use std::sync::OnceLock;

static PREPARE: OnceLock<fn(&Path)> = OnceLock::new();

/// From now on, `prepare` is called before a file of the configuration is read, or a folder listed.
pub fn before_reading(prepare: fn(&Path)) {
    PREPARE.get_or_init(|| prepare);
}

pub(super) fn prepare_reading(path: &Path) {
    if let Some(prepare) = PREPARE.get() {
        prepare(path);
    }
}
