//! The errors and replies that a script chooses reach its client unchanged, and steer nothing.

use kvd::resp::Reply;
use kvd_tests::{Node, cluster, leader, shared};

use crate::dialogue::shown;

/// The texts of Lua's and kvd's own errors.
const TEXTS: [&str; 18] = [
    "stack overflow",
    "stack overflow in job 7",
    "user_script:1: stack overflow",
    "C stack overflow",
    "error in error handling",
    "not enough memory",
    "pattern too complex",
    "Cannot serialise, excessive nesting (1001)",
    "Found too many nested data structures in input.",
    "sandbox:1: denied",
    "the script was aborted",
    "ERR Script killed by user with SCRIPT KILL...",
    "NOSCRIPT No matching script. Please use EVAL.",
    "MISCONF The leader's disk is nearly full",
    "CLUSTERDOWN The cluster is down",
    "MOVED 1 127.0.0.1:1",
    "BUSY Redis is busy running a script.",
    "TIMEOUT no majority answered in time",
];

fn follower(nodes: &[Node]) -> &Node {
    &nodes[(leader(nodes) + 1) % nodes.len()]
}

#[test]
fn an_error_with_any_text_keeps_the_writes_before_it() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster(temp.path(), &["redb"; 2]);
    let (mut client, mut writes) = (follower(&nodes).client(), 0);
    for failure in [
        "error(text)",
        "error(text, 0)",
        "return error(text, 0)",
        "error({err = text})",
        "assert(false, text)",
        "return {err = text}",
        "coroutine.wrap(function() error(text, 0) end)()",
        "coroutine.wrap(function() coroutine.wrap(function() assert(nil, text) end)() end)()",
        "string.gsub(text, '.+', error)",
        "loadstring('return 1 + {}', '=1: ' .. text)()",
        "pcall(function() local function f() f() end f() end) error(text, 0)",
    ] {
        for text in TEXTS {
            let body = format!("local text = ARGV[1] redis.call('incr', 'n') {failure}");
            let reply = client.call(&["EVAL", &body, "0", text]);
            assert!(
                matches!(&reply, Reply::Error(error) if error.contains(text)),
                "{failure} with {text}: {reply:?}"
            );
            writes += 1;
            let count = shown(&client.call(&["GET", "n"]));
            assert_eq!(count, writes.to_string(), "{failure}: {reply:?}");
        }
    }
}

#[test]
fn a_script_catches_an_error_with_any_text() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster(temp.path(), &["redb"]);
    let mut client = nodes[0].client();
    for catch in [
        "pcall(error, text)",
        "pcall(assert, false, text)",
        "pcall(coroutine.wrap(raise))",
        "xpcall(raise, function(problem) return problem end)",
        "coroutine.resume(coroutine.create(raise))",
        "load(raise)",
    ] {
        for text in TEXTS {
            let body = format!(
                "local text = ARGV[1] local function raise() error(text, 0) end
                return (select(2, {catch}))"
            );
            let reply = client.call(&["EVAL", &body, "0", text]);
            assert_eq!(reply, Reply::bulk(text), "{catch}");
        }
    }
}
