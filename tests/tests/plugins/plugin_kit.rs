//! The `kvd plugin` commands and third-party engines: built out of tree against the packaged API,
//! checked, loaded, and contained when they misbehave.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;

use kvd::exit;
use kvd::resp::Reply;
use kvd_plugin_api::manifest::PLUGIN_API;
pub(crate) use kvd_tests::kit;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, built, done, in_pairs, join, kvd, once_per_run, refused, repository,
    shared, until,
};
use serde_json::Value;

use crate::commands::limits::memory_mib;

pub(crate) fn cargo(folder: &Path, args: &[&str]) -> Output {
    kvd_tests::cargo()
        .args(args)
        .current_dir(folder)
        .env("CARGO_TARGET_DIR", kit())
        .env("CARGO_NET_OFFLINE", "true")
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .output()
        .expect("cargo runs")
}

#[track_caller]
pub(crate) fn succeeds(output: &Output) {
    assert!(
        output.status.success(),
        "{}\n{}{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The packaged plugin API crate, unpacked on first use.
fn interface() -> PathBuf {
    let name = format!("kvd-plugin-api-{}", PLUGIN_API.trim_end_matches('\0'));
    let unpacked = kit().join("unpacked");
    once_per_run("interface", || {
        let args = [
            "package",
            "-p",
            "kvd-plugin-api",
            "--no-verify",
            "--allow-dirty",
        ];
        succeeds(&cargo(&repository(), &args));
        let packed = kit().join("package").join(format!("{name}.crate"));
        // Remove old files, which would be included, and whose timestamps would hide changes.
        drop(fs::remove_dir_all(&unpacked));
        fs::create_dir(&unpacked).unwrap();
        let mut tar = Command::new("tar");
        tar.arg("-xmf").arg(packed).arg("-C").arg(&unpacked);
        succeeds(&tar.output().expect("tar runs"));
    });
    unpacked.join(name)
}

/// A crate as `kvd plugin new` writes it.
fn new_crate(name: &str) -> PathBuf {
    let folder = kit().join("crates").join(name);
    drop(fs::remove_dir_all(&folder));
    let interface = interface();
    let api = interface.to_str().unwrap();
    let path = folder.to_str().unwrap();
    let output = kvd(&["plugin", "new", name, "--path", path, "--plugin-api", api]);
    succeeds(&output);
    // Use the workspace's lock file, so that nothing is downloaded.
    fs::copy(repository().join("Cargo.lock"), folder.join("Cargo.lock")).unwrap();
    folder
}

/// The library of the engine that misbehaves on demand.
fn rogue() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| engine_from("rogue", "tests/engines/rogue.rs"))
}

/// Builds a library from one source file of the repository.
pub(crate) fn engine_from(name: &str, source: &str) -> PathBuf {
    once_per_run(name, || {
        let folder = new_crate(name);
        fs::copy(repository().join(source), folder.join("src/lib.rs")).unwrap();
        succeeds(&cargo(&folder, &["build"]));
    });
    kit().join(format!("debug/libkvd_{name}.so"))
}

/// Runs `kvd plugin check` on a library and returns its exit code and output.
fn check(library: &Path, more: &[&str]) -> (Option<i32>, String) {
    let mut args = vec!["plugin", "check", library.to_str().unwrap(), "--quick"];
    args.extend(more);
    let output = kvd(&args);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.code(), text(&output) + &said)
}

#[test]
fn a_generated_plugin_builds_out_of_tree_passes_and_serves() {
    let _shared = shared();
    let folder = new_crate("mine");
    succeeds(&cargo(&folder, &["fmt", "--check"]));
    let output = cargo(&folder, &["test"]);
    succeeds(&output);
    assert!(text(&output).contains("2 passed"), "{}", text(&output));
    succeeds(&cargo(&folder, &["build"]));
    let library = kit().join("debug/libkvd_mine.so");
    let (code, said) = check(&library, &[]);
    assert_eq!(code, Some(exit::OK), "{said}");
    assert!(said.contains("mine 0.1.0 keeps the contract"), "{said}");
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node", library.to_str().unwrap());
    node.start();
    assert_eq!(node.client().call(&["SET", "a", "42"]), Reply::Ok);
    node.kill();
    let old = "the plugin is older than its source";
    assert!(!node.log().contains(old), "{}", node.log());
    let source = folder.join("src/lib.rs");
    fs::write(&source, fs::read(&source).unwrap()).unwrap();
    node.start();
    assert_eq!(node.client().call(&["GET", "a"]), Reply::bulk("42"));
    node.await_log(old);
}

