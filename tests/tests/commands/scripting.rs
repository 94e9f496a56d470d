//! Scripts and functions on real nodes: replication, transactions, limits and leader changes.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use kvd::outcome::{Fate, fate};
use kvd::resp::Reply;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, assert_equal_replicas, assert_error, cluster_with, done,
    follower, leader, shared, text, until,
};

use crate::dialogue::{Dialogue as _, shown};

const INCR: &str = "return redis.call('incr', KEYS[1])";
const LIBRARY: &str = "#!lua name=lib
redis.register_function('add', function(keys) return redis.call('incr', keys[1]) end)";

pub(crate) fn start(root: &Path, count: usize, flags: &[&str]) -> Vec<Node> {
    cluster_with(root, &vec!["redb"; count], flags)
}

fn load(client: &mut Client, body: &str) -> String {
    shown(&client.call(&["SCRIPT", "LOAD", body]))
}

#[test]
fn a_script_sent_to_a_follower_has_the_same_effects_everywhere() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = start(temp.path(), 3, &[]);
    let (mut client, mut subscriber) = (follower(&nodes).client(), follower(&nodes).client());
    subscriber.asks("SUBSCRIBE news", "[subscribe news 1]");
    let body = "redis.call('select', 3)
        for i = 1, 300 do redis.call('sadd', 'set', i) end
        local time = table.concat(redis.call('time'))
        assert(time ~= table.concat(redis.call('time')))
        redis.call('set', 'local', time .. math.random() .. tostring({}))
        redis.call('publish', 'news', 'done')
        return table.concat(redis.call('spop', 'set', 3), ' ')";
    let popped = shown(&client.call(&["EVAL", body, "0"]));
    subscriber.hears("[message news done]");
    client.asks(
        &format!("DBSIZE; SELECT 3; SMISMEMBER set {popped}; SELECT 0"),
        "0; OK; [0 0 0]; OK",
    );

    // Only the first call of a read-only script is logged, to cache it.
    let read = r#"EVAL_RO "redis.call('select', 3) return redis.call('scard', 'set')" 0"#;
    client.asks(&format!("DBSIZE; {read}; DBSIZE"), "0; 297; 0");
    let last_index = || nodes[leader(&nodes)].info_number("raft_last_log_index");
    let before = last_index();
    client.asks(read, "297");
    assert_eq!(last_index(), before);

    let mut worker = follower(&nodes).client();
    worker.say("BLPOP jobs 0");
    until("the worker waits", || {
        follower(&nodes).info_number("blocked_clients") == 1
    });
    client.asks(r#"EVAL "return redis.call('rpush', 'jobs', 'one')" 0"#, "1");
    worker.hears("[jobs one]");

    let cyclic = client.call(&["EVAL", "local t = {} t[1] = t return t", "0"]);
    assert!(shown(&cyclic).contains("[[[-ERR]]]"));
    assert_equal_replicas(&nodes);
}

#[test]
fn scripts_run_inside_pipelines_transactions_and_once() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = start(temp.path(), 1, &[]);
    let mut client = nodes[0].client();
    let incr = format!("EVALSHA {} 1 n", load(&mut client, INCR));
    client.asks(&format!("SET n 5; {incr}; GET n; {incr}"), "OK; 6; 6; 7");
    let get = r#"EVAL_RO "return redis.call('get', 'n')" 0"#;
    client.asks(
        &format!("WATCH n; MULTI; {incr}; {get}; EXEC"),
        "OK; OK; QUEUED; QUEUED; [8 8]",
    );
    client.asks(
        &format!("WATCH n; {incr}; MULTI; {incr}; EXEC; GET n"),
        "OK; 9; OK; QUEUED; *nil; 9",
    );

    let once = format!("ONCE {}", shown(&client.call(&["ONCE.TOKEN"])));
    client.asks(&format!("{once} 1 {incr}; {once} 1 {incr}"), "10; 10");
    client.asks(
        &format!("{once} 1 {incr}; ONCE {:032} 1 {incr}; GET n", 0),
        "10; -UNKNOWN; 10",
    );
    let failing = format!(r#"{once} 2 EVAL "redis.call('incr', 'n') error('late')" 0"#);
    client.asks(&format!("{failing}; {failing}; GET n"), "-ERR; -ERR; 11");
    let wordy = r#"EVAL "redis.call('incr', 'n') return ('x'):rep(2^21)" 0"#;
    client.asks(&format!("{once} 3 {wordy}; GET n"), "-ERR; 11");

    // The logged form of a script is not a client's command.
    client.asks(
        &format!("SCRIPT.EFFECTS a b; MULTI; {once} 4 SCRIPT.EFFECTS a b; EXEC"),
        "-ERR; OK; QUEUED; [-ERR]",
    );
}

