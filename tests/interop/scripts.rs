//! Checks that the replies in the command scripts are those of redis-server.

use kvd_tests::scripts::replay;
use kvd_tests::{alone, shared};

use crate::programs::Redis;

#[test]
fn redis_replies_match_the_scripts() {
    let _alone = alone();
    assert!(replay_on("redis-server", false) > 40);
}

#[test]
fn redis_8_replies_match_the_scripts_of_its_commands() {
    let _shared = shared();
    assert!(replay_on("redis-server-8", true) > 10);
}

/// Returns the number of scripts.
fn replay_on(program: &str, redis_8: bool) -> usize {
    let temp = tempfile::tempdir().unwrap();
    let redis = Redis::start_program(program, temp.path());
    let (count, differences) = replay(&redis.addr, |script| {
        script.offline || script.kvd_only || script.redis_8 != redis_8
    });
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    count
}
