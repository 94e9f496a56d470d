//! `rename-command`, for clients, scripts, other members and the subcommands.

use kvd::resp::Reply;
use kvd_tests::{Node, assert_equal_replicas, done, shared, text};

use crate::dialogue::{Dialogue as _, shown};

fn renaming(node: Node) -> Node {
    let renames = [("FLUSHALL", ""), ("CONFIG", ""), ("SET", "put")];
    renames.into_iter().fold(node, |node, (old, new)| {
        node.with(&["--rename-command", old, new])
    })
}

#[test]
fn a_renamed_command_has_only_its_new_name_and_the_log_its_own() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = [
        renaming(Node::new(temp.path(), "node0", "memory")),
        Node::new(temp.path(), "node1", "memory").with(&["--no-bootstrap"]),
    ];
    nodes[0].start();
    nodes[1].start();
    let mut client = nodes[0].client();
    client.asks(&format!("JOIN node1 {}", nodes[1].raft_addr()), "OK");
    client.asks(
        "PUT a 1; SET a 2; flushall; CONFIG GET port",
        "OK; -ERR; -ERR; -ERR",
    );
    client.asks(
        "MULTI; put a 3; FLUSHALL; EXEC",
        "OK; QUEUED; -ERR; -EXECABORT",
    );
    client.asks("MULTI; put b 1; EXEC", "OK; QUEUED; [OK]");
    let token = shown(&client.call(&["ONCE.TOKEN"]));
    let wrapped = format!("ONCE {token} 1 FLUSHALL; ONCE {token} 1 put c 1");
    client.asks(&wrapped, "-ERR; OK");
    for (body, reply) in [
        ("redis.call('flushall')", "-ERR"),
        ("redis.call('set', 'a', 4)", "-ERR"),
        ("redis.acl_check_cmd('flushall')", "-ERR"),
        ("redis.call('put', 'd', 1)", "OK"),
    ] {
        client.asks(&format!("EVAL \"return {body}\" 0"), reply);
    }
    client.asks("COMMAND INFO flushall set config|get", "[nil nil nil]");
    client.asks(
        "COMMAND GETKEYS put k v; COMMAND GETKEYS set k v",
        "[k]; -ERR",
    );
    client.asks("COMMAND LIST FILTERBY PATTERN flush*", "[flushdb]");
    assert!(!shown(&client.call(&["COMMAND", "LIST"])).contains(" put"));
    let mut other = nodes[1].client();
    let Reply::Int(count) = other.call(&["COMMAND", "COUNT"]) else {
        panic!("COMMAND COUNT is a number");
    };
    client.asks("COMMAND COUNT", &(count - 2).to_string());
    other.asks("MGET a b c d; FLUSHALL", "[1 1 1 1]; OK");
    client.asks("DBSIZE", "0");
    assert_equal_replicas(&nodes);
}

#[test]
fn the_subcommands_work_without_config_and_flushall() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut source = renaming(Node::new(temp.path(), "source", "memory"));
    let mut target = renaming(Node::new(temp.path(), "target", "memory"));
    source.start();
    target.start();
    let (dump, backup) = (temp.path().join("a.rdb"), temp.path().join("b.snap"));
    source.client().asks("put a 1", "OK");
    done(&["export", text(&dump), "--addr", &source.addr()]);
    source.client().asks("DEL a; put b 2", "1; OK");
    done(&["snapshot", "save", text(&backup), "--addr", &source.addr()]);
    done(&["import", text(&dump), "--addr", &target.addr()]);
    done(&["snapshot", "load", text(&backup), "--addr", &target.addr()]);
    target.client().asks("MGET a b", "[1 2]");
}
