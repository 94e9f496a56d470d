//! Long-running scripts: which commands wait, which get BUSY, and how the scripts end.

use kvd::resp::Reply;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, assert_equal_replicas, assert_error, follower, leader, shared,
    until,
};

use crate::commands::scripting::start;
use crate::dialogue::{Dialogue as _, shown};

const ENDLESS: &str = r#"EVAL "redis.call('set', 'lost', 1) while true do end" 0"#;

/// Runs for `ARGV[1]` milliseconds. Without the inner loop, TIME could run ahead of the clock.
const SLOW: &str =
    "local function now() local t = redis.call('time') return t[1] * 1e3 + t[2] / 1e3 end
    local over = now() + ARGV[1] while now() < over do for _ = 1, 1000 do end end
    return redis.call('incr', 'runs')";

fn until_busy(client: &mut Client) {
    until("writes get BUSY", || {
        shown(&client.call(&["SET", "probe", "1"])) == "-BUSY"
    });
}

/// The script outlasts the hold and the write timeout together.
#[test]
fn the_caller_waits_through_a_follower_while_writes_get_busy_and_reads_go_on() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let flags = [
        "--hold",
        "2s",
        "--busy-reply-threshold",
        "2s",
        QUICK_TIMEOUTS,
    ];
    let nodes = start(temp.path(), 3, &flags);
    let mut extra = Node::new(temp.path(), "extra", "redb").with(&[QUICK_TIMEOUTS]);
    extra.start();
    let [mut caller, mut operator] = [(); 2].map(|()| follower(&nodes).client());
    caller.asks("SET kept 1; SET brief 1 PX 2000", "OK; OK");
    let term = nodes[0].info_number("raft_term");
    caller.send(&["EVAL", SLOW, "0", "13000"]).unwrap();
    caller.say(r#"EVAL "return redis.call('incr', 'runs')" 0"#);
    for node in &nodes {
        let mut client = node.client();
        until_busy(&mut client);
        client.asks("INCR refused", "-BUSY");
        client.asks("GET kept; PING", "1; PONG");
        // This read needs a tick.
        client.asks("GET brief", "-BUSY");
    }
    operator.asks(&format!("JOIN extra {}", extra.raft_addr()), "OK");
    caller.hears("1; 2");
    caller.asks("GET refused; GET brief", "nil; nil");
    assert_eq!(nodes[0].info_number("raft_term"), term);
    assert_equal_replicas(&nodes);
}

#[test]
fn a_slow_script_delays_no_write_that_shares_its_entry_or_request() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = start(temp.path(), 2, &["--busy-reply-threshold", "2s"]);
    for node in [&nodes[leader(&nodes)], follower(&nodes)] {
        let [mut first, mut caller] = [(); 2].map(|()| node.client());
        let mut writers: Vec<Client> = (0..40).map(|_| node.client()).collect();
        // The others queue behind this one, and are then taken together.
        first.send(&["EVAL", SLOW, "0", "200"]).unwrap();
        for (n, writer) in writers.iter_mut().enumerate() {
            if n == 20 {
                caller.say(ENDLESS);
            }
            writer.say("INCR n");
        }
        let replies = writers.iter_mut().map(|writer| writer.receive().unwrap());
        let (busy, done): (Vec<_>, Vec<_>) = replies.partition(Reply::is_error);
        assert!(busy.iter().all(|reply| shown(reply) == "-BUSY"), "{busy:?}");
        // Connections have no order, so the endless script may also have come before this one.
        let reply = first.receive().unwrap();
        let ran = matches!(reply, Reply::Int(_));
        assert!(ran || shown(&reply) == "-BUSY", "{reply:?}");
        until_busy(&mut first);
        first.asks("SCRIPT KILL", "OK");
        assert_error(caller.receive().unwrap(), "killed by user");
        first.asks(
            "INCRBY n 0; DEL n; GET lost",
            &format!("{}; 1; nil", done.len()),
        );
    }
}

