//! Detects a plugin library that is older than its source.

use std::fs;
use std::path::{Path, PathBuf};

/// A source file that changed after cargo built the library.
///
/// This reads cargo's dep-info file, so files that are not compiled in, such as tests, are ignored.
pub(super) fn changed_since(library: &Path) -> Option<PathBuf> {
    let made = fs::metadata(library).ok()?.modified().ok()?;
    let list = fs::read_to_string(library.with_extension("d")).ok()?;
    let (_, sources) = list.split_once(": ")?;
    // Spaces in names are escaped with a backslash.
    let sources = sources.trim_end().replace("\\ ", "\0");
    let mut sources = { sources.split(' ') }.map(|source| PathBuf::from(source.replace('\0', " ")));
    sources.find(|source| {
        let file = fs::metadata(source).ok().filter(fs::Metadata::is_file);
        file.and_then(|file| file.modified().ok())
            .is_some_and(|changed| changed > made)
    })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn only_compiled_sources_make_a_library_stale() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str, at: u64| {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            let file = fs::File::options().write(true).open(&path).unwrap();
            let at = SystemTime::UNIX_EPOCH + Duration::from_secs(at);
            file.set_modified(at).unwrap();
            path
        };
        let library = write("libmine.so", "", 20);
        let (first, second) = (write("lib.rs", "", 10), write("my engine.rs", "", 10));
        write("tests.rs", "", 30);
        assert_eq!(changed_since(&library), None, "there is no dep-info file");
        let names = [&first, &second].map(|name| name.display().to_string().replace(' ', "\\ "));
        let list = format!("{}: {}\n", library.display(), names.join(" "));
        write("libmine.d", &list, 20);
        assert_eq!(changed_since(&library), None);
        write("my engine.rs", "", 30);
        assert_eq!(changed_since(&library), Some(second));
    }
}
