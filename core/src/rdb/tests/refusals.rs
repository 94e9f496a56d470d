//! Payloads with a valid checksum and invalid contents.

use super::*;
use crate::command::data::random::Random;
use crate::rdb::Output;
use crate::result_limit::too_large;

/// Restores over a string, which must survive, and returns the error.
fn refusal(body: &[u8], version: u16) -> Reply {
    let mut client = TestClient::new();
    client.run("SET k old");
    let reply = restore(&mut client, &seal(body.into(), version));
    assert!(client.events.is_empty(), "{body:x?}");
    assert_eq!(client.run("GET k"), Reply::bulk("old"));
    reply
}

#[test]
fn invalid_collections_are_refused() {
    for (what, body) in [
        ("empty list", &b"\x01\x00"[..]),
        ("empty listpack", b"\x10\x07\x07\0\0\0\0\0\xff"),
        ("repeated member", b"\x02\x02\x011\xc0\x01"),
        (
            "repeated integer",
            b"\x0b\x0c\x02\0\0\0\x02\0\0\0\x01\0\x01\0",
        ),
        ("repeated field", b"\x04\x02\x01a\x01b\x01a\x01c"),
        (
            "repeated expired field",
            b"\x18\x01\0\0\0\0\0\0\0\x02\x01\x01a\0\0\x01a\0",
        ),
        (
            "repeated scored member",
            b"\x05\x02\x01a12345678\x01a12345678",
        ),
        ("binary NaN", b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x7f"),
        (
            "textual NaN",
            b"\x11\x0e\x0e\0\0\0\x02\0\x01\x01\x83nan\x04\xff",
        ),
        (
            "field without value",
            b"\x10\x09\x09\0\0\0\x01\0\x01\x01\xff",
        ),
        (
            "huge count",
            b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a",
        ),
        (
            "huge compressed length",
            b"\x10\xc3\x81\x7f\0\0\0\0\0\0\0\x01a",
        ),
        ("bytes left over", b"\x01\x01\x01a\x01b"),
    ] {
        assert_eq!(refusal(body, 12), malformed(), "{what}");
    }
}

#[test]
fn inconsistent_streams_are_refused() {
    let mut client = TestClient::new();
    for line in [
        "XADD k 1-0 a b",
        "XADD k 9-0 a b",
        "XGROUP CREATE k G 0",
        "XGROUP CREATE k H 0",
        "XREADGROUP GROUP G C COUNT 1 STREAMS k >",
        "XREADGROUP GROUP G D STREAMS k >",
    ] {
        client.run(line);
    }
    let payload = dump(&mut client);
    // The last occurrence of each pattern gets another final byte.
    for (what, pattern, byte) in [
        ("repeated id", &b"\x02\x01\x08"[..], 0),
        ("wrong length", b"\xff\x02", 3),
        ("low last id", b"\xff\x02\x09", 8),
        ("few entries added", b"\xff\x02\x09\0\x01\0\0\0\x02", 1),
        ("repeated group", b"\x01H", b'G'),
        ("repeated consumer", b"\x01D", b'C'),
        ("two owners", b"\0\0\x09", 1),
        ("owned but not pending", b"\0\0\x09", 5),
    ] {
        let mut body = unseal(&payload).unwrap().0.to_vec();
        let at = memchr::memmem::rfind(&body, pattern).expect(what);
        body[at + pattern.len() - 1] = byte;
        assert_eq!(refusal(&body, 10), malformed(), "{what}");
    }
}

#[test]
fn modules_and_unknown_types_are_named() {
    for (number, version, subject) in [
        (7, 10, "module values are"),
        (22, 12, "type 22 of RDB version 12 is"),
        (24, 80, "type 24 of RDB version 80 is"),
    ] {
        let text = format!("ERR Bad data format: {subject} not supported");
        assert_eq!(refusal(&[number, 0], version), Reply::error(text));
    }
}

#[test]
fn the_value_and_result_limits_apply() {
    assert_eq!(refusal(b"\x10\xc3\x01\x80\x10\0\0\x01a", 10), too_large());

    let mut backlens = listpack::Backlens::default();
    let (mut node, mut body) = (listpack::Builder::new(&mut backlens), vec![20]);
    node.string(b"abc");
    Output::new(&mut body, 99)
        .string(&node.finish().unwrap())
        .unwrap();
    let (mut client, set) = (TestClient::new(), seal(body, 11));
    client.limits.value_bytes_max = 2;
    assert_eq!(
        restore(&mut client, &set),
        Reply::error("ERR value is longer than 2 bytes")
    );
    client.limits.value_bytes_max = 3;
    assert_eq!(restore(&mut client, &set), Reply::Ok);
    client.derived_bytes = 512 << 20;
    assert!(restore(&mut client, &set).is_error());
}

fn mutate(body: &mut Vec<u8>, random: &mut Random) {
    const EDGES: [u8; 8] = [0, 1, 0x7f, 0x80, 0x81, 0xc3, 0xf4, 0xff];
    let at = random.below(body.len() as u64) as usize;
    let edge = EDGES[random.below(8) as usize];
    match random.below(7) {
        0 => body.insert(at, edge),
        1 => _ = body.remove(at),
        2 => body[at] = edge,
        3 => body[at..].iter_mut().take(8).for_each(|byte| *byte = edge),
        // The greatest length that is still a valid counter.
        4 => _ = body.splice(at..=at, *b"\x81\x7f\xff\xff\xff\xff\xff\xff\xff"),
        _ => body[at] ^= 1 << random.below(8),
    }
}

/// [`TestClient`] panics if a command finds damage, and a command's own panic is an internal error.
#[test]
fn mutated_payloads_are_refused_or_give_usable_values() {
    const USES: [&str; 12] = [
        "XINFO STREAM k FULL",
        "XINFO CONSUMERS k g",
        "XREADGROUP GROUP g c STREAMS k 0",
        "XREADGROUP GROUP g c STREAMS k >",
        "XAUTOCLAIM k g d 0 0",
        "XGROUP DELCONSUMER k g d",
        "XADD k * a b",
        "HTTL k FIELDS 2 a b",
        "HDEL k a b",
        "ZPOPMIN k 2",
        "SPOP k",
        "LPOP k",
    ];
    let (samples, panicked) = (samples(), Reply::error("ERR internal error"));
    let mut accepted = 0;
    for seed in 0..4000 {
        let (mut random, mut client) = (Random::new(seed as u64), TestClient::new());
        let (body, version) = unseal(&samples[seed % samples.len()].1).unwrap();
        let mut body = body.to_vec();
        (0..=random.below(2)).for_each(|_| mutate(&mut body, &mut random));
        let reply = restore(&mut client, &seal(body, version));
        assert_ne!(reply, panicked, "seed {seed}");
        if reply.is_error() {
            assert_eq!(client.changed_bytes, 0, "seed {seed}");
        } else if client.run("EXISTS k") == Reply::Int(1) {
            accepted += 1;
            assert_round_trip(&mut client);
            for line in USES {
                assert_ne!(client.run(line), panicked, "seed {seed}: {line}");
            }
        }
    }
    assert!(accepted > 200, "{accepted}");
}