/// A reader first follows the guide in a checkout, whose workspace does not list the new crate.
#[test]
fn a_generated_plugin_builds_in_the_checkout_without_a_flag() {
    let _shared = shared();
    let target = repository().join("target");
    fs::create_dir_all(&target).unwrap();
    let temp = tempfile::tempdir_in(target).unwrap();
    let mut new = Command::new(built().join("kvd"));
    new.args(["plugin", "new", "inside"]);
    succeeds(&new.current_dir(temp.path()).output().unwrap());
    let folder = temp.path().join("kvd-inside");
    // Use the workspace's lock file, so that nothing is downloaded.
    fs::copy(repository().join("Cargo.lock"), folder.join("Cargo.lock")).unwrap();
    succeeds(&cargo(&folder, &["build"]));
}

#[test]
fn plugin_new_refuses_bad_names_and_paths() {
    let temp = tempfile::tempdir().unwrap();
    let folder = temp.path().join("crate");
    let path = folder.to_str().unwrap();
    refused(
        &["plugin", "new", "Mine", "--path", path],
        exit::USAGE,
        "'Mine' is not a valid engine name",
    );
    let elsewhere = temp.path().to_str().unwrap();
    refused(
        &[
            "plugin",
            "new",
            "mine",
            "--path",
            path,
            "--plugin-api",
            elsewhere,
        ],
        exit::USAGE,
        "not the folder of kvd-plugin-api",
    );
    assert!(!folder.exists());
    succeeds(&kvd(&["plugin", "new", "mine", "--path", path]));
    refused(
        &["plugin", "new", "mine", "--path", path],
        exit::CONFIG,
        "is not empty",
    );
}

/// Two engines of one name would have indistinguishable libraries and data directories.
#[test]
fn plugin_new_refuses_the_names_of_shipped_engines() {
    let temp = tempfile::tempdir().unwrap();
    let folder = temp.path().join("crate");
    let mut names = 0;
    for plugin in fs::read_dir(repository().join("plugins")).unwrap() {
        let plugin = plugin.unwrap();
        let name = plugin.file_name().into_string().unwrap();
        // `testing` holds shared test code, not an engine.
        if name == "testing" || !plugin.path().is_dir() {
            continue;
        }
        refused(
            &["plugin", "new", &name, "--path", folder.to_str().unwrap()],
            exit::USAGE,
            &format!("'{name}' is an engine that comes with kvd"),
        );
        names += 1;
    }
    assert!(names >= 7 && !folder.exists(), "{names}");
}

/// A bad option is not the engine's fault, so no clause runs.
#[test]
fn check_and_bench_refuse_a_bad_option_in_one_line() {
    let _shared = shared();
    for (option, why) in [
        ("sise=1", "unknown option 'sise' (known: "),
        (
            "cache_size=lots",
            "option 'cache_size' is 'lots', expected a size",
        ),
        // Only the engine itself can detect this one.
        ("cache_size=1", "cache_size is 1, at least "),
    ] {
        for command in ["check", "bench"] {
            let args = ["plugin", command, "redb", "--backend-opt", option];
            refused(&args, exit::USAGE, why);
            let said = kvd(&args);
            let lines = String::from_utf8_lossy(&said.stderr).lines().count();
            assert!(lines <= 2, "a line and its hint: {said:?}");
            assert!(!text(&said).contains("n/a"), "{}", text(&said));
        }
    }
}

