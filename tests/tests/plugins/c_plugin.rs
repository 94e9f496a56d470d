//! C plugins: the example conforms and serves, invalid function tables are refused, and contract
//! violations are contained and reported.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use kvd::exit;
use kvd::resp::Reply;
use kvd_plugin_api::host::Plugin;
use kvd_plugin_api::testkit::history::mark;
use kvd_plugin_api::{ErrorKind, Op};
use kvd_tests::{Node, alone, built, kvd, once_per_run, refused, repository, shared};
use serde_json::Value;

use super::plugin_kit::succeeds;

/// Compiles a library into the build directory, with warnings as errors. Each name has one source
/// and one set of flags.
pub(crate) fn compiled(source: &str, name: &str, more: &[&str]) -> PathBuf {
    let library = built().join(format!("lib{name}.so"));
    once_per_run(name, || {
        let mut cc = Command::new("cc");
        cc.current_dir(repository())
            .args(["-std=c11", "-Wall", "-Wextra", "-Werror", "-pedantic"])
            .args(["-O2", "-shared", "-fPIC", "-pthread"])
            .args(["-I", "plugin-api/include", "-I", "plugins/journal"])
            .args(more)
            .arg("-o")
            .arg(&library)
            .arg(source);
        succeeds(&cc.output().expect("cc is there: rustc links with it"));
    });
    library
}

pub(crate) fn journal() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| compiled("plugins/journal/journal.c", "kvd_journal", &[]))
}

fn rogue() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| compiled("tests/engines/rogue.c", "kvd_rogue_c", &[]))
}

fn said(args: &[&str]) -> (Option<i32>, String) {
    let output = kvd(args);
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    (
        output.status.code(),
        text(&output.stdout) + &text(&output.stderr),
    )
}

#[test]
fn the_c_example_passes_plugin_check() {
    let _shared = shared();
    let library = journal().to_str().unwrap();
    let (code, said) = said(&["plugin", "check", library, "--quick", "--crash", "5"]);
    assert_eq!(code, Some(exit::OK), "{said}");
    assert!(said.contains("journal 1.0.0 keeps the contract"), "{said}");
    let untried: Vec<&str> = { said.lines() }
        .filter_map(|line| line.trim().strip_prefix("n/a      "))
        .collect();
    assert_eq!(
        untried,
        [
            "refused_batch_changes_nothing: the engine has no limit, or none low enough to test",
            "view_without_capability_is_unsupported: the engine claims the capability",
        ],
        "it claims every capability, so only these clauses are skipped: {said}"
    );
}

/// With zero slack nearly every sync rewrites the journal, so kills interrupt rewrites.
#[test]
fn the_c_example_passes_plugin_check_with_zero_slack() {
    let _shared = shared();
    let library = journal().to_str().unwrap();
    let check = ["plugin", "check", library, "--quick", "--crash", "5"];
    let (code, said) = said(&[&check[..], &["--backend-opt=slack=0"]].concat());
    assert_eq!(code, Some(exit::OK), "{said}");
}

/// Both look like an incomplete record. Only the journal's synced length distinguishes them.
#[test]
fn the_c_example_refuses_corruption_and_truncates_a_torn_tail() {
    // A process that another test spawns would briefly hold the journal's lock.
    let _alone = alone();
    let plugin = Plugin::load(journal()).unwrap();
    let temp = tempfile::tempdir().unwrap();
    let (dir, file) = (temp.path(), temp.path().join("journal"));
    let engine = plugin.open(dir, &[]).unwrap();
    let put = |index| engine.write(&[Op::Put(b"key", b"value")], &mark(index));
    put(1).unwrap();
    put(2).unwrap();
    engine.sync().unwrap();
    let synced = fs::read(&file).unwrap();
    put(3).unwrap();
    drop(engine);
    let whole = fs::read(&file).unwrap();
    assert!(whole.starts_with(&synced) && whole.len() > synced.len());
    // After the name of the format.
    for at in 16..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        for left in [&flipped[..], &whole[..at]] {
            fs::write(&file, left).unwrap();
            let opened = plugin.open(dir, &[]);
            let kept = fs::read(&file).unwrap();
            if at < synced.len() {
                let error = opened.err().expect("it is damaged");
                assert_eq!(error.kind(), ErrorKind::Corruption, "byte {at}: {error}");
                assert!(kept == left, "byte {at}");
            } else {
                assert_eq!(opened.unwrap().mark().unwrap(), mark(2), "byte {at}");
                assert!(kept == synced, "byte {at}");
            }
        }
    }
}

