//! Redis and Valkey load exported files.

use std::process::Command;

use kvd::resp::Reply;
use kvd_tests::shards::{even, move_slots};
use kvd_tests::{Client, cluster, done, shared, text, until};

use crate::programs::Redis;

/// Each runs 300 times, with `#` as the round.
const REPEATED: &[&str] = &[
    "SET string-# #",
    "RPUSH list element-#",
    "HSET hash field-# -#000",
    "SADD set member-#",
    "ZADD zset #.1 member-#",
    "XADD stream #-1 field #",
    "SETBIT bitmap #000 1",
    "SADD small-# a b",
];

const SINGLE: &[&str] = &[
    r##"FUNCTION LOAD "#!lua name=library\nredis.register_function('f', function() return 7 end)""##,
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group worker COUNT 9 STREAMS stream >",
    "XDEL stream 2-1",
    "PEXPIREAT list 9000000000123",
    "SELECT 15",
    "SET '' '' PXAT 9000000000456",
    "XGROUP CREATE empty group $ MKSTREAM",
];

const READS: &[&str] = &[
    "DEBUG DIGEST",
    "FCALL f 0",
    "XPENDING stream group",
    "XINFO GROUPS stream",
    "PEXPIRETIME list",
];

fn run(addr: &str, commands: &[impl AsRef<str>]) -> Vec<Reply> {
    let mut client = Client::connect(addr).unwrap();
    for command in commands {
        client
            .send_raw(format!("{}\r\n", command.as_ref()).as_bytes())
            .unwrap();
    }
    let replies = commands.iter().map(|_| client.receive().unwrap());
    replies
        .inspect(|reply| assert!(!reply.is_error(), "{reply:?}"))
        .collect()
}

fn fill(addr: &str) {
    for command in REPEATED {
        run(
            addr,
            &Vec::from_iter((1..=300).map(|n| command.replace('#', &n.to_string()))),
        );
    }
    run(addr, SINGLE);
}

/// Starts `server` on the file that `export` writes, and runs `reads` there.
fn loaded(server: &str, reads: &[&str], export: impl FnOnce(&str)) -> Vec<Reply> {
    let temp = tempfile::tempdir().unwrap();
    export(text(&temp.path().join("dump.rdb")));
    run(&Redis::start_program(server, temp.path()).addr, reads)
}

#[test]
fn redis_loads_the_files_of_kvd_export_and_redis_cli() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (nodes, control) = (
        cluster(temp.path(), &["redb", "sled"]),
        Redis::start(temp.path()),
    );
    fill(&nodes[0].addr());
    fill(&control.addr);
    let expected = run(&control.addr, READS);
    let export = |file: &str| drop(done(&["export", file, "--addr", &nodes[0].addr()]));
    assert_eq!(loaded("redis-server", READS, export), expected);

    let redis_cli = |flag: &str, file: &str| {
        let port = nodes[1].port.to_string();
        let output = Command::new("redis-cli")
            .args(["-p", &port, flag, file])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    assert_eq!(
        loaded("redis-server", READS, |file| redis_cli("--rdb", file)),
        expected
    );
    assert_eq!(
        loaded("redis-server", &["DBSIZE", "FCALL f 0"], |file| redis_cli(
            "--functions-rdb",
            file
        )),
        [Reply::Int(0), Reply::Int(7)]
    );
}

#[test]
fn redis_loads_one_file_of_all_shards() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (shards, control) = (even(temp.path(), 3, 1, &[]), Redis::start(temp.path()));
    let (addr, whole) = (shards[1][0].addr(), &cluster(temp.path(), &["redb"])[0]);
    fill(&control.addr);
    fill(&whole.addr());
    let file = temp.path().join("whole.rdb");
    done(&["export", text(&file), "--addr", &whole.addr()]);
    done(&["import", text(&file), "--verify", "--addr", &addr]);
    move_slots(&shards[0][0], 100, 3000, "shard2");
    let export = |file: &str| drop(done(&["export", file, "--addr", &addr]));
    let expected = run(&control.addr, READS);
    assert_eq!(loaded("redis-server", READS, export), expected);
    for server in ["redis-server-8", "valkey-server"] {
        let reads = ["DBSIZE", "FCALL f 0", "SELECT 15", "DBSIZE"];
        assert_eq!(loaded(server, &reads, export), run(&control.addr, &reads));
    }
}

#[test]
fn valkey_loads_field_ttls() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["fjall"]);
    let addr = nodes[0].addr();
    run(
        &addr,
        &["HSET h a 1 b 2", "HPEXPIREAT h 9000000000123 FIELDS 1 b"],
    );
    let reads = ["HMGET h a b", "HPEXPIRETIME h FIELDS 2 a b"];
    let export = |file: &str| drop(done(&["export", file, "--valkey", "--addr", &addr]));
    assert_eq!(loaded("valkey-server", &reads, export), run(&addr, &reads));
}

#[test]
fn streams_at_the_back_length_boundaries_reach_each_server_and_come_back() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let (addr, mut client) = (node.addr(), node.client());
    let mut add = |key, field: &str, value: &str| {
        assert!(!client.call(&["XADD", key, "*", field, value]).is_error());
    };
    for len in [125, 126, 16_377, 16_379, 2_097_145, 2_097_147] {
        add("near", "f", &"x".repeat(len));
    }
    let file = temp.path().join("portable.rdb");
    assert!(!done(&["export", text(&file), "--addr", &addr]).contains("warning"));
    add("value", "f", &"x".repeat(16_378));
    add("value", "f", "next");
    add("field", &"x".repeat(16_378), "v");
    add("large", "f", &"x".repeat(2_097_146));
    let reads = ["near", "value", "field", "large"]
        .map(|key| [format!("XRANGE {key} - +"), format!("XREVRANGE {key} + -")]);
    let reads = reads.as_flattened();
    let expected = run(&addr, reads);

    for (server, flags, remedy) in [
        ("redis-server", &[][..], "with --short-backlen"),
        (
            "redis-server-8",
            &["--short-backlen"],
            "without --short-backlen",
        ),
        (
            "valkey-server",
            &["--short-backlen", "--valkey"],
            "without --short-backlen",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("dump.rdb");
        let said = done(&[&["export", text(&file), "--addr", &addr], flags].concat());
        for part in ["warning", "streams with one: 3", remedy] {
            assert!(said.contains(part), "{said}");
        }
        let redis = Redis::start_program(server, dir.path());
        assert!(run(&redis.addr, reads) == expected, "{server}");
        run(&redis.addr, &["SAVE"]);
        done(&["import", text(&file), "--replace", "--addr", &addr]);
        assert!(run(&addr, reads) == expected, "from {server}");
    }
    until("the node logs the warning", || {
        node.log().contains("--short-backlen")
    });
}