#[test]
fn the_shipped_plugin_libraries_pass_plugin_check() {
    let _shared = shared();
    in_pairs(["files", "memory", "redb", "sled", "fjall"], |name| {
        let library = built().join(format!("libkvd_{name}.so"));
        let (code, said) = check(&library, &["--crash", "3"]);
        assert_eq!(code, Some(exit::OK), "{said}");
        // fjall syncs every write at once, so a power loss may never find unsynced data.
        let missed =
            name == "fjall" && said.contains("no simulated power loss found unsynced data");
        let (kills, power, verdict) = match name {
            // A volatile engine has nothing to lose or to verify after a crash.
            "memory" => ("n/a", "n/a", "crash tests do not apply"),
            _ if missed => ("ok ", "n/a", "tested with 3 kills;"),
            _ => ("ok ", "ok ", "tested with 3 kills and "),
        };
        for (state, clause) in [(kills, "kill_leaves"), (power, "loss_of_power_leaves")] {
            let line = format!("{state}      {clause}_the_state_after_some_write: ");
            assert!(said.contains(&line), "{line}: {said}");
        }
        assert!(said.contains(verdict), "{said}");
        let few = said.contains("; use --crash 100 for a thorough test");
        assert_eq!(few, name != "memory", "{said}");
    });
}

#[test]
fn a_misbehaving_engine_fails_its_clause_without_aborting_the_check() {
    let _shared = shared();
    let (code, said) = check(rogue(), &[]);
    assert_eq!(code, Some(exit::OK), "{said}");
    // The fault, the clauses that trigger it, and the expected message.
    let faults = [
        (
            "panic in open",
            "new_engine_is_empty",
            "the plugin panicked: as it was told",
        ),
        (
            "block in open",
            "new_engine_is_empty",
            "it did not end within 2 s",
        ),
        (
            "panic in get",
            "new_engine_is_empty",
            "get failed: the plugin panicked",
        ),
        (
            "panic in write",
            "mark_comes_with_its_batch",
            "write failed: the plugin panicked",
        ),
        (
            "panic in sync",
            "new_engine_is_empty",
            "sync failed: the plugin panicked",
        ),
        (
            "abort in write",
            "mark_comes_with_its_batch",
            "the process was ended by signal 6",
        ),
        (
            "block in sync",
            "new_engine_is_empty",
            "it did not end within 2 s",
        ),
        (
            "lie in sync",
            "reopened_engine_has_what_was_synced",
            "opened again with the mark 0, but 9 was synced",
        ),
    ];
    in_pairs(faults, |(fault, clause, how)| {
        let fault_option = format!("--backend-opt=fault={fault}");
        let mut options = vec![fault_option.as_str()];
        if fault.starts_with("block in") {
            options.extend(["--time-limit", "2"]);
        }
        let (code, said) = check(rogue(), &options);
        assert_eq!(code, Some(exit::CONFIG), "{fault}: {said}");
        let failed = said
            .split("FAILED   ")
            .find(|part| part.starts_with(clause));
        let failed = failed.unwrap_or_else(|| panic!("{fault}: {said}"));
        assert!(failed.contains(how), "{fault}: {said}");
        assert!(said.contains("kvd: backend '"), "{fault}: {said}");
    });
    // A destructor's panic is caught, and breaks no clause.
    let (code, said) = check(rogue(), &["--backend-opt=fault=panic in drop"]);
    assert_eq!(code, Some(exit::OK), "{said}");
    // Where an orderly end hides it, killing does not, nor does a power loss.
    let (code, said) = check(rogue(), &["--backend-opt=fault=delay in sync", "--crash=5"]);
    assert_eq!(code, Some(exit::CONFIG), "{said}");
    let failed: Vec<&str> = said.split("FAILED   ").skip(1).collect();
    assert!(failed[0].starts_with("kill_leaves_"), "{said}");
    for part in failed {
        let by_a_crash = ["kill_leaves_", "loss_of_power_leaves_"];
        assert!(
            by_a_crash.iter().any(|clause| part.starts_with(clause)),
            "{said}"
        );
        assert!(part.contains("was promised by sync or replace"), "{said}");
    }
}