#[test]
fn plugin_info_describes_a_c_library() {
    let _shared = shared();
    let library = journal().to_str().unwrap();
    let (code, told) = said(&["plugin", "info", library]);
    assert_eq!(code, Some(exit::OK), "{told}");
    for part in [
        "name          journal 1.0.0",
        "plugin API    1 (kvd_plugin.h 1.1.0)",
        "built         cc ",
        "optimised",
        "durable, view, fast-read, fast-delete-range, compact, verify, reconfigure",
        "about         an example in C: all in memory",
        "slack (size, default 16MiB)",
        "longest key   no limit",
    ] {
        assert!(told.contains(part), "{part}: {told}");
    }
    let (_, told) = said(&["plugin", "info", "--json", library]);
    let told: Value = serde_json::from_str(&told).unwrap();
    assert_eq!(
        (&told["language"], &told["loads"]),
        (&"C".into(), &true.into())
    );
    // A mistyped option does not reach the engine.
    let node = ["--backend", library, "--backend-opt"];
    let addresses = ["--addr=127.0.0.1:0", "--raft-addr=127.0.0.1:0"];
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("node");
    for (option, why) in [
        ("slick=1", "unknown option 'slick' (known: slack)"),
        ("slack=lots", "option 'slack' is 'lots', expected a size"),
    ] {
        let node = [&addresses[..], &node[..], &[option, dir.to_str().unwrap()]].concat();
        refused(&node, exit::CONFIG, why);
    }
}

#[test]
fn a_node_runs_on_a_c_engine() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node", journal().to_str().unwrap());
    node.start();
    for number in 0..500 {
        let (key, value) = (format!("key:{number}"), format!("value {number}"));
        assert_eq!(node.client().call(&["SET", &key, &value]), Reply::Ok);
    }
    assert_eq!(node.client().call(&["DEL", "key:7"]), Reply::Int(1));
    node.kill();
    node.start();
    assert_eq!(node.client().call(&["DBSIZE"]), Reply::Int(499));
    assert_eq!(
        node.client().call(&["GET", "key:499"]),
        Reply::bulk("value 499")
    );
    // An engine that supports it can change options at run time.
    let set = |option: &str| {
        node.client()
            .call(&["CONFIG", "SET", "backend-opt", option])
    };
    assert_eq!(set("slack=1MiB"), Reply::Ok);
    for (option, why) in [
        (
            "slack=lots",
            "option 'slack' is 'lots', expected a size such as 64MiB",
        ),
        ("slick=1MiB", "unknown option 'slick' (known: slack)"),
        ("slack", "argument must be name=value"),
    ] {
        let refused = format!("{:?}", set(option));
        assert!(refused.contains(why), "{option}: {refused}");
    }
    let info = node.client().call(&["INFO", "backend"]);
    let info = format!("{info:?}");
    assert!(info.contains("backend_name:journal"), "{info}");
}

#[test]
fn a_bad_function_table_is_refused_in_one_line() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("node");
    for (bad, why) in [
        (
            "SIZE_SMALL",
            "its table kvd_backend_v1 has 184 bytes, but interface 1 needs at least 192",
        ),
        ("SIZE_ZERO", "its table kvd_backend_v1 has 0 bytes"),
        ("SIZE_ABSURD", "does not begin with its size"),
        ("GET", "its table kvd_backend_v1 has no function 'get'"),
        (
            "VIEW",
            "it claims view, but its table kvd_backend_v1 has no function 'view'",
        ),
        (
            "COMPACT",
            "it claims compact, but its table kvd_backend_v1 has no function 'compact'",
        ),
        (
            "OPTIONS",
            "has 3 options, but the count or the pointer is invalid",
        ),
        (
            "OPTION",
            "option 1 of its table kvd_backend_v1 has no default",
        ),
        ("NAME", "its manifest has no name for the engine"),
        (
            "SYMBOL",
            "the C plugin has no function table (no kvd_backend_v1 symbol)",
        ),
        ("VERSION", "built for plugin API 7, this kvd supports 1"),
    ] {
        let define = format!("-DBAD_{bad}");
        let more = [&define, "-Wno-unused-function"];
        let name = format!("kvd_bad_{}", bad.to_lowercase());
        let library = compiled("tests/engines/bad_table.c", &name, &more);
        let file = library.to_str().unwrap();
        for command in ["info", "check", "bench"] {
            refused(&["plugin", command, file], exit::CONFIG, why);
        }
        let addresses = ["--addr=127.0.0.1:0", "--raft-addr=127.0.0.1:0"];
        let node = [&addresses[..], &["--backend", file, dir.to_str().unwrap()]].concat();
        refused(&node, exit::CONFIG, why);
        // Its manifest is still shown.
        let (_, told) = said(&["plugin", "info", file]);
        assert!(told.contains("kvd_plugin.h 1."), "{bad}: {told}");
        fs::remove_file(library).unwrap();
    }
}

