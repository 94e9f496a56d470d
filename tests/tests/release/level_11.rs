//! The deferred commands and the unfinished refill that `tests/releases/data/create` wrote from
//! feature level 11 on.

use kvd_tests::{Node, done, shared, until};

use super::fixtures::Fixture;
use crate::dialogue::{Dialogue as _, shown};

/// Each counter, with the heavy command before its INCR and how often that command was sent.
const PIPELINES: [(&str, &str, u64); 12] = [
    ("string", "expireat", 151),
    ("bitmap", "bitop", 150),
    ("hll", "pfmerge", 450),
    ("list", "lmove", 150),
    ("set", "sunionstore", 150),
    ("zset", "zrangestore", 150),
    ("geo", "geosearchstore", 150),
    ("hash", "hgetex", 150),
    ("stream", "xclaim", 150),
    ("json", "json.numincrby", 150),
    ("index", "hincrby", 150),
    ("once", "once", 150),
];

#[test]
fn a_replay_defers_the_commands_of_every_type_that_0_5_0_deferred() {
    let _shared = shared();
    check_deferred_types("0.5.0", "11", &[]);
}

#[test]
fn a_replay_defers_the_commands_that_0_6_0_deferred() {
    let _shared = shared();
    check_deferred_types("0.6.0", "12", &["expireat", "geosearchstore", "getex"]);
}

#[test]
fn a_replay_defers_the_commands_that_0_7_0_deferred() {
    let _shared = shared();
    check_deferred_types("0.7.0", "13", &["expireat", "geosearchstore"]);
}

/// `uncut` has the commands that the release did not defer.
fn check_deferred_types(release: &str, level: &str, uncut: &[&str]) {
    for replays_offline in [false, true] {
        let fixture = Fixture::unpack(release, "deferred-types");
        fixture.verify();
        if replays_offline {
            done(&["recover", "--force-new-cluster", &fixture.path("node0")]);
        } else {
            // A deferred command is in the log more than once.
            let times_logged = |command: &str| fixture.logged(command).iter().sum::<u64>();
            let transactions = ("transaction", "getex", 10 * 70);
            for (_, command, sent) in PIPELINES.into_iter().chain([transactions]) {
                let was_deferred = times_logged(command) > sent;
                assert_eq!(was_deferred, !uncut.contains(&command), "{command}");
            }
        }
        // A later level may add to what the digest covers.
        let mut node = fixture
            .node("node0", "redb")
            .env("KVD_MAX_FEATURE_LEVEL", level);
        node.start();
        let mut client = node.client();
        for (name, ..) in PIPELINES {
            let count = client.run(&format!("GET {name}:count"));
            assert_eq!(shown(&count), "150", "{name}");
        }
        client.asks("GET transaction:count; GET light:count", "10; 150");
        client.asks("DEBUG CHECK-INDEX index", "OK");
        client.asks("DEBUG DIGEST", &fixture.read("replayed-digest"));
    }
}

/// Checks the answers that do not depend on how far the refill has come.
fn check_indexes(node: &Node) {
    let mut client = node.client();
    for (request, reply) in [
        ("FT.SEARCH refilled common LIMIT 0 0", "[297]"),
        (
            "FT.SEARCH refilled changed NOCONTENT SORTBY n",
            "[2 doc:2 doc:299]",
        ),
        (
            "FT.SEARCH refilled word1|word300|word301 NOCONTENT",
            "[1 doc:301]",
        ),
        (
            r#"FT.SEARCH refilled "*=>[KNN 1 @v $v]" NOCONTENT PARAMS 2 v "\x00\x00\x00\x41\x00\x00\x00\x00" DIALECT 2"#,
            "[1 doc:8]",
        ),
        (
            "FT.SEARCH waiting @n:[299,301] NOCONTENT SORTBY n",
            "[2 doc:299 doc:301]",
        ),
        ("DEBUG CHECK-INDEX refilled", "OK"),
        ("DEBUG CHECK-INDEX waiting", "OK"),
    ] {
        client.asks(request, reply);
    }
}

#[test]
fn a_refill_that_a_release_began_ends_with_every_document() {
    let _shared = shared();
    for (release, replays_offline) in [
        ("0.5.0", false),
        ("0.5.0", true),
        ("0.6.0", false),
        ("0.7.0", false),
    ] {
        let fixture = Fixture::unpack(release, "refill");
        fixture.verify();
        assert!(!fixture.logged("meta.index").is_empty());
        if replays_offline {
            done(&["recover", "--force-new-cluster", &fixture.path("node0")]);
        }
        let mut node = fixture.node("node0", "redb");
        node.start();
        check_indexes(&node);
        for request in ["FT.INFO refilled", "FT.INFO waiting"] {
            until("the index has the second format", || {
                shown(&node.client().run(request)).contains("index_format 2")
            });
        }
        check_indexes(&node);
        // The first format counted a null as missing, and found 299.
        node.client().asks(
            "FT.SEARCH refilled ismissing(@none) LIMIT 0 0 DIALECT 2",
            "[1]",
        );
    }
}

#[test]
fn large_values_of_0_5_0_change_form_under_load_and_keep_their_contents() {
    let _shared = shared();
    let fixture = Fixture::unpack("0.5.0", "deferred-types");
    let mut node = fixture.node("node0", "redb");
    node.start();
    until("the level has risen", || {
        node.info_number("raft_feature_level") >= 12
    });
    let engine_keys = |node: &Node| {
        until("the engine has all changes", || {
            node.info_number("backend_durable_behind") == 0
        });
        node.info_number("kvd_keys")
    };
    let contents =
        |node: &Node| ["GET string", "JSON.GET json"].map(|line| node.client().run(line));
    node.client().asks("EXISTS string json", "2");
    let before = contents(&node);
    let keys_before = engine_keys(&node);
    std::thread::scope(|scope| {
        scope.spawn(|| (0..50).for_each(|_| assert!(contents(&node) == before)));
        let mut client = node.client();
        for _ in 0..50 {
            client.asks(
                "EXPIRE string 9000; EXPIRE json 9000; PERSIST json",
                "1; 1; 1",
            );
        }
    });
    node.kill();
    node.start();
    assert!(contents(&node) == before);
    // Each has gained an owner row and a page.
    assert!(engine_keys(&node) >= keys_before + 4);
    assert_eq!(node.terminate(), Some(0));
    done(&["data", "verify", &fixture.path("node0")]);
}