/// A node on the misbehaving engine, in its own directory.
fn node_with(fault: &str, root: &Path) -> Node {
    Node::new(root, "node", rogue().to_str().unwrap())
        .with(&["--max-log-bytes", "65536"])
        .with(&[&format!("--backend-opt=fault={fault}")])
}

#[test]
fn an_engine_panic_is_logged_and_stops_the_node_cleanly() {
    let _shared = shared();
    for (fault, code) in [
        ("panic in open", exit::CONFIG),
        ("panic in get", exit::IO),
        ("panic in write", exit::IO),
        ("panic in sync", exit::IO),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let mut node = node_with(fault, temp.path());
        node.spawn();
        until("the node exits", || node.exited().is_some());
        let status = node.exited().unwrap();
        assert_eq!(status.code(), Some(code), "{fault}: {}", node.log());
        let last = node.log().lines().last().unwrap_or_default().to_owned();
        assert!(
            last.contains("the plugin panicked: as it was told"),
            "{fault}: {last}"
        );
    }
}

/// The node logs what was refused, and that a restart will hit it again.
#[test]
fn an_engine_refusing_a_batch_within_its_limits_stops_the_node() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = node_with("refuse in write", temp.path());
    node.start();
    let value = "v".repeat(250_000);
    assert_eq!(node.client().call(&["SET", "a", &value]), Reply::Ok);
    for _ in 0..2 {
        until("the node exits", || node.exited().is_some());
        let status = node.exited().unwrap();
        assert_eq!(status.code(), Some(exit::CONFIG), "{}", node.log());
        let last = node.log().lines().last().unwrap_or_default().to_owned();
        for part in [
            "kvd cannot continue, and a restart will not help",
            "it refused a batch of ",
            " bytes as too large, which is within its limits: 64 KiB are enough",
        ] {
            assert!(last.contains(part), "{part}: {last}");
        }
        node.kill();
        node.spawn();
    }
}

/// The directory records only the engine's name, which does not resolve to a library.
#[test]
fn offline_tools_need_and_print_the_path_of_a_custom_engine() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let library = rogue().to_str().unwrap();
    let mut node = Node::new(temp.path(), "node", library);
    node.start();
    assert_eq!(node.client().call(&["SET", "a", "1"]), Reply::Ok);
    assert_eq!(node.terminate(), Some(exit::OK), "{}", node.log());
    let dir = node.dir.to_str().unwrap();
    let verify = ["data", "verify", dir];
    refused(&verify, exit::CONFIG, "backend 'rogue': not found");
    let said = kvd(&verify).stderr;
    let said = String::from_utf8_lossy(&said);
    assert!(said.contains("--backend FILE_OR_FOLDER"), "{said}");

    let by_path = ["--backend", library];
    done(&[&verify[..], &by_path].concat());
    let (saved, new) = (temp.path().join("saved"), temp.path().join("new"));
    let (saved, new) = (saved.to_str().unwrap(), new.to_str().unwrap());
    let save = ["snapshot", "save", saved, "--from", dir];
    done(&[&save[..], &by_path].concat());
    for (command, dir) in [
        (&["snapshot", "restore", saved, new][..], new),
        (&["recover", "--force-new-cluster", dir], dir),
    ] {
        let said = done(&[command, &by_path].concat());
        let start = format!("start it: kvd --backend {library} {dir};");
        assert!(said.contains(&start), "{said}");
    }
}

/// The node still exits normally.
#[test]
fn a_panic_in_the_engines_destructor_is_contained() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = node_with("panic in drop", temp.path());
    node.start();
    assert_eq!(node.client().call(&["SET", "a", "1"]), Reply::Ok);
    assert_eq!(node.terminate(), Some(exit::OK), "{}", node.log());
}

/// The engine's thread cannot be interrupted, but the others continue: writes stay in memory, and
/// the log says why.
#[test]
fn an_engine_that_blocks_in_a_write_does_not_block_its_node() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = node_with("block in write", temp.path());
    node.start();
    assert_eq!(node.client().call(&["SET", "a", "1"]), Reply::Ok);
    let line = "the engine 'rogue' has not returned from write for 5 s";
    until("the node says what it waits for", || {
        node.log().contains(line)
    });
    assert_eq!(node.client().call(&["SET", "a", "2"]), Reply::Ok);
    assert_eq!(node.client().call(&["GET", "a"]), Reply::bulk("2"));
}

