//! Many small commands that each rewrite a large value take bounded memory.

use kvd::resp::Reply;
use kvd_tests::{Node, request, shared};

fn peak_mib(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid().unwrap())).unwrap();
    let line = status
        .lines()
        .find(|line| line.starts_with("VmHWM"))
        .unwrap();
    line.split_whitespace()
        .nth(1)
        .unwrap()
        .parse::<u64>()
        .unwrap()
        >> 10
}

#[test]
fn a_thousand_rewrites_of_a_mebibyte_grow_a_node_by_less_than_100_mib() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let mut client = node.client();
    assert_eq!(client.call(&["SET", "k", &"x".repeat(1 << 20)]), Reply::Ok);
    let before = peak_mib(&node);
    for command in [
        &["SETRANGE", "k", "7", "y"][..],
        &["APPEND", "k", "y"],
        &["EXPIRE", "k", "1000"],
        &["COPY", "k", "copy", "REPLACE"],
    ] {
        for (first, last) in [("PING", "PING"), ("MULTI", "EXEC")] {
            let requests = [
                request(&[first]),
                request(command).repeat(1000),
                request(&[last]),
            ];
            client.send_raw(&requests.concat()).unwrap();
            assert!((0..1002).all(|_| !client.receive().unwrap().is_error()));
            let grown = peak_mib(&node) - before;
            assert!(grown < 100, "{command:?} after {first}: {grown} MiB");
        }
    }
}
