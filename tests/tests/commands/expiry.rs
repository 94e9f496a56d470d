//! Keys whose TTL was extended, on a cluster that gets no further writes.

use std::thread;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{assert_equal_replicas, cluster, done, shared, text, until};

/// More rows than one tick moves.
const KEYS: i64 = 4000;

/// A script, so that no first TTL can end before it is extended.
const EXTEND: &str = "
    for n = 1, ARGV[1] do
        redis.call('SET', 'stays:' .. n, n, 'PX', 1000)
        redis.call('EXPIRE', 'stays:' .. n, 3600)
    end
    redis.call('SET', 'goes', 1, 'PX', 1000)
    return redis.call('PEXPIRE', 'goes', 2000)";

#[test]
fn extended_keys_outlive_their_first_ttl_unnoticed_and_the_ticks_end() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &["redb", "memory", "fjall"]);
    let [mut client, mut events, mut tracker] = [0; 3].map(|_| nodes[1].client());
    client.run("CONFIG SET notify-keyspace-events Ex");
    events.run("SUBSCRIBE __keyevent@0__:expired");
    let extended = client.call(&["EVAL", EXTEND, "0", &KEYS.to_string()]);
    assert_eq!(extended, Reply::Int(1));
    client.run("WATCH stays:1");
    for command in ["HELLO 3", "CLIENT TRACKING ON", "GET stays:1"] {
        tracker.run(command);
    }
    nodes[2].kill();
    nodes[2].start();

    let message = ["message", "__keyevent@0__:expired", "goes"].map(Reply::bulk);
    assert_eq!(events.receive().unwrap(), Reply::Array(message.into()));
    for node in &nodes {
        assert_eq!(node.client().run("DBSIZE"), Reply::Int(KEYS));
    }
    // An invalidation would come before the reply.
    assert_eq!(tracker.run("EXISTS stays:2"), Reply::Int(1));
    client.run("MULTI");
    assert_eq!(client.run("EXEC"), Reply::Array(Vec::new()));
    until("the leader stops ticking", || {
        let before = nodes[0].info_number("raft_last_log_index");
        thread::sleep(Duration::from_millis(500));
        nodes[0].info_number("raft_last_log_index") == before
    });

    // Leave early rows for the snapshot.
    client.run("EXPIRE stays:1 7200");
    assert_equal_replicas(&nodes);
    assert_eq!(nodes[0].terminate(), Some(0));
    done(&["data", "verify", text(&nodes[0].dir)]);
}