/// The follower's memtables fill up, so it stops applying. It keeps appending to its log, which the
/// leader of a two-member cluster needs for every write.
#[test]
fn a_followers_stalled_engine_does_not_block_writes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = [
        Node::new(temp.path(), "leader", "memory").with(&[QUICK_TIMEOUTS]),
        // On a slow machine, the default target would stop it before its memory is full.
        node_with("stand still in write", temp.path()).with(&[
            "--recovery-target",
            "3600",
            "--maxmemory",
            "32mb",
            QUICK_TIMEOUTS,
        ]),
    ];
    join(&mut nodes);
    let mut client = nodes[0].client();
    let value = "v".repeat(1 << 20);
    let mut large = 0;
    until("the memtables are full", || {
        large += 1;
        let set = ["SET", &format!("large:{large}"), &value];
        assert_eq!(client.call(&set), Reply::Ok);
        let applied = nodes[1].info_number("raft_applied_index");
        nodes[1].info_number("raft_last_log_index") > applied + 20
    });
    // openraft reads committed entries ahead of apply. Their proposals must stay in the log.
    let before = memory_mib(&nodes[1], "RssAnon:");
    for n in 0..120 {
        let set = ["SET", &format!("waiting:{n}"), &value];
        assert_eq!(client.call(&set), Reply::Ok);
    }
    let after = memory_mib(&nodes[1], "RssAnon:");
    assert!(after < before + 60, "from {before} to {after} MiB");
    // More entries than openraft's default queue of 1024 holds.
    for n in 0..1200 {
        let reply = client.call(&["SET", "small", &n.to_string()]);
        assert_eq!(reply, Reply::Ok, "write {n}");
    }
}

/// Startup waits for the engine indefinitely, but logs that it does.
#[test]
fn a_stalled_engine_call_at_startup_is_logged() {
    let _shared = shared();
    for call in ["open", "sync"] {
        let temp = tempfile::tempdir().unwrap();
        let mut node = node_with(&format!("block in {call}"), temp.path());
        node.spawn();
        let line = format!("the engine 'rogue' has not returned from {call} for 5 s");
        until("the node says what it waits for", || {
            node.log().contains(&line)
        });
        assert!(node.exited().is_none(), "{}", node.log());
        node.kill();
    }
}

#[test]
fn a_false_durable_mark_is_detected_at_the_next_start() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = node_with("lie in sync", temp.path());
    node.start();
    let value = "v".repeat(4096);
    until("the log is purged past the mark", || {
        for key in 0..50 {
            let key = format!("key:{key}");
            assert_eq!(node.client().call(&["SET", &key, &value]), Reply::Ok);
        }
        node.info_number("raft_purged_index") > 0
    });
    node.kill();
    node.spawn();
    until("the node exits", || node.exited().is_some());
    assert_eq!(node.exited().unwrap().code(), Some(exit::CONFIG));
    let last = node.log().lines().last().unwrap_or_default().to_owned();
    assert!(
        last.contains("entries are missing; keep this data directory"),
        "{last}"
    );
}

/// A copy of a plugin, with some of its bytes changed.
fn changed(root: &Path, name: &str, change: impl FnOnce(&mut Vec<u8>)) -> PathBuf {
    let mut bytes = fs::read(built().join("libkvd_memory.so")).unwrap();
    change(&mut bytes);
    let file = root.join(name);
    fs::write(&file, bytes).unwrap();
    file
}

fn of_another_interface(bytes: &mut [u8]) {
    // The magic, a size of four bytes, and the interface's version.
    let at = bytes
        .windows(8)
        .position(|part| part == b"KVDPLUG\0")
        .unwrap();
    bytes[at + 12..at + 16].copy_from_slice(&7_u32.to_le_bytes());
}

