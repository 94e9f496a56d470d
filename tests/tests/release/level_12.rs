//! The paged values, steps and attempts that `tests/releases/data/create` wrote from feature level 12
//! on.

use kvd::resp::Reply;
use kvd_tests::{Node, done, shared};

use super::fixtures::Fixture;
use crate::dialogue::Dialogue as _;

/// Checks the keys that start with `prefix`.
pub(super) fn check(node: &Node, prefix: &str) {
    let mut client = node.client();
    for (requests, replies) in [
        ("SELECT 12; EXISTS #:moved #:deleted #:ready", "OK; 0"),
        ("EXPIRETIME #:pages; GET #:shrunk", "32503680004; small"),
        ("BITCOUNT #:chunked", "36001"),
        ("ZCARD #:stored; ZINTERCARD 2 #:stored #:set", "200; 200"),
        ("LRANGE #:order 0 -1", "[1 2 3 4 5 6 7 8 9 10 a b 11 12]"),
        ("LRANGE #:taken 0 -1; LRANGE #:jobs 0 -1", "[c b]; [a]"),
        ("LRANGE #:low 0 -1; ZRANGE #:scores 0 -1", "[b]; [b]"),
        ("LRANGE #:scripted 0 -1", "[c]"),
        ("LRANGE #:undeclared 0 -1", "[b]"),
        ("XPENDING #:events group", "[1 1-1 1-1 [[worker 1]]]"),
    ] {
        client.asks(&requests.replace('#', prefix), replies);
    }
    let pad = "x".repeat(9000);
    for (command, key, value) in [
        ("GET", "pages", format!("head{}tail", pad.repeat(30))),
        ("GET", "replaced", format!("new{pad}")),
        (
            "JSON.GET",
            "document",
            format!(r#"{{"n":2,"pad":"{pad}"}}"#),
        ),
    ] {
        let key = format!("{prefix}:{key}");
        assert!(client.call(&[command, &key]) == Reply::bulk(value), "{key}");
    }
}

/// The tests in `fixtures` replay this log.
#[test]
fn the_killed_log_of_0_6_0_has_attempts_in_the_entries_of_their_pushes() {
    let _shared = shared();
    let fixture = Fixture::unpack("0.6.0", "redb-killed");
    let log = done(&["log", "inspect", &fixture.path("node0"), "--json"]).to_lowercase();
    for (push, pop) in [("lpush", "lmove"), ("lpush", "rpop"), ("zadd", "zpopmin")] {
        let has_both = |entry: &str| entry.contains(push) && entry.contains(pop);
        assert!(log.lines().any(has_both), "{push} and {pop}");
    }
}
