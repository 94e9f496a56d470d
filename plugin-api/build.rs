//! Records the compiler and the target for the manifest and, in a host, embeds this crate's sources.

use std::path::{Path, PathBuf};
use std::process::Command;

fn main() {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let version = Command::new(rustc)
        .arg("--version")
        .output()
        .ok()
        .and_then(|output| String::from_utf8(output.stdout).ok())
        .map_or_else(|| "unknown".to_owned(), |text| text.trim().to_owned());
    let target = std::env::var("TARGET").unwrap_or_else(|_| "unknown".to_owned());
    println!("cargo::rustc-env=KVD_RUSTC={version}");
    println!("cargo::rustc-env=KVD_TARGET={target}");
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_FEATURE_HOST").is_some() {
        embed_sources();
    }
}

/// Generates the list of files that `host::template::api_files` returns.
fn embed_sources() {
    let mut files = Vec::new();
    for root in [
        "LICENSE-APACHE",
        "LICENSE-MIT",
        "README.md",
        "build.rs",
        "include",
        "src",
        "template",
    ] {
        println!("cargo::rerun-if-changed={root}");
        collect(Path::new(root), &mut files);
    }
    files.sort();
    let mut list = String::new();
    for file in files {
        list += &format!(
            "({file:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), '/', {file:?}))),\n"
        );
    }
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    std::fs::write(out.join("sources.rs"), format!("[{list}]")).expect("OUT_DIR is writable");
}

/// Lists the text files below `path`. Editors may leave others, such as swap files.
fn collect(path: &Path, files: &mut Vec<PathBuf>) {
    if let Ok(entries) = path.read_dir() {
        for entry in entries.flatten() {
            collect(&entry.path(), files);
        }
    } else if std::fs::read_to_string(path).is_ok() {
        files.push(path.to_owned());
    }
}
