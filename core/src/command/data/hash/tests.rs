use std::collections::BTreeSet;

use crate::command::test_client::{TestClient, assert_uniform};
use crate::level::OPERATIONS_LEVEL;
use crate::resp::Reply;

/// A hash `h` that still stores its expired fields.
fn partly_expired(live: usize, expired: usize) -> TestClient {
    let mut client = TestClient::new();
    client.fill("HSET h", live, |n| format!("live{n} v"));
    let command = format!("HSETEX h PX 1 FIELDS {expired}");
    client.fill(&command, expired, |n| format!("expired{n} v"));
    client.now_ms += 1;
    client
}

#[test]
fn events_come_in_the_order_of_valkey() {
    TestClient::new().assert_events(&[
        ("HSET h a 1 b 1 c 1", "new:h hset:h"),
        ("HSET h a 1", "hset:h"),
        ("HSETNX h a 2", ""),
        ("HDEL h z", ""),
        ("HINCRBY h a 0", "hincrby:h"),
        ("HINCRBYFLOAT h a 1", "hincrbyfloat:h"),
        ("HGETEX h PERSIST FIELDS 1 a", ""),
        ("HEXPIRE h 9 XX FIELDS 1 a", ""),
        ("HEXPIRE h 9 FIELDS 2 a b", "hexpire:h"),
        ("HGETEX h FIELDS 1 a", ""),
        ("HGETEX h PERSIST FIELDS 1 a", "hpersist:h"),
        ("HPERSIST h FIELDS 1 b", "hpersist:h"),
        ("HSETEX h EX 9 FIELDS 1 a 1", "hset:h hexpire:h"),
        ("HSETEX h EX 0 FIELDS 1 a 1", "hset:h hexpire:h hexpired:h"),
        ("HGETDEL h FIELDS 1 b", "hdel:h"),
        ("HEXPIRE h 0 FIELDS 1 c", "hexpired:h del:h"),
    ]);
}

#[test]
fn random_fields_are_uniform_and_skip_expired_ones() {
    for (live, expired) in [(12, 1), (30, 150), (4, 300)] {
        let mut client = partly_expired(live, expired);
        assert_uniform(client.strings("HRANDFIELD h -2000"), live);
        assert_uniform(client.strings("HRANDFIELD h 9999999999"), live);
        assert_uniform((0..400).flat_map(|_| client.strings("HRANDFIELD h")), live);
        let distinct = |_| {
            let picks = BTreeSet::from_iter(client.strings("HRANDFIELD h 3"));
            assert_eq!(picks.len(), 3);
            picks
        };
        assert_uniform((0..200).flat_map(distinct), live);
        client.assert_too_large("HRANDFIELD h -9999999999");
    }
}

#[test]
fn a_scan_returns_each_live_field_once_while_they_are_deleted() {
    let mut client = partly_expired(150, 150);
    let (mut cursor, mut steps) = ("0".to_owned(), 0);
    while steps == 0 || cursor != "0" {
        let mut names = client.strings(&format!("HSCAN h {cursor} NOVALUES"));
        (cursor, steps) = (names.remove(0), steps + 1);
        for name in names {
            assert_eq!(client.run(&format!("HDEL h {name}")), Reply::Int(1));
        }
    }
    assert!(steps > 20);
    assert_eq!(client.run("EXISTS h"), Reply::Int(0));
}

#[test]
fn writes_treat_an_expired_field_as_absent() {
    let mut client = partly_expired(1, 4);
    for line in [
        "HSET h expired0 v",
        "HSETNX h expired1 v",
        "HINCRBY h expired2 1",
        "HSETEX h FNX KEEPTTL FIELDS 1 expired3 v",
    ] {
        assert_eq!(client.run(line), Reply::Int(1), "{line}");
    }
    assert_eq!(client.run("HLEN h"), Reply::Int(5));
}

const LONG_BYTES: usize = 100_000;

/// A hash `h` whose field `f` has a long value.
fn with_long_value() -> TestClient {
    let mut client = TestClient::new();
    client.run(&format!("HSET h f {}", "v".repeat(LONG_BYTES)));
    client
}

#[test]
fn repeating_a_field_does_not_multiply_reads_of_its_value() {
    let mut client = with_long_value();
    for (command, first, later) in [
        ("HEXPIRE h 9 NX", 1, 0),
        ("HEXPIRE h 9", 1, 1),
        ("HTTL h", 9, 9),
        ("HPERSIST h", 1, -1),
        ("HPERSIST h", -1, -1),
        ("HEXPIRE h 0", 2, -2),
    ] {
        let mut expected = vec![Reply::Int(later); 50];
        expected[0] = Reply::Int(first);
        let reply = client.run(&format!("{command} FIELDS 50 {}", "f ".repeat(50)));
        assert_eq!(reply, Reply::Array(expected), "{command}");
        assert!(client.read_bytes < 5 * LONG_BYTES, "{command}");
    }
}

#[test]
fn a_condition_reads_a_repeated_field_once() {
    let mut client = with_long_value();
    client.fill("HSETEX h FXX FIELDS 50", 50, |n| format!("f {n}"));
    assert!(client.read_bytes < 3 * LONG_BYTES, "{}", client.read_bytes);
    assert_eq!(client.strings("HGET h f"), ["49"]);
}

#[test]
fn random_names_do_not_read_values() {
    let mut client = with_long_value();
    assert_eq!(client.strings("HRANDFIELD h -50"), ["f"; 50]);
    assert!(client.read_bytes < LONG_BYTES, "{}", client.read_bytes);
}

#[test]
fn field_metadata_commands_do_not_read_the_value() {
    let mut client = with_long_value();
    client.run("HEXPIRE h 9 FIELDS 1 f");
    let one = |reply| Reply::Array(vec![reply]);
    for (line, reply) in [
        ("HEXISTS h f", Reply::Int(1)),
        ("HSETNX h f v", Reply::Int(0)),
        ("HSTRLEN h f", Reply::Int(LONG_BYTES as i64)),
        ("HTTL h FIELDS 1 f", one(Reply::Int(9))),
        ("HKEYS h", one(Reply::bulk("f"))),
        (
            "HSCAN h 0 NOVALUES",
            Reply::Array(vec![Reply::bulk("0"), one(Reply::bulk("f"))]),
        ),
    ] {
        assert_eq!(client.run(line), reply, "{line}");
        assert!(client.read_bytes < LONG_BYTES / 10, "{line}");
    }
}

#[test]
fn watch_sees_an_expired_field_before_it_is_removed() {
    let mut client = partly_expired(1, 1);
    client.now_ms -= 1;
    let token = client.transact(|txn| txn.view().watch(b"h").unwrap());
    for (later_ms, level, holds) in [
        (0, OPERATIONS_LEVEL, true),
        (1, OPERATIONS_LEVEL, false),
        (0, OPERATIONS_LEVEL - 1, true),
    ] {
        (client.now_ms, client.level) = (client.now_ms + later_ms, level);
        assert_eq!(
            client.transact(|txn| txn.unchanged([("h", token)]).unwrap()),
            holds
        );
    }
}
