//! Checks that the replies in the command scripts are those of redis-server.

use kvd_tests::alone;
use kvd_tests::scripts::replay;

use crate::programs::Redis;

#[test]
fn redis_replies_match_the_scripts() {
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let redis = Redis::start(temp.path());
    let (count, differences) = replay(&redis.addr, |script| script.offline || script.kvd_only);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(count > 40, "{count} scripts were found");
}