#[test]
fn a_library_written_for_valkey_loads_and_runs() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = start(temp.path(), 1, &[]);
    let mut client = nodes[0].client();
    let library = LIBRARY.replace("redis.", "server.");
    assert_eq!(
        client.call(&["FUNCTION", "LOAD", &library]),
        Reply::bulk("lib")
    );
    client.asks("FCALL add 1 n; FCALL add 1 n", "1; 2");
}

#[test]
fn scripts_and_libraries_survive_failover_restart_snapshot_and_backup() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = start(
        temp.path(),
        3,
        &["--max-log-bytes", "65536", QUICK_TIMEOUTS],
    );
    let mut client = follower(&nodes).client();
    let calls = format!(
        "FLUSHALL; EVALSHA {} 1 n; FCALL add 1 n",
        load(&mut client, INCR)
    );
    assert_eq!(
        client.call(&["FUNCTION", "LOAD", LIBRARY]),
        Reply::bulk("lib")
    );
    let check = |client: &mut Client| client.asks(&calls, "OK; 1; 2");
    let first = leader(&nodes);
    nodes[first].kill();
    check(&mut client);
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().for_each(Node::start);
    let head = &nodes[leader(&nodes)];
    let mut client = head.client();
    client.asks("GET n", "2");
    check(&mut client);

    let loaded_at = head.info_number("raft_last_log_index");
    until("the log is purged", || {
        client.call(&["SET", "filler", &"x".repeat(30_000)]);
        head.info_number("raft_purged_index") > loaded_at
    });
    let mut late = Node::new(temp.path(), "late", "redb").with(&[QUICK_TIMEOUTS]);
    late.start();
    client.asks(
        &format!("JOIN late {}; RAFT.TRANSFER_LEADER late", late.raft_addr()),
        "OK; OK",
    );
    check(&mut late.client());

    let (backup, mut restored) = (
        temp.path().join("backup"),
        Node::new(temp.path(), "restored", "redb").with(&[QUICK_TIMEOUTS]),
    );
    done(&["snapshot", "save", text(&backup), "--addr", &late.addr()]);
    done(&["snapshot", "restore", text(&backup), text(&restored.dir)]);
    restored.start();
    check(&mut restored.client());
}

#[test]
fn an_aborted_script_leaves_nothing_and_spares_its_neighbours() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let limits = ["--max-entry-bytes", "1048576", "--script-time-limit", "2s"];
    let nodes = start(temp.path(), 3, &limits);
    let (mut client, mut subscriber) = (follower(&nodes).client(), follower(&nodes).client());
    subscriber.asks("SUBSCRIBE news", "[subscribe news 1]");
    for (runaway, reason) in [
        ("while true do end", "time limit"),
        ("pcall(string.rep, 'x', 2^40)", "memory limit"),
        ("local function f() f() end f()", "stack overflow"),
        ("cjson.decode(('['):rep(5000))", "nested"),
        (
            "while true do redis.pcall('set', 'big', ('x'):rep(1e6)) end",
            "size limit",
        ),
    ] {
        let writes = "redis.call('incr', 'n') redis.call('incr', 'n') redis.call('flushall') redis.call('publish', 'news', 'lost')";
        client.asks(
            &format!(r#"SET n 1; EVAL "{writes} {runaway}" 0; EVAL "{INCR}" 1 n; KEYS *"#),
            "OK",
        );
        assert_error(client.receive().unwrap(), reason);
        client.hears("2; [n]");
    }
    client.asks(
        r#"EVAL "redis.call('publish', 'news', 'kept') error()" 0"#,
        "-ERR",
    );
    subscriber.hears("[message news kept]");
    assert_equal_replicas(&nodes);
}

