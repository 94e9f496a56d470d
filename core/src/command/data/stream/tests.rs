//! Events, limits, costs and waiting: what a comparison of replies with Redis cannot show.

use std::time::Duration;

use super::*;
use crate::command::test_client::{TestClient, words};
use crate::command::too_long;
use crate::keyspace::types::stream::NAME_BYTES_MAX;

/// The stream `s` with ids from 1 to `len`, and the group `g` that has read nothing.
fn client_with(len: u64) -> TestClient {
    let mut client = TestClient::new();
    client.transact(|txn| {
        let mut stream = Stream::open(&txn.view(), b"s").unwrap();
        for ms in 1..=len {
            stream
                .append(Id { ms, sequence: 0 }, &[b"f", b"v"])
                .unwrap();
        }
        txn.save(b"s", stream.finish(), &[]).unwrap();
    });
    client.run("XGROUP CREATE s g 0");
    client
}

#[test]
fn events_match_redis() {
    TestClient::new().assert_events(&[
        ("XGROUP CREATE s g 0 MKSTREAM", "new:s xgroup-create:s"),
        ("XADD s MAXLEN 0 1 f v", "xadd:s xtrim:s"),
        ("XADD s MAXLEN 1 2 f v", "xadd:s"),
        ("XTRIM s MAXLEN 1", ""),
        ("XREADGROUP GROUP g a STREAMS s missing > >", ""),
        (
            "XREADGROUP GROUP g a STREAMS s >",
            "xgroup-createconsumer:s",
        ),
        ("XCLAIM s g b 0 2", "xgroup-createconsumer:s"),
        ("XAUTOCLAIM s g a 0 -", ""),
        ("XACK s g 2", ""),
        ("XGROUP SETID s g 2 ENTRIESREAD 2", "xgroup-setid:s"),
        ("XSETID s 2", "xsetid:s"),
        ("XGROUP DELCONSUMER s g a", "xgroup-delconsumer:s"),
        ("XGROUP DELCONSUMER s g a", ""),
        ("XGROUP DESTROY s g", "xgroup-destroy:s"),
        ("XGROUP DESTROY s g", ""),
        ("XDEL s 2", "xdel:s"),
        ("XDEL s 2", ""),
    ]);
}

#[test]
fn approximate_trimming_stops_at_its_limit() {
    let mut client = client_with(20_010);
    assert_eq!(client.run("XTRIM s MINID ~ 100 LIMIT 3"), number(3));
    assert_eq!(client.run("XTRIM s MAXLEN ~ 0"), number(10_000));
    assert_eq!(client.run("XTRIM s MAXLEN ~ 0 LIMIT 0"), number(10_007));
}

#[test]
fn a_bulk_trim_writes_little_and_equals_gradual_ones() {
    let digests = [&[2][..], &[2000, 1000, 2]].map(|lengths| {
        let mut client = client_with(3000);
        client.run("EXPIRE s 100");
        client.run("XREADGROUP GROUP g a COUNT 2 STREAMS s >");
        for len in lengths {
            client.run(&format!("XTRIM s MAXLEN {len}"));
        }
        assert!(lengths.len() > 1 || client.changed_bytes < 1000);
        client.transact(|txn| txn.view().digest().unwrap())
    });
    assert_eq!(digests[0], digests[1]);
}

#[test]
fn a_destroyed_group_leaves_nothing_behind() {
    let mut client = client_with(300);
    client.run("XREADGROUP GROUP g a STREAMS s >");
    let before = client.transact(|txn| txn.view().digest().unwrap());
    client.run("XGROUP CREATE s f 0");
    client.run("XREADGROUP GROUP f a STREAMS s >");
    client.run("XAUTOCLAIM s f b 0 -");
    assert_eq!(client.run("XGROUP DELCONSUMER s f b"), number(100));
    client.run("XGROUP DESTROY s f");
    assert_eq!(client.transact(|txn| txn.view().digest().unwrap()), before);
}

#[test]
fn names_and_the_pending_entries_that_repeat_them_are_limited() {
    let (mut client, name) = (client_with(16_385), "n".repeat(NAME_BYTES_MAX));
    for line in [
        "XGROUP CREATE s ?x 0",
        "XGROUP CREATECONSUMER s g ?x",
        "XCLAIM s g ?x 0 1",
    ] {
        let reply = client.run(&line.replace('?', &name));
        assert_eq!(
            reply,
            Reply::error("ERR group or consumer name is longer than 4096 bytes")
        );
    }
    client.run(&format!("XGROUP CREATE s {name} 0"));
    client.assert_too_large(&format!("XREADGROUP GROUP {name} {name} STREAMS s >"));
}

#[test]
fn an_oversized_reply_delivers_nothing() {
    let mut client = client_with(20);
    client.room = 2000;
    for line in [
        "XRANGE s - +",
        "XINFO STREAM s FULL",
        "XREADGROUP GROUP g a COUNT 6 STREAMS s s > >",
    ] {
        assert_eq!((client.run(line), client.changed_bytes), (too_long(), 0));
    }
}

#[test]
fn only_a_valid_block_option_waits() {
    for (line, timeout) in [
        ("XREAD BLOCK 0 STREAMS s $", Some(None)),
        (
            "XREAD BLOCK 5 STREAMS s $",
            Some(Some(Duration::from_millis(5))),
        ),
        ("XREAD BLOCK -1 STREAMS s $", None),
        ("XREADGROUP GROUP BLOCK 5 STREAMS BLOCK 5", None),
    ] {
        assert_eq!(block_request(&words(line)), timeout, "{line}");
    }
}

#[test]
fn relative_ids_are_fixed_before_waiting() {
    let args = words("XREAD STREAMS s s s $ + $ + 1 $ +");
    let resolved = client_with(3).transact(|txn| resolve_ids(&args, &txn.view()).unwrap());
    assert_eq!(resolved, words("XREAD STREAMS s s s $ + 3-0 + 1-0 0-0 0-0"));
}

#[test]
fn an_attempt_is_useful_only_if_it_delivers_fails_or_creates_the_consumer() {
    let mut client = client_with(5);
    for (rest, attempts) in [
        ("g a COUNT 2 STREAMS s >", 3),
        ("g a STREAMS s >", 1),
        ("g a STREAMS s >", 0),
        ("g b STREAMS s >", 1),
        ("g b STREAMS s >", 0),
        ("g b STREAMS s 0", u64::MAX),
        ("missing b STREAMS s >", u64::MAX),
    ] {
        let line = format!("XREADGROUP GROUP {rest}");
        let counted = client.transact(|txn| deliverable(&words(&line), &txn.view()));
        assert_eq!(counted.unwrap(), attempts, "{line}");
        client.run(&line);
    }
}