fn of_another_machine(bytes: &mut [u8]) {
    const MACHINE: usize = 18;
    const AARCH64: u16 = 183;
    const X86_64: u16 = 62;
    let other = if cfg!(target_arch = "x86_64") {
        AARCH64
    } else {
        X86_64
    };
    bytes[MACHINE..MACHINE + 2].copy_from_slice(&other.to_le_bytes());
}

#[test]
fn a_bad_file_is_refused_in_one_line_by_every_command_and_by_a_node() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    let text = root.join("text.so");
    fs::write(&text, "not a library").unwrap();
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    let libc = {
        maps.lines()
            .filter_map(|line| line.split_whitespace().nth(5))
    }
    .find(|path| path.contains("/libc.so"))
    .expect("the tests are linked with libc");
    for (file, why) in [
        (root.join("none.so"), "not found"),
        (text, "not a shared library"),
        (libc.into(), "not a kvd plugin"),
        (
            changed(root, "libkvd_short.so", |bytes| {
                bytes.truncate(bytes.len() / 2)
            }),
            "the file is cut short",
        ),
        (
            changed(root, "libkvd_later.so", |bytes| of_another_interface(bytes)),
            "built for plugin API 7, this kvd supports 1",
        ),
        (
            changed(root, "libkvd_foreign.so", |bytes| of_another_machine(bytes)),
            "not a shared library",
        ),
    ] {
        let file = file.to_str().unwrap();
        for command in ["info", "check", "bench"] {
            refused(&["plugin", command, file], exit::CONFIG, why);
        }
        let dir = root.join("data");
        let addresses = ["--addr=127.0.0.1:0", "--raft-addr=127.0.0.1:0"];
        let node = [&addresses[..], &["--backend", file, dir.to_str().unwrap()]].concat();
        refused(&node, exit::CONFIG, why);
    }
}

#[test]
fn plugin_info_shows_the_manifest_of_an_unloadable_file() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let whole = kvd(&["plugin", "info", "memory", "--json"]);
    let whole: Value = serde_json::from_slice(&whole.stdout).unwrap();
    assert_eq!(whole["loads"], true);
    assert_eq!(
        whole["capabilities"],
        serde_json::json!(["view", "fast-read"])
    );
    let changes: [(&str, fn(&mut [u8]), u64); 2] = [
        ("later.so", of_another_interface, 7),
        ("foreign.so", of_another_machine, 1),
    ];
    for (name, change, interface) in changes {
        let file = changed(temp.path(), name, |bytes| change(bytes));
        let output = kvd(&["plugin", "info", "--json", file.to_str().unwrap()]);
        assert_eq!(output.status.code(), Some(exit::CONFIG));
        let told: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(
            (&told["loads"], &told["interface"]),
            (&false.into(), &interface.into())
        );
        for same in [
            "about",
            "name",
            "version",
            "plugin_api",
            "rustc",
            "target",
            "optimised",
        ] {
            assert_eq!(told[same], whole[same], "{name}");
        }
        assert!(told["reason"].is_string(), "{told}");
        let output = kvd(&["plugin", "info", file.to_str().unwrap()]);
        assert!(
            text(&output).contains("name          memory "),
            "{}",
            text(&output)
        );
    }
}

