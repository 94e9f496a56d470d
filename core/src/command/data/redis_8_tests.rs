//! What replies alone do not show of Redis 8's commands: levels, events and costs.

use crate::command::test_client::TestClient;
use crate::command::{lookup, required_level};
use crate::level::REDIS_8_LEVEL;
use crate::resp::Reply;

/// A stream `s` whose entries are all pending for the consumer `c` of the group `g`.
fn with_pending(count: usize) -> TestClient {
    let mut client = TestClient::at_level(REDIS_8_LEVEL);
    for id in 1..=count {
        client.run(&format!("XADD s {id} f v"));
    }
    client.run("XGROUP CREATE s g 0");
    client.run("XREADGROUP GROUP g c STREAMS s >");
    client
}

#[test]
fn new_commands_and_options_need_their_level() {
    let is_new = |line: &str| {
        let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
        required_level(lookup(&args).unwrap(), &args) == REDIS_8_LEVEL
    };
    for line in [
        "DIGEST k",
        "DELEX k",
        "INCREX k",
        "SET k v IFNE w",
        "ONCE t 1 SET k v GET ifdeq w",
        "BITOP one r k",
        "ZUNION 1 k AGGREGATE COUNT",
        "ZINTERSTORE r 1 k WEIGHTS 2 aggregate count",
        "HEXPIRE k 9 FIELDS 1 f NX",
        "HGETEX k FIELDS 1 f PERSIST",
        "HSETEX k FIELDS 1 f v FNX",
        "XADD k KEEPREF * f v",
        "XADD k MAXLEN 5 IDMPAUTO p * f v",
        "XTRIM k MAXLEN 5 ACKED",
        "XREADGROUP GROUP g c CLAIM 0 STREAMS k >",
        "XDELEX k IDS 1 1",
        "XACKDEL k g IDS 1 1",
        "XNACK k g FAIL IDS 1 1",
        "XCFGSET k IDMP-MAXSIZE 1",
        "XIDMPRECORD k p t 1",
    ] {
        assert!(is_new(line), "{line}");
    }
    for line in [
        "SET IFNE IFNE EX 1",
        "BITOP AND ONE DIFF",
        "ZUNION 2 AGGREGATE COUNT",
        "HEXPIRE k 9 FIELDS 2 f NX",
        "HGETEX k FIELDS 1 f g",
        "XADD ACKED 1 IDMP p ACKED v",
        "XTRIM ACKED MAXLEN ~ 5",
        "XREADGROUP GROUP CLAIM 0 STREAMS CLAIM >",
        "BITOP",
        "ZUNIONSTORE r",
        "HSETEX",
        "XTRIM",
        "XADD",
        "XREADGROUP",
    ] {
        assert!(!is_new(line), "{line}");
    }
}

#[test]
fn events_are_those_of_redis() {
    with_pending(4).assert_events(&[
        ("SET k 1 IFNE 2", "new:k set:k"),
        ("DELEX k IFNE 1", ""),
        ("INCREX k UBOUND 1 EX 9", ""),
        ("INCREX k EX 9", "incrby:k expire:k"),
        ("INCREX k EX 9 ENX", "incrby:k"),
        ("INCREX k BYFLOAT 1 PERSIST", "incrbyfloat:k persist:k"),
        ("DELEX k IFEQ 4", "del:k"),
        ("XNACK s g FAIL IDS 1 1", ""),
        (
            "XREADGROUP GROUP g d CLAIM 9 STREAMS s >",
            "xgroup-createconsumer:s",
        ),
        ("XDELEX s ACKED IDS 1 1", ""),
        ("XDELEX s IDS 1 1", "xdel:s"),
        ("XACKDEL s g IDS 1 1", ""),
        ("XACKDEL s g IDS 1 2", "xdel:s"),
        ("XTRIM s MAXLEN 0 ACKED", ""),
        ("XADD s IDMP p t DELREF MAXLEN 2 * f v", "xadd:s xtrim:s"),
        ("XADD s IDMP p t MAXLEN 0 * f v", ""),
        ("XCFGSET s IDMP-MAXSIZE 5", ""),
    ]);
}

#[test]
fn a_claim_reads_neither_all_pending_entries_nor_deleted_ones_again() {
    let mut client = with_pending(3000);
    client.run("XTRIM s MAXLEN 1500");
    client.now_ms += 10;
    let claim = "XREADGROUP GROUP g d CLAIM 10 COUNT 1 STREAMS s >";
    client.run(claim);
    let first = client.read_bytes;
    client.run(claim);
    assert!(
        client.read_bytes < first / 3,
        "{} of {first}",
        client.read_bytes
    );
    let Reply::Array(claimed) = client.run("XPENDING s g - + 9 d") else {
        panic!("the group exists");
    };
    assert_eq!(claimed.len(), 2);
}

#[test]
fn a_removed_consumer_or_group_leaves_nothing_to_claim() {
    let claim = "XREADGROUP GROUP g d CLAIM 0 STREAMS s >";
    for removal in [
        &["XGROUP DELCONSUMER s g d"][..],
        &[
            "XNACK s g FAIL IDS 1 1",
            "XGROUP DESTROY s g",
            "XGROUP CREATE s g $",
        ],
    ] {
        let mut client = with_pending(3);
        assert!(matches!(client.run(claim), Reply::Map(_)));
        for line in removal {
            assert!(!client.run(line).is_error());
        }
        assert_eq!(client.run(claim), Reply::NullArray);
    }
}

#[test]
fn expired_tokens_of_idle_producers_free_their_space() {
    let mut client = TestClient::at_level(REDIS_8_LEVEL);
    let mut add = |producers: std::ops::Range<u32>| {
        client.now_ms += 100_000;
        for producer in producers {
            client.run(&format!("XADD s IDMP p{producer} t MAXLEN 0 * f v"));
        }
        client.run("MEMORY USAGE s")
    };
    let (Reply::Int(full), Reply::Int(later)) = (add(0..300), add(300..320)) else {
        panic!("the stream exists");
    };
    assert!(later < full / 4, "{later} of {full}");
}

#[test]
fn released_entries_keep_their_order_through_dump_and_restore() {
    let mut client = with_pending(4);
    client.run("XNACK s g FATAL IDS 3 3 1 2");
    let Reply::Bulk(payload) = client.run("DUMP s") else {
        panic!("the stream exists");
    };
    client.run_args(&[b"RESTORE", b"copy", b"0", &payload]);
    for line in ["XPENDING @ g - + 9", "XPENDING @ g", "XINFO GROUPS @"] {
        let [copy, original] = ["copy", "s"].map(|key| client.run(&line.replace('@', key)));
        assert_eq!(copy, original, "{line}");
    }
    client.run("XREADGROUP GROUP g d CLAIM 9 COUNT 2 STREAMS copy >");
    let claimed = client.run("XAUTOCLAIM copy g e 9 0 JUSTID");
    let left = vec![Reply::bulk("2-0")].into();
    assert_eq!(
        claimed,
        vec![Reply::bulk("0-0"), left, Reply::Array(Vec::new())].into()
    );
}
