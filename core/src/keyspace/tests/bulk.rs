//! Commands that visit each leaf once, beside their versions of level 11.

use crate::command::data::random::Random;
use crate::command::test_client::TestClient;
use crate::level::{BIT_COUNT_LEVEL, BULK_LEVEL, WORK_LEVEL};
use crate::resp::Reply;

/// Both levels, with collections of about `count` members. Some members need overflow pages.
fn clients(count: usize) -> [TestClient; 2] {
    let member = |n: usize| format!("m{n}{}", "x".repeat(if n % 97 == 5 { 1500 } else { n % 9 }));
    [WORK_LEVEL, BULK_LEVEL].map(|level| {
        let mut client = TestClient::at_level(level);
        client.fill("SADD a", count, member);
        client.fill("SADD b", count, |n| member(2 * n));
        client.fill("SADD few", 4, |n| member(3 * n));
        client.fill("ZADD z", 2 * count, |n| format!("{} {}", n % 50, member(n)));
        client.fill("RPUSH l", count, member);
        client
    })
}

#[test]
fn results_equal_those_of_level_11() {
    for count in [3, 128, 129, 1500] {
        let mut clients = clients(count);
        for line in [
            "SINTER a b",
            "SINTER a b few",
            "SDIFF a b few",
            "SINTERCARD 2 a b LIMIT 7",
            "ZINTERCARD 2 b z",
            "ZDIFF 2 z b WITHSCORES",
            "SUNIONSTORE s a b",
            "SREM s m0 m9 m18",
            "SADD s new m27",
            "SMEMBERS s",
            "OBJECT ENCODING s",
            "ZINTERSTORE y 2 z b WEIGHTS 2 3",
            "ZINCRBY y 4 m18",
            "ZRANK y m36",
            "ZRANGESTORE x z 1 -2",
            "ZREMRANGEBYSCORE x 10 30",
            "ZPOPMIN x 40",
            "ZSCAN x 0 COUNT 50",
            "ZREMRANGEBYSCORE z 5 45",
            "ZREMRANGEBYRANK y 0 -2",
        ] {
            let [old, new] = clients.each_mut().map(|client| client.run(line));
            assert!(old == new && !new.is_error(), "{count}: {line}");
        }
        let [old, new] = clients.each_mut().map(|client| {
            for key in ["a", "l", "z"] {
                let Reply::Bulk(dump) = client.run(&format!("DUMP {key}")) else {
                    panic!("{key} exists")
                };
                assert_eq!(
                    client.run_args(&[b"RESTORE", key.repeat(2).as_bytes(), b"0", &dump]),
                    Reply::Ok
                );
            }
            client.reload_from_snapshot();
            client.transact(|txn| txn.view().digest().unwrap())
        });
        assert_eq!(old, new, "{count}");
    }
}

#[test]
fn they_count_a_fraction_of_the_work() {
    let mut clients = clients(2000);
    for line in [
        "SINTERCARD 2 a b",
        "SINTERCARD 2 a b LIMIT 3",
        "ZINTERSTORE y 2 z b",
        "ZREMRANGEBYSCORE z 0 20",
    ] {
        let [old, new] = clients.each_mut().map(|client| client.work_of(line));
        assert!(2 * new < old, "{line}: {new} against {old}");
    }
}

#[test]
fn a_bitmap_keeps_its_count_through_every_partial_write() {
    let mut clients = [WORK_LEVEL, BIT_COUNT_LEVEL].map(TestClient::at_level);
    let mut random = Random::new(1);
    for step in 0..400 {
        if step == 100 {
            // This bitmap has chunks by now, and stays without a count.
            clients[0].level = BIT_COUNT_LEVEL;
        }
        let at = random.below(20_000);
        let text = at.to_string().repeat(1 + random.below(600) as usize);
        let line = match random.below(4) {
            0 => format!("SETBIT k {} {}", at * 7, at % 2),
            1 => format!("SETRANGE k {at} {text}"),
            2 => format!("APPEND k {text}"),
            _ => format!("BITFIELD k SET i33 {at} -7 INCRBY u9 {} 300", at + 5),
        };
        let [old, new] = clients
            .each_mut()
            .map(|client| [client.run(&line), client.run("BITCOUNT k")]);
        assert_eq!(old, new, "step {step}");
    }
    let [old, new] = clients
        .each_mut()
        .map(|client| client.work_of("BITCOUNT k 0 -1"));
    assert!(20 * new < old, "{new} against {old}");
    let [old, new] = clients.each_mut().map(|client| {
        client.run("COPY k copy");
        client.reload_from_snapshot();
        (
            client.run("BITCOUNT copy"),
            client.transact(|txn| txn.view().digest().unwrap()),
        )
    });
    assert_eq!(old, new);
}