/// As BullMQ does when it first trims its finished jobs.
#[test]
fn a_script_removes_a_backlog_whose_writes_exceed_the_size_of_a_request() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = start(temp.path(), 2, &["--max-entry-bytes", "1048576"]);
    let mut client = follower(&nodes).client();
    let prefix = "q".repeat(100);
    let fill = "for id = ARGV[2], ARGV[2] + 999 do
        redis.call('hset', ARGV[1] .. id, 'data', id) redis.call('zadd', 'done', id, id) end";
    for first in (0..5000).step_by(1000) {
        let reply = client.call(&["EVAL", fill, "0", &prefix, &first.to_string()]);
        assert_eq!(reply, Reply::Null);
    }
    let trim = "for _, id in ipairs(redis.call('zrevrange', 'done', 100, -1)) do
        local job = ARGV[1] .. id
        redis.call('del', job, job .. ':a', job .. ':b', job .. ':c', job .. ':d', job .. ':e') end
        return redis.call('zremrangebyrank', 'done', 0, -101)";
    assert_eq!(client.call(&["EVAL", trim, "0", &prefix]), Reply::Int(4900));
    client.asks("DBSIZE", "101");
    assert_equal_replicas(&nodes);
}

#[test]
fn a_blocked_client_keeps_waiting_through_a_slow_script() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = start(temp.path(), 2, &["--busy-reply-threshold", "100"]);
    let (head, node) = (&nodes[leader(&nodes)], follower(&nodes));
    let [mut worker, mut operator] = [(); 2].map(|()| node.client());
    worker.say("BRPOP jobs 0");
    until("the worker waits", || {
        node.info_number("blocked_clients") == 1
    });
    // The pause keeps the worker's attempt back until the script runs.
    operator.asks("CLIENT PAUSE 60000 WRITE", "OK");
    let mut caller = head.client();
    caller.asks("LPUSH jobs a", "1");
    caller.send(&["EVAL", SLOW, "0", "3000"]).unwrap();
    until_busy(&mut head.client());
    operator.asks("CLIENT UNPAUSE", "OK");
    worker.hears("[jobs a]");
    caller.hears("1");
}

#[test]
fn any_node_kills_a_read_only_script_which_blocks_no_write() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = start(temp.path(), 3, &["--busy-reply-threshold", "1"]);
    let [mut caller, mut writer] = [(); 2].map(|()| nodes[1].client());
    caller.asks("READONLY", "OK");
    caller.say(r#"EVAL_RO "while true do end" 0"#);
    until("the script runs", || {
        shown(&writer.call(&["PING"])) == "-BUSY"
    });
    writer.asks("SET a 1", "OK");
    nodes[2].client().asks("SCRIPT KILL", "OK");
    assert_error(caller.receive().unwrap(), "killed by user");
}

#[test]
fn an_uncached_read_only_script_is_cached_and_blocks_no_write() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = start(temp.path(), 3, &["--busy-reply-threshold", "500"]);
    let [mut caller, mut writer] = [(); 2].map(|()| follower(&nodes).client());
    let body = "while true do end";
    let sha = shown(&writer.call(&["EVAL_RO", "return redis.sha1hex(ARGV[1])", "0", body]));
    assert_error(
        writer.call(&["SCRIPT", "LOAD", body, "UNPINNED"]),
        "wrong number",
    );
    caller.say(&format!(r#"EVAL_RO "{body}" 0"#));
    until("the script runs on the follower", || {
        shown(&writer.call(&["PING"])) == "-BUSY"
    });
    writer.asks("SET a 1", "OK");
    let mut operator = nodes[leader(&nodes)].client();
    operator.asks(&format!("SCRIPT EXISTS {sha}"), "[1]");
    operator.asks("SCRIPT KILL", "OK");
    assert_error(caller.receive().unwrap(), "killed by user");
}

#[test]
fn a_running_script_moves_to_the_next_leader_and_does_not_delay_a_stop() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = start(
        temp.path(),
        3,
        &["--busy-reply-threshold", "500", QUICK_TIMEOUTS],
    );
    let first = leader(&nodes);
    let [mut caller, mut operator] = [(); 2].map(|()| follower(&nodes).client());
    caller.say(ENDLESS);
    until_busy(&mut operator);
    assert_eq!(nodes[first].terminate(), Some(0));
    until_busy(&mut operator);
    operator.asks("SCRIPT KILL", "OK");
    assert_error(caller.receive().unwrap(), "killed by user");
    operator.asks("GET lost", "nil");
}
