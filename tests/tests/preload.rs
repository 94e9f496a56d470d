//! Compiles the `LD_PRELOAD` libraries that trace a node's I/O and inject faults.

use std::path::{Path, PathBuf};
use std::process::Command;

use kvd_tests::{kit, once_per_run, repository};

/// The library of `preload/NAME.c`, compiled when first asked for.
pub(crate) fn preload(name: &str) -> PathBuf {
    let file = format!("preload_{name}.so");
    let library = kit().join(&file);
    once_per_run(&file, || compile(name, &library));
    library
}

/// Replaces the library in one step, because the nodes of another run may be loading it.
fn compile(name: &str, library: &Path) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("preload/{name}.c"));
    let partial = library.with_extension("partial");
    let status = Command::new("cc")
        .args([
            "-shared", "-fPIC", "-O1", "-Wall", "-Wextra", "-Werror", "-o",
        ])
        .arg(&partial)
        .arg(&source)
        // Headers shared with the plugin kit's preloaded library.
        .arg("-I")
        .arg(repository().join("plugin-api/src/testkit/preload"))
        .arg("-ldl")
        .status()
        .expect("a C compiler runs");
    assert!(status.success(), "{} does not compile", source.display());
    std::fs::rename(partial, library).unwrap();
}
