//! The crate template of `kvd plugin new`: a minimal engine that passes the conformance suite.

use std::path::Path;

/// The placeholder for the engine's name.
const NAME: &str = "engine-name";

/// The placeholder for the name in identifiers and file names.
const PLAIN: &str = "engine_name";

/// The placeholder for this crate's version, in TOML.
const VERSION: &str = "\"KVD_PLUGIN_API\"";

const FILES: &[(&str, &str)] = &[
    ("Cargo.toml", include_str!("../../template/Cargo.toml.in")),
    ("README.md", include_str!("../../template/README.md")),
    ("src/lib.rs", include_str!("../../template/src/lib.rs")),
    (
        "tests/contract.rs",
        include_str!("../../template/tests/contract.rs"),
    ),
];

/// The files of a crate for the engine `name`, with their paths in its folder.
///
/// It depends on the `kvd-plugin-api` in the folder `plugin_api`: an absolute path, or one that
/// begins in the crate's folder.
///
/// # Errors
///
/// The name is invalid, or the path cannot be written in TOML.
pub fn files(name: &str, plugin_api: &Path) -> Result<Vec<(&'static str, String)>, String> {
    let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    if !name.bytes().all(is_plain) || !name.starts_with(|first: char| first.is_ascii_lowercase()) {
        return Err(format!(
            "'{name}' is not a valid engine name: a-z, 0-9, - and _, beginning with a letter"
        ));
    }
    let folder = plugin_api
        .to_str()
        .filter(|folder| !folder.contains(['\'', '\n']))
        .ok_or("the folder of kvd-plugin-api has a name that TOML cannot hold")?;
    let dependency = format!("path = '{folder}'");
    let fill = |text: &str| {
        text.replace(PLAIN, &name.replace('-', "_"))
            .replace(NAME, name)
            .replace(&format!("version = {VERSION}"), &dependency)
    };
    Ok(FILES
        .iter()
        .map(|(path, text)| (*path, fill(text)))
        .collect())
}

/// The files of a standalone copy of `kvd-plugin-api`, with their paths in its folder.
pub fn api_files() -> Vec<(&'static str, String)> {
    let version = concat!('"', env!("CARGO_PKG_VERSION"), '"');
    let manifest = include_str!("../../template/plugin-api.toml.in").replace(VERSION, version);
    let sources = include!(concat!(env!("OUT_DIR"), "/sources.rs"));
    let sources = sources
        .into_iter()
        .map(|(path, text)| (path, text.to_owned()));
    sources.chain([("Cargo.toml", manifest)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_standalone_manifest_has_the_dependencies_of_the_workspace() {
        let (_, standalone) = api_files().pop().unwrap();
        let (_, own) = include_str!("../../Cargo.toml")
            .split_once("[dependencies]")
            .unwrap();
        let workspace = std::fs::read_to_string("../Cargo.toml").unwrap();
        for line in own.lines().filter(|line| line.contains("workspace")) {
            let key = format!("\n{} = ", line.split(['.', ' ']).next().unwrap());
            let [ours, theirs] =
                [&standalone, &workspace].map(|text| text.split_once(&key)?.1.split('"').nth(1));
            assert_eq!(ours, theirs, "{key}");
        }
    }

    #[test]
    fn every_placeholder_is_replaced() {
        let files = files("my-engine", Path::new("/some/where")).unwrap();
        let whole: String = files.into_iter().map(|(_, text)| text).collect();
        for place in [NAME, PLAIN, VERSION] {
            assert!(!whole.contains(place), "{place} in {whole}");
        }
        assert!(whole.contains("name = \"kvd-my-engine\"") && whole.contains("kvd_my_engine"));
        assert!(whole.contains("path = '/some/where'"), "{whole}");
    }

    #[test]
    fn invalid_engine_names_are_refused() {
        for name in ["", "Mine", "a b", "a/b", "1st", "-a", "../a", "a\"", "é"] {
            assert!(files(name, Path::new("/some/where")).is_err(), "{name}");
        }
    }
}
