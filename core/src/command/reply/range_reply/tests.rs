//! The encoded replies of streamed reads against their trees.

use std::collections::BTreeSet;

use super::*;
use crate::command::test_client::TestClient;
use crate::command::{TABLE, lookup, run_read, too_long};
use crate::resp;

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
    "GET flat",
    "GET chunked",
    "GET empty",
    "GETRANGE chunked 900 -7",
    "GETRANGE flat 5 2",
    "SUBSTR flat 1 -2",
    "MGET flat list chunked absent empty flat",
    "JSON.GET document",
    "JSON.GET document $",
    "JSON.GET document INDENT _ $.a[0] b",
    "JSON.MGET document list absent document $",
    "KEYS *",
    "KEYS none",
    "SCAN 0 COUNT 2",
    "SCAN 0 COUNT 1000 TYPE string",
    "CLUSTER GETKEYSINSLOT 12291 10",
    "DUMP flat",
    "DUMP list",
    "DUMP hash",
    "DUMP stream",
    "LPOS list 5x COUNT 0",
    "LPOS list 5x",
    "HMGET hash 5x absent 10x",
    "HSCAN hash 0 COUNT 100",
    "HSCAN hash 0 COUNT 1000 MATCH 1*",
    "HRANDFIELD hash",
    "HRANDFIELD hash 20",
    "HRANDFIELD hash -900 WITHVALUES",
    "SSCAN set 0 COUNT 100",
    "SSCAN integers 0",
    "SRANDMEMBER set",
    "SRANDMEMBER set -900",
    "SRANDMEMBER integers 900",
    "SINTER set set",
    "SUNION set integers",
    "SDIFF integers set",
    "ZSCAN zset 0 COUNT 100",
    "ZSCAN zset 0 COUNT 1000",
    "ZRANDMEMBER zset",
    "ZRANDMEMBER zset -900 WITHSCORES",
    "ZRANDMEMBER zset 900",
    "XREAD STREAMS stream absent stream 0 0 100",
    "XREAD COUNT 2 STREAMS stream 0",
    "XREAD STREAMS stream $",
    "XPENDING queue group",
    "XPENDING queue group - + 100",
];

/// One collection of each type, with strings of every size class and two expired fields.
fn collections(len: usize) -> TestClient {
    let text = |n: usize| match n {
        11 => "x".repeat(40_000),
        _ => format!("{n}{}", "x".repeat([1, 9, 99, 600, 1100][n % 5])),
    };
    let mut client = TestClient::new();
    client.run("XGROUP CREATE queue group 0 MKSTREAM");
    if len > 0 {
        client.run(&format!("SET flat {}", "f".repeat(len * 4000)));
        client.run_args(&[b"SET", b"empty", b""]);
        client.run(&format!("SETRANGE chunked {} end", len * 4000));
        client.run("SETRANGE chunked 2000 start");
        client.run(r#"JSON.SET document $ {"a":[1],"b":null}"#);
        client.run("XADD queue 1-1 f v");
        client.run("XADD queue 2-1 f v");
        client.run("XREADGROUP GROUP group consumer STREAMS queue >");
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

/// A sink that refuses more than `bytes_max`.
struct Collected {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Collected {
    fn up_to(bytes_max: usize) -> Self {
        let bytes = Vec::new();
        Collected { bytes, bytes_max }
    }
}

impl ReplySink for Collected {
    fn append(&mut self, piece: OutputBuffer) -> Result<(), Reply> {
        assert!((1..512 << 10).contains(&piece.len()), "{}", piece.len());
        self.bytes.extend(contents(&piece));
        if self.bytes.len() > self.bytes_max {
            return Err(Reply::error("ERR full"));
        }
        Ok(())
    }

    fn prepend(&mut self, header: OutputBuffer) {
        self.bytes.splice(0..0, contents(&header));
    }
}

/// Runs `line` in all ways and compares the results. Returns the tree.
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
            let shaped = match protocol {
                Protocol::Resp2 => spec.in_resp2(&args, tree.clone()),
                Protocol::Resp3 => tree.clone(),
            };
            let mut expected = OutputBuffer::new();
            resp::write(&shaped, protocol, &mut expected);
            let expected = contents(&expected);

            let mut sink = Collected::up_to(usize::MAX);
            stream_reply(&shaped, protocol, &mut sink).unwrap();
            assert!(sink.bytes == expected, "{line}");

            let mut sink = Collected::up_to(usize::MAX);
            match run_streamed(spec, &call, &txn.view(), protocol, &mut sink).unwrap() {
                Ok(()) => assert!(sink.bytes == expected, "{line}"),
                Err(error) => assert!(error == tree, "{line}: {error:?}"),
            }

            if spec.is_range_read() || !spec.has(Flags::COSTLY) {
                let mut direct = OutputBuffer::new();
                direct.put(b"+earlier\r\n");
                let written = run_range(spec, &call, &txn.view(), protocol, &mut direct).unwrap();
                assert_eq!(written, !tree.is_error(), "{line}");
                let added = if written { &expected[..] } else { &[] };
                assert!(
                    contents(&direct) == [b"+earlier\r\n", added].concat(),
                    "{line}"
                );
            }
        }
        tree
    })
}

#[test]
fn all_outputs_agree_and_share_an_exact_limit() {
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
fn every_streamed_read_is_compared() {
    let name = |line: &&str| {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        lookup(&args).unwrap().name
    };
    let rows = TABLE
        .iter()
        .flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let streamed = rows.filter(|spec| spec.is_streamed()).map(|spec| spec.name);
    assert_eq!(
        streamed.collect::<BTreeSet<_>>(),
        READS.iter().map(name).collect()
    );
}

#[test]
fn the_refusal_of_a_sink_is_the_reply() {
    let mut client = collections(150);
    for line in READS {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let (spec, call) = (lookup(&args).unwrap(), Call::new(&args, 0));
        let mut sink = Collected::up_to(0);
        let written = client.transact(|txn| {
            run_streamed(spec, &call, &txn.view(), Protocol::Resp2, &mut sink).unwrap()
        });
        // A reply without elements is only a header.
        if !sink.bytes.ends_with(b"*0\r\n") {
            assert_eq!(written, Err(Reply::error("ERR full")), "{line}");
        }
    }
}

#[test]
fn only_a_listing_of_few_integers_is_in_numeric_order() {
    let mut client = TestClient::new();
    client.fill("SADD numbers", 513, |n| n.to_string());
    client.run("SADD last 512");
    let numeric = |len| Reply::Set((0..len).map(|n: i32| Reply::bulk(n.to_string())).collect());
    assert_eq!(client.run("SDIFF numbers last"), numeric(512));
    assert_eq!(client.run("SINTER numbers"), client.run("SMEMBERS numbers"));
    assert_ne!(client.run("SINTER numbers"), numeric(513));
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