#[test]
fn a_follower_kills_a_script_on_the_leader() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = start(temp.path(), 2, &[]);
    let (mut client, mut operator) = (follower(&nodes).client(), follower(&nodes).client());
    let mut bystander = nodes[leader(&nodes)].client();
    bystander.asks("CONFIG SET lua-time-limit 1", "OK");
    operator.asks("SCRIPT KILL", "-NOTBUSY");
    client.say(r#"EVAL "redis.call('set', 'k', 1) while true do end" 0"#);
    until("the script runs", || {
        shown(&bystander.call(&["PING"])) == "-BUSY"
    });
    operator.asks("FUNCTION KILL; SCRIPT KILL", "-BUSY; OK");
    assert_error(client.receive().unwrap(), "killed by user");
    bystander.asks("GET k", "nil");
}

#[test]
fn a_sole_member_kills_an_endless_script_that_follows_short_ones() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = start(temp.path(), 1, &[]).remove(0);
    let (mut client, mut operator) = (node.client(), node.client());
    operator.asks("CONFIG SET lua-time-limit 50", "OK");
    let body = "local n = redis.call('incr', 'n') while n > 50 do end return n";
    let sha = load(&mut client, body);
    for n in 1..=50 {
        assert_eq!(client.call(&["EVALSHA", &sha, "0"]), Reply::Int(n));
    }
    client.say(&format!("EVALSHA {sha} 0"));
    until("the write is refused", || {
        shown(&operator.call(&["SET", "k", "1"])) == "-BUSY"
    });
    operator.asks("SCRIPT KILL", "OK");
    assert_error(client.receive().unwrap(), "killed by user");
    assert_eq!(operator.call(&["GET", "n"]), Reply::bulk("50"));
}

#[test]
fn a_full_disk_refuses_only_scripts_that_grow_the_data() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut node = start(temp.path(), 1, &[]).remove(0);
    node.client().asks("SET a 1", "OK");
    node.kill();
    let mut node = node.with(&["--min-free-bytes", &(1_u64 << 60).to_string()]);
    node.start();
    let mut client = node.client();
    until("growth is refused", || {
        shown(&client.call(&["SET", "a", "1"])) == "-MISCONF"
    });
    client.asks(
        r#"EVAL "redis.call('del', 'a') redis.pcall('set', 'b', 1)" 0; SCRIPT LOAD return"#,
        "-MISCONF; -MISCONF",
    );
    client.asks(
        r#"EVAL "return redis.call('del', 'a', 'b')" 0; DBSIZE"#,
        "1; 0",
    );
}

