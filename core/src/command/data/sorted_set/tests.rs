use std::collections::BTreeSet;

use crate::command::test_client::{TestClient, assert_uniform};
use crate::command::too_long;
use crate::resp::Reply;

/// The key `z` holds `m0000` with the score 0, and so on.
fn numbered(len: usize) -> TestClient {
    let mut client = TestClient::new();
    client.fill("ZADD z", len, |n| format!("{n} m{n:04}"));
    client
}

#[test]
fn events_come_in_the_order_of_redis() {
    TestClient::new().assert_events(&[
        ("ZADD z XX 1 a", ""),
        ("ZADD z 1 a 2 b 3 c 4 d 5 e 6 f", "new:z zadd:z"),
        ("ZADD z INCR -1 a", "zincr:z"),
        ("ZINCRBY z 1 a", "zincr:z"),
        ("ZRANGESTORE d z 0 1", "new:d zrangestore:d"),
        ("ZINTERSTORE d 2 d z", "zinterstore:d"),
        ("ZDIFFSTORE d 2 z d", "zdiffstore:d"),
        ("ZUNIONSTORE d 1 z", "zunionstore:d"),
        ("ZUNIONSTORE d 1 absent", "del:d"),
        ("ZUNIONSTORE d 1 absent", ""),
        ("ZREM z a", "zrem:z"),
        ("ZREMRANGEBYRANK z 0 0", "zremrangebyrank:z"),
        ("ZREMRANGEBYSCORE z 3 3", "zremrangebyscore:z"),
        ("ZREMRANGEBYLEX z - [d", "zremrangebylex:z"),
        ("BZPOPMIN z 0", "zpopmin:z"),
        ("ZMPOP 1 z MAX", "zpopmax:z del:z"),
    ]);
}

#[test]
fn writes_without_effect_store_nothing() {
    for mut client in [numbered(3), numbered(300)] {
        for line in [
            "ZADD z -0 m0000",
            "ZINCRBY z 0 m0001",
            "ZREM z x",
            "ZPOPMIN z 0",
            "ZREMRANGEBYSCORE z (1 (2",
        ] {
            client.assert_events(&[(line, "")]);
            assert_eq!(client.changed_bytes, 0, "{line}");
        }
    }
}

#[test]
fn removing_most_members_writes_only_the_survivors() {
    let mut client = numbered(3000);
    client.run("EXPIRE z 100");
    client.assert_events(&[("ZREMRANGEBYRANK z 1 -2", "zremrangebyrank:z")]);
    assert!(client.changed_bytes < 500, "{}", client.changed_bytes);
    assert_eq!(client.strings("ZRANGE z 0 -1"), ["m0000", "m2999"]);
    assert_eq!(client.run("ZSCORE z m0001"), Reply::Null);
    assert_eq!(client.run("TTL z"), Reply::Int(100));

    numbered(1100).assert_events(&[("ZPOPMIN z 1100", "zpopmin:z del:z")]);
}

#[test]
fn long_members_are_removed_in_several_batches() {
    let mut client = TestClient::new();
    client.fill("ZADD z", 50, |n| format!("{n} {n:05000}"));
    assert_eq!(client.run("ZREMRANGEBYRANK z 5 44"), Reply::Int(40));
    assert_eq!(client.strings("ZUNION 1 z").len(), 10);
    assert_eq!(client.run("ZUNION 1 z"), client.run("ZRANGE z 0 -1"));
}

#[test]
fn lex_ranges_work_when_scores_follow_member_order() {
    let mut client = TestClient::new();
    client.fill("ZADD z", 200, |n| format!("{} m{n:04}", n / 7));
    for n in 0..200 {
        assert_eq!(
            client.run(&format!("ZLEXCOUNT z - (m{n:04}")),
            Reply::Int(n)
        );
    }
}

#[test]
fn a_scan_finds_every_member_while_scores_change() {
    let mut client = numbered(300);
    let (mut cursor, mut seen) = ("0".to_owned(), BTreeSet::new());
    for step in 0.. {
        let mut found = client.strings(&format!("ZSCAN z {cursor} NOSCORES"));
        cursor = found.remove(0);
        assert!(found.len() <= 10 && found.into_iter().all(|member| seen.insert(member)));
        if cursor == "0" {
            break;
        }
        client.run(&format!("ZINCRBY z -1000 m{:04}", 299 - step));
    }
    assert_eq!(seen.len(), 300);
}

#[test]
fn random_members_are_uniform() {
    let mut client = numbered(150);
    assert_uniform(client.strings("ZRANDMEMBER z -9000"), 150);
    assert_uniform(
        (0..300).flat_map(|_| client.strings("ZRANDMEMBER z 30")),
        150,
    );
}

#[test]
fn oversized_requests_change_nothing() {
    let mut client = numbered(1500);
    client.assert_too_large("ZRANDMEMBER z -9999999999");
    for command in ["ZUNIONSTORE", "ZINTERSTORE"] {
        client.assert_too_large(&format!("{command} z 1500 {}", "z ".repeat(1500)));
    }
    client.room = 1000;
    assert_eq!(client.run("ZPOPMIN z 100"), too_long());
    assert_eq!(client.run("ZCARD z"), Reply::Int(1500));
}

#[test]
fn repetitions_of_long_members_count_against_the_limit() {
    let mut client = TestClient::new();
    client.run(&format!("ZADD z 1 {}", "m".repeat(1 << 20)));
    for command in ["ZUNIONSTORE", "ZINTERSTORE"] {
        assert_eq!(client.run(&format!("{command} d 2 z z")), Reply::Int(1));
        client.assert_too_large(&format!("{command} d 300 {}", "z ".repeat(300)));
    }
}
