//! The archive that a release wrote. Its base has the early keys, and its log the late ones.

use kvd::exit;
use kvd_tests::{done, in_pairs, refused, shared, until};

use super::fixtures::Fixture;
use super::{level_9, level_10};
use crate::dialogue::Dialogue as _;

/// Each release that has an archive, with the feature level of its data.
const RELEASES: [(&str, u16); 5] = [
    ("0.3.0", 9),
    ("0.4.0", 10),
    ("0.5.0", 11),
    ("0.6.0", 12),
    ("0.7.0", 13),
];

fn assert_whole(archive: &str) {
    let list = done(&["archive", "list", archive]);
    let is_broken = ["gap", "missing"].iter().any(|word| list.contains(word));
    assert!(list.contains("recoverable from") && !is_broken, "{list}");
}

/// Restores the moment before the late keys, and checks it.
fn assert_early_moment(fixture: &Fixture) {
    let (archive, index) = (fixture.path("archive"), fixture.read("early-index"));
    let dir = fixture.path("early");
    done(&["archive", "restore", &archive, &dir, "--index", &index]);
    let mut node = fixture.node("early", "redb");
    node.start();
    node.client()
        .asks("GET early:new; KEYS late:*; DBSIZE", "renamed; []; 10");
    level_9::check(&node, "early", &fixture.read("early-token"));
}

#[test]
fn archives_of_each_release_are_listed_searched_and_restored() {
    let _shared = shared();
    for (release, level) in RELEASES {
        let fixture = Fixture::unpack(release, "archive");
        let (archive, dir) = (fixture.path("archive"), fixture.path("node0"));
        assert_whole(&archive);
        let found = done(&["archive", "find", &archive, "--key", "late:old"]);
        assert!(found.contains("RENAME late:old late:new"), "{found}");
        assert_early_moment(&fixture);
        done(&["archive", "restore", &archive, &dir, "--backend", "fjall"]);
        fixture.serve("fjall", level);
    }
}

#[test]
fn an_upgraded_node_continues_the_archive_of_each_release() {
    let _shared = shared();
    in_pairs(RELEASES, |(release, level)| {
        let fixture = Fixture::unpack(release, "archive");
        let (archive, writer) = (
            fixture.path("archive"),
            Fixture::unpack(release, "redb-stopped"),
        );
        let flags = ["--archive", &archive, "--archive-max-lag=1s"];
        let mut node = writer.node("node0", "redb").with(&flags);
        // The second start continues what the first has added.
        for starts in ["1", "2"] {
            node.start();
            node.client().asks("INCR starts", starts);
            let applied = node.info_number("raft_applied_index");
            until("the archive has caught up", || {
                node.info_number("archive_index") >= applied
            });
            assert_eq!(node.info_number("archive_gaps"), 0);
            node.kill();
        }
        assert_whole(&archive);
        assert_early_moment(&fixture);
        // There is one history, so no timeline has to be named.
        done(&["archive", "restore", &archive, &fixture.path("restored")]);
        let mut node = fixture.node("restored", "redb");
        node.start();
        node.client().asks("GET starts", "2");
        fixture.check(&node, level);
    });
}

#[test]
fn both_timelines_of_a_forked_archive_restore_and_its_node_continues_its_own() {
    let _shared = shared();
    for release in level_10::RELEASES {
        check_timelines(release);
    }
}

fn check_timelines(release: &str) {
    let fixture = Fixture::unpack(release, "timelines");
    let (archive, own) = (fixture.path("archive"), fixture.read("timeline"));
    let assert_restores = |name: &str, [flag, value]: [&str; 2], history: &str| {
        done(&[
            "archive",
            "restore",
            &archive,
            &fixture.path(name),
            flag,
            value,
        ]);
        let mut node = fixture.node(name, "redb");
        node.start();
        node.client().asks("LRANGE history 0 -1", history);
    };
    let list = done(&["archive", "list", &archive]);
    let ids = list.lines().filter_map(|it| it.strip_prefix("timeline "));
    let ids: Vec<_> = ids.map(|rest| &rest[..32]).collect();
    assert!(ids.len() == 2 && ids[1] == own, "{list}");
    let unnamed = ["archive", "restore", &archive, &fixture.path("unnamed")];
    refused(&unnamed, exit::CONFIG, "--timeline");
    assert_restores(
        "shared",
        ["--index", &fixture.read("shared-index")],
        "[shared]",
    );
    assert_restores("abandoned", ["--timeline", ids[0]], "[shared abandoned]");
    assert_restores("continued", ["--timeline", &own], "[shared continued]");

    let flags = ["--archive", &archive, "--archive-max-lag=1s"];
    let mut node = fixture.node("node0", "redb").with(&flags);
    node.start();
    node.client().asks("RPUSH history upgraded", "3");
    let applied = node.info_number("raft_applied_index");
    until("the archive has caught up", || {
        node.info_number("archive_index") >= applied
    });
    assert_eq!(node.info("archive_timeline").as_ref(), Some(&own));
    assert_restores(
        "upgraded",
        ["--timeline", &own],
        "[shared continued upgraded]",
    );
}
