//! The encoded replies of range reads against their trees.

use std::collections::BTreeSet;

use super::*;
use crate::command::test_client::TestClient;
use crate::command::{TABLE, lookup, run_read};

const READS: &[&str] = &[
    "LRANGE list 0 -1",
    "LRANGE list 7 130",
    "LRANGE list 5 2",
    "HGETALL hash",
    "HKEYS hash",
    "HVALS hash",
    "SMEMBERS set",
    "SMEMBERS integers",
    "ZRANGE zset 0 -1",
    "ZRANGE zset 3 90 REV WITHSCORES",
    "ZREVRANGE zset 0 0 WITHSCORES",
    "ZRANGEBYSCORE zset 1 (20 WITHSCORES LIMIT 2 50",
    "ZREVRANGEBYSCORE zset inf -inf",
    "ZRANGEBYLEX zset - +",
    "ZREVRANGEBYLEX zset + - LIMIT 1 3",
    "XRANGE stream - +",
    "XRANGE stream 2 + COUNT 30",
    "XRANGE stream - + COUNT 0",
    "XREVRANGE stream + - COUNT 30",
];

/// One collection of each type, with strings of every size class and two expired fields.
fn collections(len: usize) -> TestClient {
    let text = |n: usize| match n {
        11 => "x".repeat(40_000),
        _ => format!("{n}{}", "x".repeat([1, 9, 99, 600, 1100][n % 5])),
    };
    let mut client = TestClient::new();
    if len > 0 {
        client.fill("RPUSH list", len, text);
        client.fill("HSET hash", len, |n| format!("{} {}", text(n), text(n + 2)));
        client.fill("SADD set", len, text);
        client.fill("SADD integers", len, |n| (50 - n as i64).to_string());
        client.fill("ZADD zset", len, |n| format!("{}.5 {}", n / 3, text(n)));
        client.run(&format!("HPEXPIRE hash 1 FIELDS 2 {} {}", text(0), text(1)));
        client.now_ms += 1;
    }
    for n in 0..len {
        client.fill(&format!("XADD stream {n}-1"), 2 + n % 11 * 2, |at| {
            text(at + n)
        });
    }
    client
}

fn contents(out: &OutputBuffer) -> Vec<u8> {
    out.chunks().collect::<Vec<_>>().concat()
}

/// Runs `line` both ways and compares the results. Returns the tree.
fn compare(client: &mut TestClient, line: &str, room: usize) -> Reply {
    let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let spec = lookup(&args).unwrap();
    let call = Call {
        room,
        ..Call::new(&args, 0)
    };
    client.transact(|txn| {
        let tree = run_read(spec, &call, &txn.view()).unwrap();
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let [mut direct, mut expected] = [(); 2].map(|()| OutputBuffer::new());
            direct.put(b"+earlier\r\n");
            expected.put(b"+earlier\r\n");
            let written = run_range(spec, &call, &txn.view(), protocol, &mut direct).unwrap();
            assert_eq!(written, !tree.is_error(), "{line}");
            if written && protocol == Protocol::Resp2 {
                resp::write(&spec.in_resp2(tree.clone()), protocol, &mut expected);
            } else if written {
                resp::write(&tree, protocol, &mut expected);
            }
            assert!(contents(&direct) == contents(&expected), "{line}");
        }
        tree
    })
}

#[test]
fn both_outputs_agree_and_share_an_exact_limit() {
    for len in [0, 3, 150] {
        let mut client = collections(len);
        for line in READS {
            let reply = compare(&mut client, line, usize::MAX);
            assert!(!reply.is_error(), "{line}");
            assert_eq!(compare(&mut client, line, reply.bytes()), reply, "{line}");
            assert_eq!(compare(&mut client, line, reply.bytes() - 1), too_long());
        }
    }
}

#[test]
fn every_range_read_is_compared() {
    let name = |line: &&str| line.split(' ').next().unwrap().to_lowercase();
    let rows = TABLE.iter().filter(|spec| spec.is_range_read());
    assert_eq!(
        rows.map(|spec| spec.name.to_owned())
            .collect::<BTreeSet<_>>(),
        READS.iter().map(name).collect()
    );
}

#[test]
fn other_errors_take_precedence_over_the_limit() {
    let mut client = collections(3);
    for line in [
        "LRANGE hash 0 1",
        "LRANGE list a b",
        "HGETALL",
        "XRANGE stream - + COUNT",
    ] {
        let reply = compare(&mut client, line, 0);
        assert!(reply.is_error() && reply != too_long(), "{line}");
    }
}

#[test]
fn a_reply_with_too_many_elements_is_refused_before_its_pages_are_read() {
    let mut client = collections(150);
    client.room = 1000;
    for line in [
        "LRANGE list 0 -1",
        "HGETALL hash",
        "ZRANGE zset 0 9 WITHSCORES",
    ] {
        assert_eq!(client.run(line), too_long());
        assert!(client.read_bytes < 3000, "{line}: {}", client.read_bytes);
    }
}
