//! The limits that follow from `max-command-bytes`.

use kvd::resp::Reply;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, alone, assert_equal_replicas, assert_error, cluster_with,
    follower, join, leader, request, rounds, shared, transfer_leadership, until, words,
};

use crate::dialogue::Dialogue as _;

/// Moves the due jobs to a list, as a job queue's scheduler does.
const MOVE_JOBS: &str = "local jobs = redis.call('zrangebyscore', 'due', '-inf', '+inf') \
    redis.call('zremrangebyrank', 'due', 0, #jobs - 1) \
    for i = 1, #jobs, 100 do redis.call('rpush', 'ready', unpack(jobs, i, math.min(i + 99, #jobs))) end \
    return #jobs";

fn add_jobs(client: &mut Client, count: usize, bytes: usize) {
    let padding = "x".repeat(bytes);
    let numbers: Vec<usize> = (0..count).collect();
    for part in numbers.chunks((1 << 20) / bytes) {
        let mut args = vec!["ZADD".to_owned(), "due".to_owned()];
        args.extend(
            part.iter()
                .flat_map(|n| [n.to_string(), format!("{n}{padding}")]),
        );
        assert_eq!(client.call(&args), Reply::Int(part.len() as i64));
    }
}

fn await_limit(nodes: &[Node], mib: u64) {
    until("all members have the limit", || {
        nodes
            .iter()
            .all(|node| node.info_number("max_command_bytes") == mib << 20)
    });
}

/// Sends 75 MB of SETs in one transaction. Returns the first error, or else the reply of EXEC.
fn large_transaction(node: &Node) -> Reply {
    let count = rounds(15_000, 750_000);
    let value = "v".repeat(75_000_000 / count);
    let mut bytes = request(&["MULTI"]);
    for n in 0..count {
        bytes.extend(request(&["SET", &format!("k{n}"), &value]));
    }
    bytes.extend(request(&["EXEC"]));
    let mut client = node.client();
    client.send_raw(&bytes).unwrap();
    let mut replies = (0..count + 2).map(|_| client.receive().unwrap());
    replies
        .find(|reply| matches!(reply, Reply::Error(_) | Reply::Array(_)))
        .unwrap()
}

fn delete_many(client: &mut Client, count: usize) -> Reply {
    let mut args = vec!["DEL".to_owned()];
    args.extend((0..count).map(|n| format!("k{n}")));
    client.call(&args)
}

#[test]
fn the_smallest_budget_decides_and_large_entries_cause_no_election() {
    // It takes several GiB, and a starved leader would be replaced for another reason.
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster_with(
        temp.path(),
        &["redb"; 3],
        &["--maxmemory", "2gb", QUICK_TIMEOUTS],
    );
    let head = &nodes[leader(&nodes)];
    let term = head.info_number("raft_term");
    await_limit(&nodes, 512);
    follower(&nodes)
        .client()
        .asks("CONFIG SET maxmemory 512mb", "OK");
    await_limit(&nodes, 256);
    assert_error(
        large_transaction(head),
        "the limit is 68157440 bytes (max-command-bytes)",
    );
    follower(&nodes)
        .client()
        .asks("CONFIG SET maxmemory 2gb", "OK");
    await_limit(&nodes, 512);
    let Reply::Array(replies) = large_transaction(follower(&nodes)) else {
        panic!("the transaction was refused")
    };
    let mut client = head.client();
    assert_eq!(
        delete_many(&mut client, 1_100_000),
        Reply::Int(replies.len() as i64)
    );
    // Few keys with one value keep the data small, while the entry has 300 MB.
    let script = "local value = string.rep('x', 1e6) for i = 1, 300 do redis.call('set', 'k' .. i % 3, value) end";
    assert_eq!(client.call(&["EVAL", script, "0"]), Reply::Null);
    assert_equal_replicas(&nodes);
    assert_eq!(head.info_number("raft_term"), term);
}

#[test]
fn a_script_moves_300_mb_of_jobs() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster_with(temp.path(), &["memory"], &["--maxmemory", "2gb"]);
    let mut client = nodes[0].client();
    add_jobs(&mut client, 3000, 100_000);
    assert_eq!(client.call(&["EVAL", MOVE_JOBS, "0"]), Reply::Int(3000));
    client.asks("EXISTS due; LLEN ready", "0; 3000");
}

#[test]
fn the_limit_of_the_leader_holds_on_all_members_and_refusals_name_it() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = [("node0", "1mb"), ("node1", "8mb")].map(|(name, limit)| {
        Node::new(temp.path(), name, "redb").with(&["--max-command-bytes", limit])
    });
    join(&mut nodes);
    transfer_leadership(&nodes, 0);
    let mut client = nodes[0].client();
    add_jobs(&mut client, 3000, 450);
    let clean_up = "ZREMRANGEBYSCORE due 1 1400";
    let named = "1048576 bytes (max-command-bytes)";
    assert_error(client.call(&words(clean_up)), named);
    assert_error(client.call(&words("ZUNION 1 due")), named);
    assert_error(client.call(&["EVAL", MOVE_JOBS, "0"]), named);
    assert_error(
        delete_many(&mut client, 9000),
        "8192 arguments (max-command-bytes)",
    );
    client.asks("ZCARD due", "3000");
    assert_equal_replicas(&nodes);
    transfer_leadership(&nodes, 1);
    assert_eq!(nodes[1].client().run(clean_up), Reply::Int(1400));
    nodes[0].kill();
    nodes[0].start();
    assert_equal_replicas(&nodes);
}

#[test]
fn an_explicit_entry_size_and_an_earlier_level_keep_the_released_limit() {
    let _shared = shared();
    for [flag, value] in [["--max-entry-bytes", "64mb"], ["--max-feature-level", "11"]] {
        let temp = tempfile::tempdir().unwrap();
        let nodes = cluster_with(
            temp.path(),
            &["memory"],
            &["--maxmemory", "2gb", flag, value],
        );
        nodes[0].client().asks("SET k v", "OK");
        assert_error(
            large_transaction(&nodes[0]),
            "transaction is too large (max-entry-bytes)",
        );
    }
}
