use crate::command::test_client::{TestClient, assert_uniform};
use crate::resp::Reply;

#[test]
fn events_come_in_the_order_of_redis() {
    TestClient::new().assert_events(&[
        ("SADD a x y", "new:a sadd:a"),
        ("SADD a x", ""),
        ("SREM a z", ""),
        ("SPOP a 0", ""),
        ("SMOVE a a x", ""),
        ("SUNIONSTORE b a", "new:b sunionstore:b"),
        ("SMOVE a b x", "srem:a"),
        ("SMOVE a c y", "srem:a del:a new:c sadd:c"),
        ("SINTERSTORE b b c", "sinterstore:b"),
        ("SDIFFSTORE b b c", "del:b"),
        ("SDIFFSTORE b b c", ""),
        ("SPOP c 5", "spop:c del:c"),
    ]);
}

#[test]
fn random_members_are_uniform() {
    let mut client = TestClient::new();
    client.fill("SADD s", 200, |n| format!("member-{n}"));
    assert_uniform(client.strings("SRANDMEMBER s -10000"), 200);
    assert_uniform(
        (0..400).flat_map(|_| client.strings("SRANDMEMBER s 20")),
        200,
    );
}

#[test]
fn pops_and_their_survivors_are_uniform() {
    let mut client = TestClient::new();
    for (pop, observed) in [
        ("SPOP s 0", "SPOP s"),
        ("SPOP s 6", "SMEMBERS s"),
        ("SPOP s 7", "SMEMBERS s"),
    ] {
        let trial = |_| {
            client.run("DEL s");
            client.run("SADD s a b c d e f g h");
            client.run(pop);
            client.strings(observed)
        };
        assert_uniform((0..500).flat_map(trial), 8);
    }
}

#[test]
fn popping_nearly_all_writes_little_and_loses_nothing() {
    let mut client = TestClient::new();
    let member = |n| format!("{n:0100}");
    client.fill("SADD s", 2000, member);
    client.run("EXPIRE s 100");
    let mut seen = client.strings("SPOP s 500");
    seen.extend(client.strings("SPOP s 1497"));
    assert!(client.changed_bytes < 1500, "{}", client.changed_bytes);
    assert_eq!(seen.len(), 1997);
    seen.extend(client.strings("SMEMBERS s"));
    seen.sort();
    assert_eq!(seen, Vec::from_iter((0..2000).map(member)));
    assert_eq!(client.run("TTL s"), Reply::Int(100));
}

#[test]
fn a_huge_sample_is_refused() {
    let mut client = TestClient::new();
    client.run("SADD s a");
    client.assert_too_large("SRANDMEMBER s -2097153");
    client.assert_too_large("SRANDMEMBER s -9223372036854775807");
}

#[test]
fn up_to_512_integers_are_listed_in_order_and_scanned_whole() {
    let mut client = TestClient::new();
    client.fill("SADD s", 512, |n| (511 - n).to_string());
    let ascending: Vec<String> = (0..512).map(|n| n.to_string()).collect();
    assert_eq!(client.strings("SMEMBERS s"), ascending);
    assert_eq!(client.strings("SSCAN s 0")[1..], ascending);
    client.run("SADD s 512");
    assert_eq!(client.strings("SSCAN s 0").len(), 11);
}

#[test]
fn operations_span_many_batches_of_members() {
    let mut client = TestClient::new();
    client.fill("SADD twos", 600, |n| format!("{:050}", n * 2));
    client.fill("SADD threes", 400, |n| format!("{:050}", n * 3));
    for (line, count) in [
        ("SINTERSTORE out twos threes", 200),
        ("SINTERCARD 2 twos threes LIMIT 150", 150),
        ("SUNIONSTORE out twos threes", 800),
        ("SDIFFSTORE out twos threes", 400),
        ("SDIFFSTORE out threes twos", 200),
    ] {
        assert_eq!(client.run(line), Reply::Int(count), "{line}");
    }
}
