//! The copy of redb that is linked into the executable, used when no redb library is found.
//!
//! `cargo install` installs no libraries, so without it an installed kvd would have no engine.
//! Only the binary refers to `kvd_redb`. A program that links the `kvd` library therefore does not
//! get the plugin's exported symbols, which would collide with those of any other linked engine.

use std::path::Path;

use kvd_plugin_api::Backend;
use kvd_plugin_api::host::Plugin;
use kvd_redb::RedbBackend;

pub(super) const NAME: &str = <RedbBackend as Backend>::NAME;

/// Stands in for the library's path in the log and in INFO. Real paths are absolute.
pub(super) const PATH: &str = "built-in";

pub(crate) fn plugin() -> Plugin {
    Plugin::linked::<RedbBackend>(Path::new(PATH))
}

/// Whether `spec` asks for redb by name, as `redb` and `plugins/redb` do, and not for a library file.
pub(super) fn matches(spec: &str) -> bool {
    Path::new(spec)
        .file_name()
        .is_some_and(|name| name.eq_ignore_ascii_case(NAME))
}

/// Whether a source file, as a panic names it, belongs to redb or to its plugin crate.
pub(crate) fn owns_source(file: &str) -> bool {
    let folder = file
        .rsplit_once("/src/")
        .and_then(|(root, _)| root.rsplit('/').next());
    folder.is_some_and(|folder| folder.trim_start_matches("kvd-").starts_with(NAME))
}
