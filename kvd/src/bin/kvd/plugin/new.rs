//! `kvd plugin new`: creates a plugin crate from the template.

use std::fs;
use std::path::{Path, PathBuf};

use kvd::config::PluginNewFlags;
use kvd::exit;
use kvd_plugin_api::host::template;

use crate::Failed;
use crate::output::say;

/// The engines that come with kvd.
const SHIPPED: [&str; 7] = [
    "files", "fjall", "journal", "lmdb", "memory", "redb", "sled",
];

/// The folder inside a new crate for its own copy of the API crate.
const API_COPY: &str = "kvd-plugin-api";

/// `kvd plugin new`.
pub(super) fn new(flags: &PluginNewFlags) -> Result<(), Failed> {
    let usage = |message: String| Failed::new(exit::USAGE, message);
    if SHIPPED.contains(&flags.name.as_str()) {
        return Err(usage(format!(
            "'{}' is an engine that comes with kvd; choose another name",
            flags.name
        )));
    }
    let folder = match &flags.path {
        Some(path) => path.clone(),
        None => PathBuf::from(format!("kvd-{}", flags.name)),
    };
    let plugin_api = match &flags.plugin_api {
        Some(given) => Some(
            found(given).map_err(|why| usage(format!("plugin-api {}: {why}", given.display())))?,
        ),
        None => api_in_checkout(&folder),
    };
    let dependency = plugin_api.as_deref().unwrap_or(Path::new(API_COPY));
    let files = template::files(&flags.name, dependency).map_err(usage)?;
    if matches!(kvd::data_dir::is_unused(&folder), Ok(false)) {
        let message = format!("{}: the folder is not empty", folder.display());
        return Err(Failed::new(exit::CONFIG, message));
    }
    write_files(&folder, files)?;
    if plugin_api.is_none() {
        write_files(&folder.join(API_COPY), template::api_files())?;
    }
    let library = format!("libkvd_{}.so", flags.name.replace('-', "_"));
    say!("the engine '{}' is in {}", flags.name, folder.display());
    say!("try it:   cd {} && cargo test", folder.display());
    say!("check it: cargo build --release && kvd plugin check target/release/{library}");
    Ok(())
}

/// The absolute path of a folder of kvd-plugin-api.
fn found(folder: &Path) -> Result<PathBuf, String> {
    let whole = fs::canonicalize(folder).map_err(|error| error.to_string())?;
    let manifest = fs::read_to_string(whole.join("Cargo.toml")).unwrap_or_default();
    if !manifest.contains("name = \"kvd-plugin-api\"") {
        return Err("this is not the folder of kvd-plugin-api".to_owned());
    }
    Ok(whole)
}

fn write_files(folder: &Path, files: Vec<(&str, String)>) -> Result<(), Failed> {
    for (path, text) in files {
        let path = folder.join(path);
        fs::create_dir_all(path.parent().unwrap_or(folder))
            .and_then(|()| fs::write(&path, text))
            .map_err(|error| Failed::io(&path, &error))?;
    }
    Ok(())
}

/// The checkout's API crate, if the new crate or this executable is near that checkout. The
/// checkout of an installed kvd may be in cargo's cache, which is not permanent.
fn api_in_checkout(folder: &Path) -> Option<PathBuf> {
    let checkout = super::checkout()?;
    let api = checkout.join("plugin-api");
    let runs_in_checkout = std::env::current_exe().is_ok_and(|exe| exe.starts_with(&checkout));
    seen_from(folder, &api).or(runs_in_checkout.then_some(api))
}

/// The relative path from a crate's folder to `plugin_api`, if the crate is in or next to the same
/// checkout, so that both can be moved together.
fn seen_from(folder: &Path, plugin_api: &Path) -> Option<PathBuf> {
    let folder = without_links(&std::path::absolute(folder).ok()?)?;
    let checkout = plugin_api.parent()?;
    let common = if folder.starts_with(checkout) {
        checkout
    } else {
        checkout
            .parent()
            .filter(|beside| folder.parent() == Some(*beside))?
    };
    let up = folder.strip_prefix(common).ok()?.components().map(|_| "..");
    let down = plugin_api.strip_prefix(common).ok()?;
    Some(up.collect::<PathBuf>().join(down))
}

/// Canonicalizes a path whose last components may not exist.
fn without_links(path: &Path) -> Option<PathBuf> {
    match fs::canonicalize(path) {
        Ok(whole) => Some(whole),
        Err(_) => Some(without_links(path.parent()?)?.join(path.file_name()?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crate_in_or_next_to_a_checkout_uses_a_relative_path() {
        let temp = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(temp.path()).unwrap();
        let plugin_api = root.join("kvd/plugin-api");
        for (folder, way) in [
            ("kvd/kvd-mine", Some("../plugin-api")),
            ("kvd/plugins/mine", Some("../../plugin-api")),
            ("kvd-mine", Some("../kvd/plugin-api")),
            ("engines/kvd-mine", None),
        ] {
            let seen = seen_from(&root.join(folder), &plugin_api);
            assert_eq!(seen.as_deref(), way.map(Path::new), "{folder}");
        }
    }
}
