//! The executable on its own, as `cargo install` leaves it. `packaging/check` covers the packages.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{built, done, kit, refused, repository, shared, text};

use crate::operations::settings::{Process, command_in, log};

/// An installation prefix with nothing but `bin/kvd`.
struct Prefix {
    path: PathBuf,
    _temp: tempfile::TempDir,
}

impl Prefix {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().canonicalize().unwrap();
        fs::create_dir(path.join("bin")).unwrap();
        // A copy made by this process could be open in a concurrent fork, and then fails to run.
        let copied = Command::new("cp")
            .arg(built().join("kvd"))
            .arg(path.join("bin"))
            .status();
        assert!(copied.unwrap().success());
        Prefix { path, _temp: temp }
    }

    fn kvd(&self, args: &str) -> Command {
        let mut command = command_in(&self.path.join("bin/kvd"), &self.path, args);
        command
            .env("CARGO_TARGET_DIR", kit())
            .env("CARGO_NET_OFFLINE", "true")
            .env("CARGO_PROFILE_DEV_DEBUG", "false");
        command
    }

    /// Runs a subcommand, and returns its standard output and error.
    #[track_caller]
    fn run(&self, args: &str, code: i32) -> String {
        let output = self.kvd(args).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap() + &log(&self.path);
        assert_eq!(output.status.code(), Some(code), "{printed}");
        printed
    }
}

#[test]
fn the_built_in_redb_serves_until_a_library_is_installed() {
    let _shared = shared();
    let prefix = Prefix::new();
    let node = Process::start(&mut prefix.kvd("./data"));
    assert_eq!(node.info("backend_file"), "built-in");
    assert!(log(&prefix.path).contains("backend_file=built-in"));
    assert_eq!(node.call("SET a 42"), Reply::Ok);
    assert_eq!(node.terminate(), Some(exit::OK));
    prefix.run("data verify ./data", exit::OK);
    assert!(prefix.run("plugin list", exit::OK).contains("built-in  ok"));
    assert!(
        prefix
            .run("plugin info sled", exit::CONFIG)
            .contains("kvd plugin install")
    );
    prefix.run("plugin info ./libkvd_redb.so", exit::CONFIG);

    symlink(built().join("libkvd_redb.so"), prefix.path.join("download")).unwrap();
    prefix.run("plugin install download", exit::OK);
    let library = prefix.path.join("lib/kvd/plugins/libkvd_redb.so");
    let node = Process::start(&mut prefix.kvd("--backend plugins/redb ./data"));
    assert_eq!(node.info("backend_file"), text(&library));
    prefix.run("plugin install download", exit::OK);
    assert_eq!(node.call("GET a"), Reply::bulk("42"));
    drop(node);

    fs::write(&library, "damaged").unwrap();
    prefix.run("plugin info redb", exit::CONFIG);
    prefix.run(
        "plugin install lib/kvd/plugins/libkvd_redb.so --to other",
        exit::CONFIG,
    );
    assert_eq!(fs::read_dir(prefix.path.join("other")).unwrap().count(), 0);
}

#[test]
fn a_plugin_is_created_and_installed_without_a_checkout() {
    let _shared = shared();
    let prefix = Prefix::new();
    prefix.run("plugin new my-engine --path crate", exit::OK);
    let folder = prefix.path.join("crate");
    assert!(folder.join("kvd-plugin-api/src/lib.rs").is_file());
    // Pins the versions that are already downloaded.
    fs::copy(repository().join("Cargo.lock"), folder.join("Cargo.lock")).unwrap();
    prefix.run("plugin install crate --profile dev", exit::OK);
    let node = Process::start(&mut prefix.kvd("--backend my-engine ./data"));
    assert_eq!(node.info("backend_name"), "my-engine");
}

#[test]
fn an_ambiguous_or_missing_source_is_explained() {
    let root = repository();
    refused(
        &["plugin", "install", text(&root)],
        exit::USAGE,
        "redb, sled",
    );
    refused(
        &["plugin", "install", text(&root), "sledge"],
        exit::USAGE,
        "no plugin 'sledge'",
    );
    refused(
        &["plugin", "install", text(&root.join("kvd"))],
        exit::CONFIG,
        "no plugin crate",
    );
    refused(&["plugin", "install", "nope"], exit::USAGE, "not a git URL");
}

#[test]
fn the_man_page_and_completions_cover_the_settings() {
    assert!(done(&["man"]).contains("maxclients"));
    for shell in ["bash", "zsh", "fish"] {
        assert!(done(&["completions", shell]).contains("linearizable"));
    }
}
