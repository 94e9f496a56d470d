//! Tests the codec through DUMP and RESTORE.

mod encodings;
mod refusals;
mod strings;

use super::{libraries, listpack, seal, unseal};
use crate::command::test_client::TestClient;
use crate::command::too_long;
use crate::resp::Reply;

/// Payloads of real servers, each after the commands that built its value.
fn samples() -> Vec<(Vec<&'static str>, Vec<u8>)> {
    let mut samples = Vec::new();
    for paragraph in include_str!("payloads.txt").split("\n\n").skip(1) {
        let commands = Vec::from_iter(paragraph.lines().map_while(|line| line.strip_prefix("> ")));
        for line in paragraph.lines().skip(commands.len()) {
            let (_server, hex) = line.split_once(' ').unwrap();
            let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
            samples.push((
                commands.clone(),
                (0..hex.len()).step_by(2).map(byte).collect(),
            ));
        }
    }
    samples
}

fn dump(client: &mut TestClient) -> Vec<u8> {
    match client.run("DUMP k") {
        Reply::Bulk(payload) => payload.into(),
        other => panic!("not a payload: {other:?}"),
    }
}

fn restore(client: &mut TestClient, payload: &[u8]) -> Reply {
    client.run_args(&[b"RESTORE", b"k", b"0", payload, b"REPLACE"])
}

fn malformed() -> Reply {
    Reply::error("ERR Bad data format")
}

/// The value of `k`, of any type, without what depends on the clock or the order of insertion.
fn contents(client: &mut TestClient) -> [Reply; 9] {
    [
        "LRANGE k 0 -1",
        "SORT_RO k ALPHA",
        "ZRANGE k 0 -1 WITHSCORES",
        "HLEN k",
        "HMGET k a b c 2",
        "HPEXPIRETIME k FIELDS 3 a b c",
        "XRANGE k - +",
        "XPENDING k g",
        "XPENDING k h",
    ]
    .map(|line| client.run(line))
}

fn assert_round_trip(client: &mut TestClient) {
    let (payload, mut copy) = (dump(client), TestClient::new());
    assert_eq!(restore(&mut copy, &payload), Reply::Ok);
    assert_eq!(contents(&mut copy), contents(client));
    for line in ["XINFO STREAM k", "XINFO GROUPS k", "XPENDING k g - + 999"] {
        assert_eq!(copy.run(line), client.run(line));
    }
    assert_eq!(dump(&mut copy), payload);
}

#[test]
fn payloads_of_real_servers_give_the_values_that_their_commands_build() {
    for (commands, payload) in samples() {
        let (mut built, mut restored) = (TestClient::new(), TestClient::new());
        for line in &commands {
            assert!(!built.run(line).is_error(), "{line}");
        }
        assert_eq!(restore(&mut restored, &payload), Reply::Ok, "{payload:x?}");
        assert_eq!(
            contents(&mut restored),
            contents(&mut built),
            "{payload:x?}"
        );
        assert_round_trip(&mut built);
    }
}

#[test]
fn paged_collections_round_trip_within_the_reply_limit() {
    for command in ["RPUSH k", "SADD k", "HSET k", "ZADD k", "XADD k * n"] {
        let mut client = TestClient::new();
        for n in 1..200 {
            let tail = if command.starts_with('X') { "v" } else { "" };
            client.run(&format!("{command} {n} {n:0n$} {tail}"));
        }
        assert_round_trip(&mut client);
        client.room = 10_000;
        assert_eq!(client.run("DUMP k"), too_long());
    }
}

#[test]
fn a_listpack_pads_an_element_size_where_redis_does() {
    for (len, end) in [
        (125, &b"x\x7f\xff"[..]),
        (126, b"x\x01\x80\xff"),
        (16_377, b"x\x7f\xfe\xff"),
        (16_378, b"x\x00\xff\xff\xff"),
    ] {
        let mut backlens = listpack::Backlens::default();
        let mut node = listpack::Builder::new(&mut backlens);
        node.string(&vec![b'x'; len]);
        assert!(node.finish().unwrap().ends_with(end), "{len}");
        assert_eq!(backlens.are_used, len == 16_378);
    }
}

#[test]
fn only_a_live_field_deadline_needs_version_12() {
    let mut client = TestClient::new();
    client.run("HSET k a 1 b 2");
    client.run("HPEXPIRE k 5 FIELDS 1 a");
    assert_eq!(unseal(&dump(&mut client)).unwrap().1, 12);
    client.now_ms += 5;
    assert_eq!(dump(&mut client), seal(b"\x04\x01\x01b\xc0\x02".into(), 10));
}

#[test]
fn expired_fields_are_not_restored() {
    let mut client = TestClient::new();
    client.run("HSETEX k PX 5 FIELDS 1 a 1");
    client.run("HSETEX k PX 10 FIELDS 1 b 2");
    let payload = dump(&mut client);
    for (len, events) in [(1, "new:k restore:k"), (0, "del:k")] {
        client.run("SET k old");
        client.now_ms += 5;
        assert_eq!(restore(&mut client, &payload), Reply::Ok);
        assert_eq!(client.events.join(" "), events);
        assert_eq!(client.run("HLEN k"), Reply::Int(len));
    }
}

#[test]
fn a_collection_gets_the_expiry_of_the_command() {
    let mut client = TestClient::new();
    client.fill("RPUSH k", 100, |n| format!("{n:0100}"));
    let payload = dump(&mut client);
    for (at, ttl) in [("1000500", 500), ("0", -1), ("1", -2)] {
        client.run_args(&[
            b"RESTORE",
            b"k",
            at.as_bytes(),
            &payload,
            b"REPLACE",
            b"ABSTTL",
        ]);
        assert_eq!(client.run("PTTL k"), Reply::Int(ttl));
    }
}

#[test]
fn libraries_round_trip_within_the_size_limit() {
    let codes = [b"#!a".to_vec(), b"#!b".to_vec()];
    let payload = libraries::encode_libraries(&codes);
    assert_eq!(libraries::decode_libraries(&payload, 6).unwrap(), codes);
    assert!(libraries::decode_libraries(&payload, 5).is_err());
}
