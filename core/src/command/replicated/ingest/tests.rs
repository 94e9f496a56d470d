//! The steps of an import, with a manual clock.

use super::records::Writer;
use crate::command::test_client::{TestClient, words};
use crate::keyspace::{Db, Kind};
use crate::level::{OPERATIONS_LEVEL, REDIS_8_LEVEL};
use crate::rdb::Item;
use crate::rdb::file::Key;
use crate::resp::Reply;

fn importing() -> TestClient {
    let mut client = TestClient::at_level(OPERATIONS_LEVEL);
    for line in [
        "SET old 1",
        "IMPORT BEGIN t 1 test REPLACE",
        "IMPORT STAGE t 1",
    ] {
        assert_eq!(client.run(line), Reply::Ok);
    }
    client
}

fn send(client: &mut TestClient, step: &str, records: &Writer) -> Reply {
    client.run_args(&[words(step), vec![&records.bytes]].concat())
}

fn commands(now_ms: u64, lines: &[&str]) -> Writer {
    let mut records = Writer::default();
    lines
        .iter()
        .for_each(|line| records.command(Db::FIRST, now_ms, &words(line)));
    records
}

fn elements(kind: Kind, continues: bool, elements: &str) -> Writer {
    let mut records = Writer::default();
    let key = Key {
        db: 0,
        name: "k".into(),
        expires_at_ms: Some(2_000_000),
        offset: Some(9),
    };
    records.key(&key, kind, continues);
    words(elements)
        .iter()
        .for_each(|element| records.item(&Item::Element(element)));
    records
}

#[test]
fn a_repeated_step_does_nothing() {
    let mut client = importing();
    let steps = [
        ("IMPORT LOAD t 2", elements(Kind::List, false, "a b")),
        ("IMPORT LOAD t 3", elements(Kind::List, true, "c")),
        ("IMPORT PUBLISH t 4 p", Writer::default()),
        ("IMPORT APPLY t 5 q", commands(0, &["RPUSH k d"])),
    ];
    for end in 0..=steps.len() {
        for (step, records) in steps[..end].iter().rev() {
            assert_eq!(send(&mut client, step, records), Reply::Ok);
            assert!(end == steps.len() || client.events.is_empty());
        }
    }
    assert_eq!(client.strings("LRANGE k 0 -1"), ["a", "b", "c", "d"]);
    assert_eq!(client.run("PEXPIRETIME k"), Reply::Int(2_000_000));
}

#[test]
fn a_member_that_repeats_in_a_later_step_is_located() {
    let mut client = importing();
    send(
        &mut client,
        "IMPORT LOAD t 2",
        &elements(Kind::Set, false, "a b"),
    );
    assert_eq!(
        send(
            &mut client,
            "IMPORT LOAD t 3",
            &elements(Kind::Set, true, "a")
        ),
        Reply::error("ERR offset 9, key \"k\" in database 0: Bad data format")
    );
    assert_eq!(client.strings("KEYS *"), ["old"]);
}

#[test]
fn replicated_commands_find_expired_keys_and_count_from_their_own_time() {
    let mut client = importing();
    let early = [
        "SET a 1 PX 5",
        "SET b 1",
        "PEXPIREAT b 7",
        "HSETEX h PXAT 9 FIELDS 1 f 1",
    ];
    send(&mut client, "IMPORT PUBLISH t 2 p", &commands(100, &early));
    assert_eq!(client.run("DBSIZE"), Reply::Int(0));
    assert_eq!(client.transact(|txn| txn.remove_due(0, 9).unwrap().0), 0);
    let late = ["INCR b", "EXPIRE b 5000", "HPERSIST h FIELDS 1 f"];
    send(&mut client, "IMPORT APPLY t 3 q", &commands(200, &late));
    client.run("IMPORT END t FINISHED");
    assert_eq!(client.transact(|txn| txn.remove_due(0, 9).unwrap().0), 1);
    assert_eq!(client.run("GET b"), Reply::bulk("2"));
    assert_eq!(client.run("PEXPIRETIME b"), Reply::Int(5_000_200));
    assert_eq!(client.run("HGET h f"), Reply::bulk("1"));
}

#[test]
fn a_failing_command_undoes_its_step() {
    let mut client = importing();
    for line in [
        "LPUSH k x",
        "TS.ADD k 1 1",
        "IMPORT ABORT",
        "SHUTDOWN",
        "EVAL return 0",
    ] {
        let reply = send(
            &mut client,
            "IMPORT PUBLISH t 2 p",
            &commands(0, &["SET k 1", line]),
        );
        assert!(reply.is_error(), "{line}");
        assert_eq!(client.strings("KEYS *"), ["old"]);
        assert_eq!(client.run("DEL old").error_prefix(), Some("READONLY"));
    }
}

#[test]
fn a_retracted_collection_leaves_no_key() {
    let mut client = importing();
    let mut retraction = Writer::default();
    retraction.retract(&Key {
        name: "k".into(),
        ..Key::default()
    });
    for (step, records) in [
        ("IMPORT LOAD t 2", elements(Kind::List, false, "a b")),
        ("IMPORT LOAD t 3", retraction),
        ("IMPORT PUBLISH t 4 p", Writer::default()),
    ] {
        assert_eq!(send(&mut client, step, &records), Reply::Ok);
    }
    assert_eq!(client.run("DBSIZE"), Reply::Int(0));
}

#[test]
fn the_position_of_many_shards_needs_level_7() {
    let mut client = importing();
    let step = format!("IMPORT PUBLISH t 2 {}", "p".repeat(5000));
    client.level = REDIS_8_LEVEL - 1;
    assert!(client.run(&step).is_error());
    client.level = REDIS_8_LEVEL;
    assert_eq!(client.run(&step), Reply::Ok);
}

#[test]
fn documents_are_imported_from_their_level_on() {
    let document = elements(Kind::Json, false, "[1e0]");
    assert!(send(&mut importing(), "IMPORT LOAD t 2", &document).is_error());
    let mut client = TestClient::at_level(crate::level::DOCUMENTS_LEVEL);
    client.run("IMPORT BEGIN t 1 test REPLACE");
    client.run("IMPORT STAGE t 1");
    send(&mut client, "IMPORT LOAD t 2", &document);
    send(
        &mut client,
        "IMPORT PUBLISH t 3 p",
        &commands(0, &["JSON.ARRAPPEND k $ 2"]),
    );
    assert_eq!(client.run("JSON.GET k"), Reply::bulk("[1.0,2]"));
}