/// It is refused before anything is created, because an engine that fails on an entry would fail on
/// it at every start.
#[test]
fn an_engine_with_too_low_limits_is_refused_at_load() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("node");
    let flag = "hint: --max-entry-bytes";
    // The engine's limits, the expected error and hint, and whether `check` accepts the engine.
    for (number, (limits, why, hint, checks)) in [
        (
            ".batch_bytes_max = 1048576",
            "takes batches of 1048576 bytes at most (batch_bytes_max), and kvd needs \
             18446744073709551615 (no limit)",
            None,
            false,
        ),
        (
            ".key_bytes_max = 511",
            "takes keys of 511 bytes at most (key_bytes_max), and kvd needs 65557",
            Some("LongKeys".to_owned()),
            false,
        ),
        (
            ".key_bytes_max = 10000",
            "takes keys of 10000 bytes at most (key_bytes_max), and kvd needs 65557",
            Some(format!("{flag} 9979 makes")),
            true,
        ),
        (
            ".value_bytes_max = 1048576",
            "takes values of 1048576 bytes at most (value_bytes_max), and kvd needs 67108898",
            Some(format!("{flag} 1048542 makes")),
            true,
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let define = format!("-DBAD_LIMITS={limits}");
        let name = format!("kvd_small_{number}");
        let library = compiled("tests/engines/bad_table.c", &name, &[&define]);
        let file = library.to_str().unwrap();
        let addresses = ["--addr=127.0.0.1:0", "--raft-addr=127.0.0.1:0"];
        let node = [&addresses[..], &["--backend", file, dir.to_str().unwrap()]].concat();
        refused(&node, exit::CONFIG, why);
        assert!(!dir.exists(), "nothing was created");
        let (_, told) = said(&node);
        let hinted = hint.as_ref().is_none_or(|hint| told.contains(hint));
        assert!(hinted && told.contains("hint") == hint.is_some(), "{told}");
        let check = ["plugin", "check", file, "--quick", "--crash=0"];
        let (_, told) = said(&check);
        if checks {
            assert!(
                told.contains("its limits require --max-entry-bytes"),
                "{told}"
            );
        } else {
            assert!(!told.contains("n/a"), "nothing is tried: {told}");
            // The limit that is too low even for the smallest configuration.
            let why = why.split(", and").next().unwrap();
            refused(&check, exit::CONFIG, why);
        }
        fs::remove_file(library).unwrap();
    }
}

#[test]
fn contract_violations_of_a_c_engine_are_contained_and_reported() {
    let _shared = shared();
    let library = rogue().to_str().unwrap();
    let (code, told) = said(&["plugin", "check", library, "--quick", "--crash=0"]);
    assert_eq!(code, Some(exit::OK), "{told}");
    let absurd =
        "the engine broke its contract: it returned a null pointer or a length above 1 GiB";
    for (fault, how) in [
        (
            "open fails",
            "open in an empty directory failed: the disk is gone",
        ),
        ("open without an engine", "open returned without an engine"),
        (
            "mark that never comes",
            "the engine broke its contract: no mark was given",
        ),
        (
            "mark of absurd length",
            "the engine broke its contract: a mark's data is null or longer than 64 KiB",
        ),
        (
            "mark twice",
            "the engine broke its contract: a mark was given more than once",
        ),
        ("value of absurd length", absurd),
        ("value of some gigabytes", absurd),
        ("value without an address", absurd),
        ("key of absurd length", absurd),
        (
            "value twice",
            "the result of get disagrees with its callback calls",
        ),
        (
            "view without a view",
            "the engine broke its contract: view returned without a view",
        ),
        (
            "unknown status",
            "get failed: error 4711, without a message",
        ),
        ("message without an end", "get failed: xxxxxxxx"),
    ] {
        let fault_option = format!("--backend-opt=fault={fault}");
        let (code, told) = said(&[
            "plugin",
            "check",
            library,
            "--quick",
            "--crash=0",
            &fault_option,
        ]);
        assert_eq!(code, Some(exit::CONFIG), "{fault}: {told}");
        assert!(told.contains(how), "{fault}: {told}");
        assert!(!told.contains("signal"), "{fault}: {told}");
    }
}

/// The engine's messages reach the node's log, and a contract violation stops the node cleanly.
#[test]
fn a_node_logs_for_a_c_engine_and_exits_on_a_contract_violation() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let library = rogue().to_str().unwrap();
    let mut node = Node::new(temp.path(), "good", library);
    node.start();
    assert_eq!(node.client().call(&["SET", "a", "1"]), Reply::Ok);
    node.await_log("journal: opened in ");
    let fault = ["--backend-opt=fault=value of absurd length"];
    let mut node = Node::new(temp.path(), "bad", library).with(&fault);
    node.spawn();
    kvd_tests::until("the node exits", || node.exited().is_some());
    assert_eq!(
        node.exited().unwrap().code(),
        Some(exit::IO),
        "{}",
        node.log()
    );
    let last = node.log().lines().last().unwrap_or_default().to_owned();
    assert!(last.contains("the engine broke its contract"), "{last}");
}

#[test]
fn an_engine_too_small_for_pages_serves_strings_and_holds_the_feature_level() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let library = compiled(
        "tests/engines/rogue.c",
        "kvd_no_pages",
        &["-DVALUE_BYTES_MAX=2048"],
    );
    let mut node = Node::new(temp.path(), "node", library.to_str().unwrap())
        .with(&["--max-entry-bytes", "1024"]);
    node.start();
    assert_eq!(node.client().call(&["SET", "a", "1"]), Reply::Ok);
    assert!(node.client().call(&["RPUSH", "b", "1"]).is_error());
    assert_eq!(node.info_number("raft_feature_level"), 2);
    node.await_log("which feature level 3 needs");
}
