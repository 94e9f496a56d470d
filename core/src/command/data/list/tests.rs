use crate::command::test_client::TestClient;
use crate::command::too_long;
use crate::resp::Reply;

#[test]
fn events_come_in_the_order_of_redis() {
    TestClient::new().assert_events(&[
        ("LTRIM a 0 1", ""),
        ("RPUSH a x", "new:a rpush:a"),
        ("LSET a 0 x", "lset:a"),
        ("LTRIM a 0 -1", "ltrim:a"),
        ("LPOP a 0", ""),
        ("LREM a 0 y", ""),
        ("RPOPLPUSH a a", "lpush:a rpop:a"),
        ("LMOVE a b LEFT RIGHT", "new:b rpush:b lpop:a del:a"),
        ("LINSERT b AFTER x y", "linsert:b"),
        ("LREM b 0 y", "lrem:b"),
        ("LTRIM b 1 0", "ltrim:b del:b"),
    ]);
}

#[test]
fn a_blocking_attempt_without_an_element_replies_null_and_changes_nothing() {
    let mut client = TestClient::new();
    for (line, null) in [
        ("BLPOP a b 0", Reply::NullArray),
        ("BLMPOP 0 1 a LEFT", Reply::NullArray),
        ("BLMOVE a b LEFT LEFT 0", Reply::Null),
        ("BRPOPLPUSH a b 0", Reply::Null),
    ] {
        assert_eq!((client.run(line), client.changed_bytes), (null, 0));
    }
}

#[test]
fn lset_refuses_an_index_that_is_in_range_only_if_cut_to_32_bits() {
    let mut client = TestClient::new();
    client.run("RPUSH l a b");
    for index in [i64::MAX, -i64::MAX, 1 << 32] {
        let reply = client.run(&format!("LSET l {index} x"));
        assert_eq!(reply, Reply::error("ERR index out of range"), "{index}");
    }
    assert_eq!(client.strings("LRANGE l 0 -1"), ["a", "b"]);
}

#[test]
fn trimming_to_a_few_elements_writes_little_and_keeps_the_expiry() {
    let mut client = TestClient::new();
    client.fill("RPUSH l", 2000, |n| format!("{n:0100}"));
    client.run("EXPIRE l 100");
    let kept = client.run("LRANGE l 700 702");
    client.run("LTRIM l 700 702");
    assert!(client.changed_bytes < 1500, "{}", client.changed_bytes);
    assert_eq!(client.run("LRANGE l 0 -1"), kept);
    assert_eq!(client.run("TTL l"), Reply::Int(100));
}

#[test]
fn lrem_resumes_its_search_after_each_batch() {
    let element = |n| {
        if n % 7 == 0 {
            format!("{n}")
        } else {
            "x".repeat(20)
        }
    };
    let matches: Vec<usize> = (0..2800).filter(|n| n % 7 != 0).collect();
    for (count, removed) in [(0, 0..2400), (1024, 0..1024), (-2100, 300..2400)] {
        let (mut client, removed) = (TestClient::new(), &matches[removed]);
        client.fill("RPUSH l", 2800, element);
        let reply = client.run(&format!("LREM l {count} {}", element(1)));
        assert_eq!(reply, Reply::Int(removed.len() as i64));
        let kept = (0..2800).filter(|n| removed.binary_search(n).is_err());
        assert_eq!(
            client.strings("LRANGE l 0 -1"),
            Vec::from_iter(kept.map(element))
        );
    }
}

#[test]
fn a_pop_whose_reply_does_not_fit_takes_nothing() {
    let mut client = TestClient::new();
    client.fill("RPUSH l", 100, |n| format!("{n:0100}"));
    client.room = 1000;
    assert_eq!(client.run("LPOP l 10"), too_long());
    assert_eq!(client.run("RPOP l 100"), too_long());
    assert_eq!(client.run("LLEN l"), Reply::Int(100));
}

#[test]
fn pages_that_lrem_rewrites_count_against_the_result_limits() {
    let mut client = TestClient::new();
    client.fill("RPUSH l", 500, |n| format!("x {n:0100}"));
    client.derived_bytes = 512 << 20;
    assert!(client.run("LREM l 0 x").is_error());
    assert_eq!(client.run("LREM l 1 x"), Reply::Int(1));
    client.derived_bytes = 0;
    assert_eq!(client.run("LREM l 0 x"), Reply::Int(499));
}