/// Each script appends the list's length with its own id, so effects that are stale, repeated or
/// wrongly reported show in the list.
#[test]
fn effects_apply_once_and_in_place_through_leader_and_membership_changes() {
    const APPEND: &str = "local n = redis.call('llen', 'list') for _ = 1, 2e4 do end
        redis.call('rpush', 'list', n .. ' ' .. ARGV[1]) return n";
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = start(temp.path(), 3, &[QUICK_TIMEOUTS]);
    let (addrs, next_id) = (
        nodes.iter().map(Node::addr).collect::<Vec<_>>(),
        AtomicU64::new(0),
    );
    let progress = || {
        let goal = next_id.load(Relaxed) + 50;
        until("scripts run", || next_id.load(Relaxed) > goal);
    };
    let faults = || {
        let mut extra = Node::new(temp.path(), "extra", "redb").with(&[QUICK_TIMEOUTS]);
        extra.start();
        nodes[0].client().asks(
            &format!("JOIN extra {}; LEAVE extra", extra.raft_addr()),
            "OK; OK",
        );
        for round in 0..kvd_tests::rounds(1, 20) {
            progress();
            nodes[0]
                .client()
                .call(&["RAFT.TRANSFER_LEADER", &format!("node{}", (round + 1) % 3)]);
            progress();
            let victim = leader(&nodes);
            nodes[victim].kill();
            progress();
            nodes[victim].start();
        }
    };
    let outcomes = std::sync::Mutex::new(Vec::new());
    std::thread::scope(|outer| {
        let faults = outer.spawn(faults);
        let work = |addr: &str| {
            let mut client = Client::connect(addr).ok()?;
            while !faults.is_finished() {
                let id = next_id.fetch_add(1, Relaxed).to_string();
                let reply = client.try_call(&["EVAL", APPEND, "0", &id]).ok()?;
                outcomes.lock().unwrap().push((id, reply));
            }
            Some(())
        };
        std::thread::scope(|scope| {
            for first in 0..6 {
                let mut addrs = addrs.iter().cycle().skip(first);
                scope.spawn(move || addrs.find_map(|addr| work(addr)));
            }
        });
    });
    let Reply::Array(list) = follower(&nodes)
        .client()
        .call(&["LRANGE", "list", "0", "-1"])
    else {
        panic!("the list is not readable")
    };
    let mut positions = std::collections::BTreeMap::new();
    for (position, element) in list.iter().map(shown).enumerate() {
        let id = element
            .strip_prefix(&format!("{position} "))
            .expect("no effect is stale");
        assert_eq!(
            positions.insert(id.to_owned(), position as i64),
            None,
            "{id} ran twice"
        );
    }
    for (id, reply) in outcomes.into_inner().unwrap() {
        match reply {
            Reply::Int(position) => assert_eq!(positions.get(&id), Some(&position)),
            error => assert!(
                fate(&error) == Some(Fate::Unknown) || !positions.contains_key(&id),
                "{error:?}"
            ),
        }
    }
    assert_equal_replicas(&nodes);
}

#[test]
fn a_monitor_sees_the_commands_of_a_script() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = start(temp.path(), 1, &[]);
    let mut monitor = nodes[0].client();
    monitor.asks("MONITOR", "OK");
    nodes[0].client().call(&["EVAL", INCR, "1", "n"]);
    for part in [r#""EVAL""#, r#"[0 lua] "incr" "n""#] {
        assert!(shown(&monitor.receive().unwrap()).contains(part), "{part}");
    }
}

#[test]
fn a_pause_of_writes_holds_only_scripts_that_may_write() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = start(temp.path(), 1, &[]);
    let (mut client, mut writer) = (nodes[0].client(), nodes[0].client());
    let library = "#!lua name=lib
        redis.register_function{function_name='Two', callback=function() return 2 end, flags={'no-writes'}}";
    client.call(&["FUNCTION", "LOAD", library]);
    client.asks("CLIENT PAUSE 600000 WRITE", "OK");
    writer.say("EVAL 'return 3' 0");
    until("the script is held", || {
        nodes[0].info_number("blocked_clients") == 1
    });
    let body = "#!lua flags=no-writes\nreturn 1";
    assert_eq!(client.call(&["EVAL", body, "0"]), Reply::Int(1));
    let sha = load(&mut client, body);
    client.asks(
        &format!("MULTI; EVALSHA {sha} 0; FCALL two 0; EXEC; CLIENT UNPAUSE"),
        "OK; QUEUED; QUEUED; [1 2]; OK",
    );
    writer.hears("3");
}