#[test]
fn plugin_list_shows_why_a_plugin_cannot_load() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    changed(temp.path(), "libkvd_later.so", |bytes| {
        of_another_interface(bytes)
    });
    changed(temp.path(), "libkvd_memory.so", |_| {});
    changed(temp.path(), "libkvd_mine.so", |_| {});
    let list = |more: &[&str]| {
        let output = Command::new(built().join("kvd"))
            .args(["plugin", "list"])
            .args(more)
            .env("KVD_PLUGIN_PATH", temp.path())
            .output()
            .unwrap();
        succeeds(&output);
        text(&output)
    };
    let said = list(&[]);
    let line = |part: &str| {
        said.lines()
            .find(|line| line.contains(part))
            .unwrap_or_default()
    };
    assert!(
        line("libkvd_later.so").contains("cannot be loaded: built for plugin API 7"),
        "{said}"
    );
    assert!(
        line("/libkvd_redb.so").starts_with("redb ") && line("/libkvd_redb.so").ends_with("  ok")
    );
    // The first folder wins.
    let first = temp.path().canonicalize().unwrap().join("libkvd_memory.so");
    assert!(
        line(&first.display().to_string()).ends_with("  ok"),
        "{said}"
    );
    assert!(
        said.contains(&format!("hidden by {}", first.display())),
        "{said}"
    );
    // The name that a data directory records would resolve to another library, or to none.
    let warning = "--backend mine finds it, but its engine is 'memory'";
    let warnings: Vec<&str> = { said.lines() }
        .filter(|line| line.starts_with("    warning: "))
        .collect();
    assert!(
        warnings
            .iter()
            .filter(|line| line.contains(warning))
            .count()
            == 1,
        "{said}"
    );
    assert!(
        !warnings
            .iter()
            .any(|line| line.contains("--backend memory")),
        "{said}"
    );
    let json = list(&["--json"]);
    let found: Vec<Value> = json
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    // A library's description is indented below it.
    let lines = said.lines().filter(|line| !line.starts_with(' '));
    assert_eq!(found.len(), lines.count());
    assert!(
        said.contains("\n    experimental: "),
        "sled says so: {said}"
    );
    assert!(
        found
            .iter()
            .any(|plugin| plugin["name"] == "sled" && plugin["loads"] == true)
    );
    let warned = |part: &str| {
        found.iter().any(|plugin| {
            plugin["file"].as_str().unwrap().contains(part) && plugin["warning"].is_string()
        })
    };
    assert!(warned("libkvd_mine.so") && !warned("libkvd_redb.so"));
}

#[test]
fn plugin_bench_measures_the_engine_and_the_ffi_calls() {
    let _shared = shared();
    built();
    let args = ["--seconds", "1", "--keys", "2000", "--value-bytes", "10"];
    let output = kvd(&[&["plugin", "bench", "redb"], &args[..]].concat());
    succeeds(&output);
    let said = text(&output);
    let figure = |what: &str| {
        let line = said.lines().find(|line| line.trim().starts_with(what));
        let line = line.unwrap_or_else(|| panic!("no {what} in {said}"));
        let rest = line.trim().strip_prefix(what).unwrap_or_default().trim();
        let number = rest
            .trim_start_matches("mean ")
            .split([' ', ','])
            .next()
            .unwrap();
        number
            .parse::<f64>()
            .unwrap_or_else(|_| panic!("no number in {line}"))
    };
    for what in [
        "fill, batches of 1000",
        "get",
        "scan, an entry",
        "write, batches of 1 ",
        "delete, adjacent keys",
        "delete, a range",
        "replace, an entry",
        "sync, each second, of 100 ",
        "close",
        "reopen",
        "on disk",
    ] {
        assert!(figure(what) > 0.0, "{said}");
    }
    let (_, interface) = said
        .split_once("call overhead")
        .expect("the interface's figures");
    assert!(
        interface.contains("  get ") && interface.contains(" ns"),
        "{said}"
    );
}

/// kvd accepts the guide's commands, and `plugin new` prints what the guide shows.
#[test]
fn the_plugin_guides_commands_work_as_written() {
    let _shared = shared();
    built();
    let page = fs::read_to_string(repository().join("docs/plugins/guide.md")).unwrap();
    let mut commands = 0;
    for line in page.lines() {
        let line = line.trim_start_matches("$ ");
        let Some(args) = line.strip_prefix("kvd plugin ") else {
            continue;
        };
        // Flags are parsed from left to right, and `--help` stops the command after them.
        let args: Vec<&str> = args.split(' ').chain(["--help"]).collect();
        succeeds(&kvd(&[&["plugin"], &args[..]].concat()));
        commands += 1;
    }
    assert!(commands >= 8, "{commands}");
    let temp = tempfile::tempdir().unwrap();
    let output = Command::new(built().join("kvd"))
        .args(["plugin", "new", "mine"])
        .current_dir(temp.path())
        .output()
        .unwrap();
    succeeds(&output);
    let said = format!("$ kvd plugin new mine\n{}", text(&output));
    assert!(page.contains(&said), "{said}");
}
