//! kvd follows and reports Redis 7.0 up to feature level 6, and 7.4 from level 7.

use kvd::resp::Reply;
use kvd_tests::{Client, Node, assert_says, cluster, follower, leader, shared, until};

use crate::dialogue::{Dialogue as _, shown};

const HOLD: &str = "KVD_MAX_FEATURE_LEVEL";

/// What INFO, HELLO, LOLWUT and scripts say, if they agree.
fn reported(node: &Node) -> String {
    let (version, mut client) = (node.info("redis_version").unwrap(), node.client());
    for request in [
        &["HELLO"][..],
        &["LOLWUT"],
        &["EVAL", "return redis.REDIS_VERSION", "0"],
        &["EVAL_RO", "return redis.call('INFO')", "0"],
    ] {
        let reply = shown(&client.call(request));
        assert!(reply.contains(&version), "{request:?}: {reply}");
    }
    version
}

#[test]
fn info_in_a_script_describes_the_node_that_runs_it() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster(temp.path(), &["redb"; 3]);
    let (leading, following) = (&nodes[leader(&nodes)], follower(&nodes));
    let info = |command, sections: &[&str]| {
        let request = [command, "return redis.call('INFO', unpack(ARGV))", "0"];
        shown(&following.client().call(&[&request, sections].concat()))
    };
    for (command, node, role) in [("EVAL", leading, "master"), ("EVAL_RO", following, "slave")] {
        let run_id = format!("run_id:{}\r\n", node.info("run_id").unwrap());
        let role = format!("role:{role}\r\n");
        let policy = "maxmemory_policy:noeviction\r\n";
        assert_says(&info(command, &[]), &[&run_id, &role, policy]);
        assert_says(&info(command, &["Replication", "MEMORY"]), &[&role, policy]);
        let memory = info(command, &["memory"]);
        let used = memory
            .lines()
            .find_map(|line| line.strip_prefix("used_memory:"));
        let used: u64 = used.expect(&memory).parse().unwrap();
        assert!(used > 1 << 20, "{memory}");
        assert!(!info(command, &["server"]).contains(&role));
    }
}

fn idle_ms(client: &mut Client) -> i64 {
    let consumers = shown(&client.call(&["XINFO", "CONSUMERS", "jobs", "g"]));
    let mut words = consumers.split(' ').skip_while(|word| *word != "idle");
    words.nth(1).unwrap().parse().unwrap()
}

/// Whether a consumer that polls with BLOCK and gets nothing counts as seen.
fn polling_resets_idle_time(client: &mut Client) -> bool {
    until("the consumer is idle", || idle_ms(client) > 100);
    let seen = |client: &mut Client| {
        let stream = shown(&client.call(&["XINFO", "STREAM", "jobs", "FULL"]));
        stream.split_once("seen-time").unwrap().1.to_owned()
    };
    let before = seen(client);
    client.asks("XREADGROUP GROUP g c BLOCK 1 STREAMS jobs >", "*nil");
    seen(client) != before
}

