//! The documents, indexes, deltas and deferred commands that `tests/releases/data/create` wrote from
//! feature level 10 on.

use kvd_tests::{Node, done, shared, until};

use super::fixtures::Fixture;
use super::level_4::Session;
use crate::dialogue::Dialogue as _;

/// Each release with this level or a later one.
pub(super) const RELEASES: [&str; 4] = ["0.4.0", "0.5.0", "0.6.0", "0.7.0"];

/// Checks the documents and indexes whose names start with `prefix`.
pub(super) fn check(node: &Node, prefix: &str) {
    let mut client = node.client();
    for (requests, replies) in [
        ("SELECT 10; EXISTS #:doc:1", "OK; 0"),
        (
            "JSON.GET #:doc:2",
            r#"{"title":"common word2","tags":["tag2","added"],"n":2,"v":[2,0.5]}"#,
        ),
        ("FT.SEARCH #-json common LIMIT 0 0", "[99]"),
        ("FT.SEARCH #-json @tags:{added} NOCONTENT", "[1 #:doc:2]"),
        (
            "FT.SEARCH #-json @n:[99,100] NOCONTENT SORTBY n DESC",
            "[2 #:doc:100 #:doc:99]",
        ),
        (
            r#"FT.SEARCH #-json "*=>[KNN 1 @v $v]" NOCONTENT PARAMS 2 v "\x00\x00\x00\x41\x00\x00\x00\x00" DIALECT 2"#,
            "[1 #:doc:8]",
        ),
        ("FT.SEARCH #-alias running LIMIT 0 0", "[3]"),
        (
            r#"FT.SEARCH #-hash "@place:[12 38 5 km]" NOCONTENT"#,
            "[1 #:hash:2]",
        ),
        // A change must find the old rows of its document.
        (
            "JSON.SET #:doc:7 $.n 700; FT.SEARCH #-json @n:[7,7]",
            "OK; [0]",
        ),
        ("JSON.SET #:doc:7 $.n 7", "OK"),
        (
            "DEBUG CHECK-INDEX #-json; DEBUG CHECK-INDEX #-hash",
            "OK; OK",
        ),
    ] {
        client.asks(
            &requests.replace('#', prefix),
            &replies.replace('#', prefix),
        );
    }
    assert!(
        client
            .call(&["FT.INFO", &format!("{prefix}-dropped")])
            .is_error()
    );
}

#[test]
fn the_unmerged_deltas_of_each_release_are_read_and_merged() {
    let _shared = shared();
    for release in RELEASES {
        check_deltas(release);
    }
}

fn check_deltas(release: &str) {
    let fixture = Fixture::unpack(release, "deltas");
    fixture.verify();
    // This node writes no delta, so a merge proves that the fixture has one.
    let mut node = fixture
        .node("node0", "redb")
        .with(&["--backend-opt", "delta_changes=0"]);
    node.set_env("FAILPOINTS", Some("merge_before=return"));
    node.spawn();
    node.await_log("ends at the failpoint merge_before");
    node.kill();
    node.set_env("FAILPOINTS", None);
    for _ in 0..2 {
        node.start();
        node.client().asks(
            "MGET key:100 key:101 key:200 key:201; DBSIZE",
            "[nil new new old]; 1900",
        );
        check(&node, "early");
        until("the deltas are merged", || {
            node.info_number("backend_deltas") == 0
        });
        assert_eq!(node.terminate(), Some(0));
    }
}

#[test]
fn the_deferred_commands_in_a_log_of_each_release_are_executed_once() {
    let _shared = shared();
    check_deferred("0.4.0", &[8, 5, 2]);
    check_deferred("0.5.0", &[8, 2, 2, 2, 2, 1]);
    check_deferred("0.6.0", &[8, 2, 2, 2, 2, 1]);
    check_deferred("0.7.0", &[8, 2, 2, 2, 2, 1]);
}

/// `pushes` has the number of RPUSH commands in each entry of the pipeline.
fn check_deferred(release: &str, pushes: &[u64]) {
    for replays_offline in [false, true] {
        let fixture = Fixture::unpack(release, "deferred");
        let dir = fixture.path("node0");
        fixture.verify();
        assert_eq!(fixture.logged("rpush"), pushes);
        if replays_offline {
            done(&["recover", "--force-new-cluster", &dir]);
        }
        let mut node = fixture.node("node0", "redb");
        node.start();
        let mut session = Session(node.client());
        session.expect("LRANGE order 0 -1", "1 2 3 4 5 6 7 8");
        session.expect("FT.SEARCH long @n:[8,8] NOCONTENT", "1 long");
        session.expect("DEBUG CHECK-INDEX long", "OK");
    }
}
