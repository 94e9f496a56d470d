//! Checks that the replies in the command scripts are those of redis-server.

use kvd::command::script::Script;
use kvd_tests::scripts::replay;
use kvd_tests::{alone, shared};

use crate::programs::Redis;

#[test]
fn redis_replies_match_the_scripts() {
    // The scripts check TTLs, and Redis has no clock that a test can set.
    let _alone = alone();
    assert!(replay_on("redis-server-7") > 40);
    assert!(replay_on("redis-server") > 0);
}

#[test]
fn redis_8_replies_match_the_scripts_of_its_commands() {
    let _shared = shared();
    assert!(replay_on("redis-server-8") > 10);
}

/// The server that checks a script: Redis 7.4, unless there is a reason for another.
fn control(script: &Script) -> &'static str {
    match &*script.name {
        _ if script.redis_8 => "redis-server-8",
        // kvd keeps 7.0's RDB version, cursor syntax, form of ACL LIST and an error text.
        "generic/dump" | "generic/scan" | "server/acl" | "stream/xread" => "redis-server",
        // Redis 7.4.7 crashes at a FUNCTION FLUSH after a function has run a command.
        name if name.starts_with("scripting/f") => "redis-server",
        _ => "redis-server-7",
    }
}

/// Returns the number of scripts.
fn replay_on(program: &str) -> usize {
    let temp = tempfile::tempdir().unwrap();
    let redis = Redis::start_program(program, temp.path());
    let (count, differences) = replay(&redis.addr, |script| {
        script.offline || script.kvd_only || control(script) != program
    });
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    count
}