#[test]
fn behaviour_and_version_change_with_the_feature_level() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node", "redb").env(HOLD, "6");
    node.start();
    let mut client = node.client();
    client.asks(
        "XGROUP CREATE jobs g $ MKSTREAM; XGROUP CREATECONSUMER jobs g c",
        "OK; 1",
    );
    client.asks(
        "ACL SETUSER app on nopass +eval +set -get ~a; RPUSH list a",
        "OK; 1",
    );
    client.asks(
        "XADD s 2 f v; XDEL s 2; XSETID s 1; XADD s 2 f v",
        "2-0; 1; OK; 2-0",
    );
    let script = |body| format!("EVAL \"return redis.call({body})\" 0");
    let differences = [
        (script("'BLPOP', 'none', 0"), "-ERR", "nil"),
        (
            script("'XREAD', 'BLOCK', 0, 'STREAMS', 'none', '$'"),
            "-ERR",
            "nil",
        ),
        (script("'WAIT', 1, 0"), "-ERR", "0"),
        (script("'ECHO', 0.1"), "0.10000000000000001", "0.1"),
        (
            "EVAL \"return type(os.clock())\" 0".to_owned(),
            "-ERR",
            "number",
        ),
        ("BITCOUNT none a b".to_owned(), "0", "-ERR"),
        (
            "MULTI; SET k v; BITCOUNT none a b; EXEC".to_owned(),
            "OK; QUEUED; QUEUED; [OK 0]",
            "OK; QUEUED; QUEUED; [OK -ERR]",
        ),
        ("OBJECT ENCODING list".to_owned(), "quicklist", "listpack"),
    ];
    let denial = |node: &Node| {
        let mut client = node.client();
        client.asks("AUTH app x", "OK");
        client.call(&["GET", "a"])
    };
    assert_eq!(reported(&node), "7.0.15");
    for (request, old, _) in &differences {
        client.asks(request, old);
    }
    let old = "NOPERM this user has no permissions to run the 'get' command";
    assert_eq!(denial(&node), Reply::error(old));
    assert!(!shown(&client.call(&["ACL", "LOG"])).contains("entry-id"));
    assert!(!shown(&client.call(&["ACL", "LIST"])).contains("-get"));
    assert!(!polling_resets_idle_time(&mut client));

    // The start replays the old entries at their own level.
    let digest = node.digest();
    node.kill();
    node.set_env(HOLD, None);
    node.start();
    until("the level has risen", || {
        node.info("redis_version").unwrap() == "7.4.7"
    });
    assert_eq!(
        (reported(&node), node.digest()),
        ("7.4.7".to_owned(), digest)
    );
    let mut client = node.client();
    for (request, _, new) in &differences {
        client.asks(request, new);
    }
    client.asks("XDEL s 2; XSETID s 1", "1; -ERR");
    let new = "NOPERM User app has no permissions to run the 'get' command";
    assert_eq!(denial(&node), Reply::error(new));
    assert!(shown(&client.call(&["ACL", "LOG"])).contains("entry-id 0 timestamp-created 1"));
    assert_eq!(node.info_number("acl_access_denied_cmd"), 1);
    assert!(shown(&client.call(&["ACL", "LIST"])).contains("-get"));
    assert!(polling_resets_idle_time(&mut client));
}

#[test]
fn a_setting_keeps_the_old_number() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node", "memory").with(&["--redis-version=7.0.15"]);
    node.start();
    assert_eq!(reported(&node), "7.0.15");
    node.client().asks(
        "BITCOUNT none a b; CONFIG SET redis-version 7.4",
        "-ERR; OK",
    );
    assert_eq!(reported(&node), "7.4.7");
}

#[test]
fn client_list_and_info_show_the_state_of_7_4() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node", "memory");
    node.start();
    let (mut client, mut subscriber) = (node.client(), node.client());
    subscriber.asks("SUBSCRIBE news", "[subscribe news 1]");
    client.asks(
        "CLIENT NO-EVICT ON; CLIENT NO-TOUCH ON; WATCH a b",
        "OK; OK; OK",
    );
    let line = shown(&client.call(&["CLIENT", "INFO"]));
    assert!(
        line.contains(" flags=eT ") && line.contains(" watch=2\n"),
        "{line}"
    );
    assert_eq!(
        ["pubsub_clients", "watching_clients"].map(|field| node.info_number(field)),
        [1, 1]
    );
    client.asks("RESET", "RESET");
    let line = shown(&client.call(&["CLIENT", "INFO"]));
    assert!(
        line.contains(" flags=N ") && line.contains(" watch=0\n"),
        "{line}"
    );
}

#[test]
fn hello_names_the_same_modules_as_module_list() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node", "redb");
    node.start();
    let mut client = node.client();
    until("the modules are offered", || {
        shown(&client.call(&["MODULE", "LIST"])).contains("ReJSON")
    });
    let modules = shown(&client.call(&["MODULE", "LIST"]));
    let hello = shown(&client.call(&["HELLO"]));
    assert!(hello.contains(&modules), "{hello}");
}
