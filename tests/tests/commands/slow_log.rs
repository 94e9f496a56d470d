//! SLOWLOG and commandstats give a command's own execution. LATENCY and the metrics add its waits.

use std::path::Path;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::http::{get, listening};
use kvd_tests::{Client, Node, follower, join, leader, shared, until};

use crate::dialogue::{Dialogue as _, shown};

/// The least time of a slow command, and the threshold. A busy machine rarely stalls for that long.
const SLOW: Duration = Duration::from_millis(200);

/// Computes for a little more than [`SLOW`]. With a key, it then writes.
///
/// Each TIME is at least a microsecond after the last, so a loop of nothing else would end early.
const SCRIPT: &str = "\"local function now() local t = redis.call('time') \
    return t[1] * 1e3 + t[2] / 1e3 end local over = now() + 210 while now() < over do \
    for _ = 1, 1000 do end end return KEYS[1] and redis.call('set', KEYS[1], 1) or 0\"";

fn node(root: &Path, name: &str) -> Node {
    let threshold = SLOW.as_micros().to_string();
    let node = Node::new(root, name, "redb").holdable();
    node.with(&["--slowlog-log-slower-than", &threshold])
}

/// Runs `test` with a client's node, first a leader and then a follower, and with all nodes.
fn on_both_roles(test: impl Fn(&Node, &[Node])) {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = ["node0", "node1"].map(|name| node(temp.path(), name));
    join(&mut nodes);
    for node in [&nodes[leader(&nodes)], follower(&nodes)] {
        node.client()
            .asks("SET ready 1; CONFIG RESETSTAT; SLOWLOG RESET", "OK; OK; OK");
        test(node, &nodes);
    }
}

/// The first two words of each request in the slow log, and its microseconds.
fn entries(node: &Node) -> Vec<(String, i64)> {
    let Reply::Array(entries) = node.client().run("SLOWLOG GET -1") else {
        panic!("the slow log is no array");
    };
    let request = |entry: &Reply| match entry {
        Reply::Array(fields)
            if let [_, _, Reply::Int(usec), Reply::Array(args), ..] = &fields[..] =>
        {
            let words: Vec<String> = args.iter().take(2).map(shown).collect();
            (words.join(" "), *usec)
        }
        other => panic!("{other:?}"),
    };
    entries.iter().map(request).collect()
}

fn count_logged(node: &Node, prefix: &str) -> usize {
    let requests = entries(node).into_iter();
    requests
        .filter(|(line, _)| line.starts_with(prefix))
        .count()
}

/// A command's time in commandstats.
fn execution(node: &Node, command: &str) -> Duration {
    let stats = shown(&node.client().run("INFO commandstats"));
    let (_, line) = stats.split_once(&format!("cmdstat_{command}:")).unwrap();
    let usec = line.split(',').find_map(|item| item.strip_prefix("usec="));
    Duration::from_micros(usec.unwrap().parse().unwrap())
}

/// Sends a pipeline whose replies must not be errors.
fn run_all(client: &mut Client, requests: &[&str]) {
    client.say(&requests.join("; "));
    for request in requests {
        let reply = client.receive().unwrap();
        assert!(!reply.is_error(), "{request}: {reply:?}");
    }
}

#[test]
fn a_slow_script_is_logged_without_the_rest_of_its_pipeline() {
    on_both_roles(|node, _| {
        let script = format!("EVAL {SCRIPT} 1 result");
        let mut requests = vec!["SET k v"; 201];
        requests[0] = &script;
        run_all(&mut node.client(), &requests);
        assert_eq!(count_logged(node, "EVAL"), 1);
        assert!(count_logged(node, "SET") < 5, "{:?}", entries(node));
        assert!(execution(node, "eval") >= SLOW);
        assert!(execution(node, "set") > Duration::ZERO);
    });
}

#[test]
fn the_writes_that_wait_for_a_slow_script_are_not_logged() {
    on_both_roles(|node, nodes| {
        let mut writers: Vec<Client> = (0..150).map(|_| node.client()).collect();
        let mut caller = node.client();
        // The script begins to compute only after the other clients have sent their writes.
        let hold = nodes[leader(nodes)].hold("incr");
        let script = SCRIPT.replacen("local", "redis.call('incr', 'runs') local", 1);
        caller.say(&format!("EVAL {script} 1 result"));
        hold.await_arrival();
        for writer in &mut writers {
            writer.say("SET k v");
        }
        drop(hold);
        caller.hears("OK");
        for writer in &mut writers {
            writer.hears("OK");
        }
        assert_eq!(count_logged(node, "EVAL"), 1, "{:?}", entries(node));
        assert!(count_logged(node, "SET") < 5, "{:?}", entries(node));
    });
}

#[test]
fn a_slow_read_is_logged_without_the_rest_of_its_pipeline() {
    on_both_roles(|node, _| {
        let script = format!("EVAL_RO {SCRIPT} 0");
        let mut client = node.client();
        // Only its first run has to be cached through the log.
        run_all(&mut client, &[&script, "SLOWLOG RESET"]);
        let _slow = node.slow_down("strlen", SLOW);
        // The short pipeline executes on the socket's thread, and the others on a worker.
        for (slow, len) in [("STRLEN k", 20), ("STRLEN k", 200), (&script, 200)] {
            let mut requests = vec!["GET k"; len];
            requests[10] = slow;
            run_all(&mut client, &requests);
        }
        assert_eq!(count_logged(node, "STRLEN"), 2);
        assert_eq!(count_logged(node, "EVAL_RO"), 1);
        assert!(count_logged(node, "GET") < 5, "{:?}", entries(node));
    });
}

