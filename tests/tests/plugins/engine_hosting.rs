//! Engines under imperfect conditions: untrustworthy plugins, missing system calls, and options
//! as people type them.

use kvd::resp::Reply;
use kvd_tests::{Node, done, refused, shared, text};
use rustix::io::Errno;

use crate::plugins::c_plugin::{compiled, journal};
use crate::preload::preload;

const UNTRUSTWORTHY: &str = "tests/engines/untrustworthy.c";

#[test]
fn the_verdict_on_an_engine_that_maps_its_file_says_durability_was_not_checked() {
    let _shared = shared();
    let library = compiled(UNTRUSTWORTHY, "test_mapped", &[]);
    let output = done(&["plugin", "check", text(&library), "--quick", "--crash", "1"]);
    let verdict = output.lines().last().unwrap();
    assert!(
        verdict.contains("durability was not checked") && verdict.contains("mapped memory"),
        "{output}"
    );
    assert!(!output.contains("keeps the contract"), "{output}");
}

#[test]
fn a_plugin_with_an_unresolved_function_is_refused_at_load() {
    let library = compiled(
        UNTRUSTWORTHY,
        "test_unresolved",
        &["-DUNRESOLVED", "-Wl,-z,lazy"],
    );
    let temp = tempfile::tempdir().unwrap();
    for args in [
        ["--backend", text(&library), text(temp.path())],
        ["plugin", "check", text(&library)],
    ] {
        refused(&args, kvd::exit::CONFIG, "pretend_to_sync");
    }
}

#[test]
fn engines_run_without_optional_system_calls() {
    let _shared = shared();
    let value = "v".repeat(2 << 20);
    for (backend, errno) in [
        ("redb", Errno::NOSYS),
        ("redb", Errno::INVAL),
        ("redb", Errno::OPNOTSUPP),
        ("redb", Errno::PERM),
        ("fjall", Errno::NOSYS),
        ("sled", Errno::NOSYS),
        ("memory", Errno::NOSYS),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let mut node = Node::new(temp.path(), "node0", backend)
            .env("LD_PRELOAD", text(&preload("missing_calls")))
            .env("MISSING_ERRNO", &errno.raw_os_error().to_string());
        node.start();
        assert_eq!(node.client().call(&["SET", "a", &value]), Reply::Ok);
        assert_eq!(node.terminate(), Some(0), "{backend}, {errno}");
        node.start();
        assert_eq!(node.client().call(&["STRLEN", "a"]), Reply::Int(2 << 20));
    }
}

#[test]
fn engine_options_are_accepted_in_common_spellings() {
    let _shared = shared();
    for (backend, options) in [
        ("redb", &["cache_size=64mb", "check_on_open=YES"][..]),
        ("redb", &["CACHE_SIZE=1gib", "check_on_open=8Mb"]),
        ("fjall", &["memtable_size=8MB", "compression=LZ4"]),
        ("sled", &["cache_capacity=64m", "mode=Low-Space"]),
        ("files", &["slack=64mib"]),
        (text(journal()), &["slack=1GB"]),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let flags: Vec<_> = options
            .iter()
            .flat_map(|option| ["--backend-opt", option])
            .collect();
        let mut node = Node::new(temp.path(), "node0", backend).with(&flags);
        node.start();
        assert_eq!(node.client().call(&["SET", "a", "1"]), Reply::Ok);
    }
}
