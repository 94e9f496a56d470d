//! Crashes a node at each step of writing a delta and of merging it.

use kvd::resp::Reply;
use kvd_tests::{Client, Node, shared};

use super::{Point, arm, ends_at};

/// Steps of a checkpoint that is stored as a delta.
pub(super) const WRITING: &[Point] = &[
    ("delta_piece_after", 1),
    ("delta_write_before", 1),
    ("delta_write_after", 1),
];

pub(super) const MERGING: &[Point] = &[("merge_before", 3), ("merge_after", 3)];

const KEYS: usize = 120;

/// The padding of a key's five strings. They lie in a record, in a page, in a page with a tail, in
/// a page that fills half a chunk, and in a page that bypasses the deltas.
const PADDINGS: [usize; 5] = [1000, 1900, 4266, 17_000, 30_000];

/// Increments a counter and rewrites every key with its value, in one transaction. With 3 MB, its
/// delta takes several engine writes.
fn write_round(addr: &str) -> Option<i64> {
    let script = "local round = redis.call('INCR', 'round') \
        for n = 1, ARGV[1] do \
            redis.call('INCR', 'count:' .. n) \
            for part = 1, 5 do \
                redis.call('SET', n .. ':' .. part, round .. string.rep('x', ARGV[part + 1])) \
            end \
        end \
        return round";
    let mut client = Client::connect(addr).ok()?;
    let mut command = vec![
        "EVAL".to_owned(),
        script.to_owned(),
        "0".to_owned(),
        KEYS.to_string(),
    ];
    command.extend(PADDINGS.map(|bytes| bytes.to_string()));
    match client.try_call(&command) {
        Ok(Reply::Int(round)) => Some(round),
        _ => None,
    }
}

#[test]
fn a_node_recovers_from_a_crash_at_each_step_of_a_delta_and_a_merge() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = [
        "--max-log-bytes",
        "1mb",
        "--backend-opt",
        "delta_changes=200",
    ];
    let mut node = Node::new(temp.path(), "node0", "redb").with(&flags);
    let (addr, mut acknowledged) = (node.addr(), 0);
    for point in [WRITING, MERGING].concat() {
        arm(&mut node, point);
        node.spawn();
        ends_at(&mut node, point, || {
            acknowledged = write_round(&addr).unwrap_or(acknowledged);
        });
        node.start();
        let mut client = node.client();
        let Reply::Int(round) = client.call(&["INCRBY", "round", "0"]) else {
            panic!("the counter is damaged");
        };
        assert!(round >= acknowledged && acknowledged > 0, "{}", point.0);
        for n in 1..=KEYS {
            let value = Reply::bulk(format!("{round}{}", "x".repeat(PADDINGS[n % 5])));
            let mget = ["MGET", &format!("count:{n}"), &format!("{n}:{}", n % 5 + 1)];
            let expected = vec![Reply::bulk(round.to_string()), value];
            assert!(client.call(&mget) == Reply::Array(expected), "{}", point.0);
        }
        assert_eq!(client.call(&["DBSIZE"]), Reply::Int(6 * KEYS as i64 + 1));
        node.kill();
    }
}