#[test]
fn a_write_of_much_work_has_its_own_time_among_calls_of_the_same_command() {
    on_both_roles(|node, _| {
        let mut client = node.client();
        let members: Vec<String> = (0..5000).map(|n| format!("member{n}")).collect();
        run_all(&mut client, &[&format!("SADD large {}", members.join(" "))]);
        client.asks("CONFIG SET slowlog-log-slower-than 0", "OK");
        let mut requests = vec!["SUNIONSTORE empty absent"; 21];
        requests[10] = "SUNIONSTORE copy large";
        run_all(&mut client, &requests);
        let entries = entries(node);
        let least_time = |request| {
            let calls = entries.iter().filter(|(line, _)| line == request);
            calls.map(|(_, usec)| *usec).min().unwrap()
        };
        let quick_usec = least_time("SUNIONSTORE empty");
        assert!(
            least_time("SUNIONSTORE copy") > 10 * quick_usec,
            "{entries:?}"
        );
    });
}

#[test]
fn a_slow_command_keeps_its_time_among_transactions_and_databases() {
    on_both_roles(|node, nodes| {
        let _slow = nodes[leader(nodes)].slow_down("incr", SLOW);
        let mut client = node.client();
        client.asks("WATCH watched", "OK");
        node.client().asks("SET watched 1", "OK");
        client.asks(
            "MULTI; SET a 1; SET b 1; EXEC; SELECT 2; SET c 1; DEL counter; \
             MULTI; SET d 1; INCR counter; SET e 1; EXEC; SELECT 0; SET f 1",
            "OK; QUEUED; QUEUED; *nil; OK; OK; 0; \
             OK; QUEUED; QUEUED; QUEUED; [OK 1 OK]; OK; OK",
        );
        assert_eq!(count_logged(node, "INCR counter"), 1, "{:?}", entries(node));
        assert!(execution(node, "exec") >= SLOW);
        client.asks("SELECT 2; UNLINK counter", "OK; 1");

        let _slow = node.slow_down("strlen", SLOW);
        client.asks(
            "MULTI; GET a; STRLEN a; DEBUG SLEEP 0.2; EXEC",
            "OK; QUEUED; QUEUED; QUEUED; [nil 0 OK]",
        );
        assert_eq!(count_logged(node, "STRLEN"), 1);
        assert_eq!(count_logged(node, "DEBUG SLEEP"), 1);
    });
}

#[test]
fn a_blocking_command_counts_its_pop_but_not_its_wait() {
    on_both_roles(|node, nodes| {
        let mut worker = node.client();
        worker.asks("BLPOP jobs 1; SET k v; WAIT 5 1000", "*nil; OK; 1");
        for command in ["blpop", "wait"] {
            assert!(execution(node, command) < Duration::from_millis(900));
        }
        let slow_down = |node: &Node| node.slow_down("blpop", SLOW);
        let _slow: Vec<_> = nodes.iter().map(slow_down).collect();
        worker.say("BLPOP woken 0");
        until("the worker blocks", || {
            node.info_number("blocked_clients") == 1
        });
        node.client().asks("RPUSH woken job", "1");
        worker.hears("[woken job]");
        assert_eq!(count_logged(node, "BLPOP woken"), 1);
    });
}

#[test]
fn latency_and_the_metrics_include_the_waits() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (mut node, port) = listening(node(temp.path(), "node0"), "localhost");
    node.start();
    let mut client = node.client();
    client.asks("CONFIG SET latency-monitor-threshold 900", "OK");
    let _slow = node.slow_down("incr", Duration::from_secs(2));
    // The two share the time until their replies.
    client.asks("INCR n; SET k v", "1; OK");
    assert!(execution(&node, "set") < Duration::from_millis(900));
    assert!(execution(&node, "incr") >= Duration::from_secs(2));
    let metrics = get(port, "/metrics").body;
    let series = "kvd_command_seconds_total{cmd=\"set\"} ";
    let seconds = metrics.lines().find_map(|line| line.strip_prefix(series));
    assert!(seconds.unwrap().parse::<f64>().unwrap() >= 1.0);
    // This event is that of SET, since INCR is a fast command.
    assert_ne!(client.run("LATENCY HISTORY command"), Reply::Array(vec![]));
}

/// That is all that a leader of release 0.7.0 sends, too.
#[test]
fn below_level_14_a_follower_logs_its_writes_by_their_latency() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let held = |name| node(temp.path(), name).with(&["--max-feature-level", "13"]);
    let mut nodes = ["node0", "node1"].map(held);
    join(&mut nodes);
    let script = format!("EVAL {SCRIPT} 1 result");
    for (node, sets) in [(follower(&nodes), 0), (&nodes[leader(&nodes)], 200)] {
        let mut requests = vec!["SET k v"; sets];
        requests.push(&script);
        run_all(&mut node.client(), &requests);
        assert_eq!(count_logged(node, "EVAL"), 1);
    }
}
