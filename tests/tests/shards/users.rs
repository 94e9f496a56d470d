//! Users and functions, which each shard keeps for itself.

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::shards::{even, status};
use kvd_tests::{Node, assert_error, done, kvd, refused, shared, until};

use super::cli::{says, shard};
use super::text;
use crate::dialogue::Dialogue as _;

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

fn await_summary(node: &Node, part: &str) {
    until(part, || {
        let output = done(&["status", "--addr", &node.addr()]);
        output.lines().next().is_some_and(|it| it.contains(part))
    });
}

#[test]
fn a_move_that_drops_the_login_needs_its_own_override() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let shards = even(temp.path(), 2, 2, &[]);
    let (follower, open) = (&shards[0][1], &shards[1][0]);
    let mut client = follower.client();
    client.asks("SET b 1; ACL SETUSER default >pw; AUTH pw", "OK; OK; OK");
    await_summary(open, "shard1 needs no login, unlike shard0");
    let lines = [
        "move --key b --to shard1 --force",
        "rebalance --weight shard1=2",
        "remove shard0 --dry-run",
    ];
    let in_words = |line: &str| format!("shard {line} --addr {} -a pw", follower.addr());
    for line in lines.map(in_words) {
        refused(
            &Vec::from_iter(line.split(' ')),
            exit::CONFIG,
            "shard1 needs no login",
        );
    }
    let id = text(open.client().call(&["CLUSTER", "MYID"]));
    let by_redis_cli = ["CLUSTER", "SETSLOT", "3300", "MIGRATING", &id];
    assert_error(client.call(&by_redis_cli), "needs no login");
    open.client().asks("GET b", "-MOVED");
    let run = |line| done(&Vec::from_iter(in_words(line).split(' ')));
    says(
        &run("move --key b --to shard1 --allow-no-login"),
        "warning: shard1 needs no login",
    );
    open.client().asks("GET b", "1");
    says(
        &run("move --key b --to shard0"),
        "differ from those of shard1 (default)",
    );

    let wrong_way = in_words("align --from shard1");
    refused(
        &Vec::from_iter(wrong_way.split(' ')),
        exit::CONFIG,
        "not done on shard0",
    );
    says(&run("align --from shard0"), "shard1: set user 'default'");
    open.client().asks("GET a", "-NOAUTH");
    assert!(!run("move --key b --to shard1").contains("warning"));
}

#[test]
fn differences_are_shown_and_one_command_changes_or_aligns_all_shards() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut shards = even(temp.path(), 3, 1, &[]);
    let mut last = shards.remove(2).remove(0);
    let (first, second, addr) = (&shards[0][0], &shards[1][0], shards[0][0].addr());
    let call = |words: &[&'static str]| [&["shard", "call", "--addr", &addr], words].concat();
    first
        .client()
        .asks("ACL SETUSER app on >pw ~* +@all (%R~a +get)", "OK");
    second.client().asks("ACL SETUSER stray on", "OK");
    await_summary(
        &last,
        "Degraded: the users of shard1, shard2 differ from those of shard0.",
    );
    let moved = shard(first, "move 0 --to shard1");
    says(
        &moved,
        "warning: the users of shard1 differ from those of shard0 (app, stray)",
    );
    says(&moved, "moved 1 slot");
    assert!(
        !first
            .client()
            .call(&["FUNCTION", "LOAD", LIBRARY])
            .is_error()
    );
    await_summary(&last, "the functions of shard1, shard2 differ");

    says(
        &shard(first, "align --from shard0 --dry-run"),
        "shard1: would delete user 'stray'",
    );
    assert_eq!(status(first).differences().len(), 2);
    shard(first, "align --from shard0");
    assert_eq!(status(first).differences(), [""; 0]);
    second.client().asks(
        "ACL USERS; AUTH app pw; FCALL one 0",
        "[app default]; OK; 1",
    );
    says(
        &shard(first, "align --from shard0"),
        "shard2 has the users and functions of shard0",
    );
    await_summary(&last, "Healthy");

    let output = done(&call(&["ACL", "SETUSER", "app", "-@dangerous", "-append"]));
    says(&output, "shard0: OK shard1: OK shard2: OK");
    last.client().asks("AUTH app pw; APPEND a x", "OK; -NOPERM");
    refused(
        &call(&["FUNCTION", "LOAD", LIBRARY]),
        exit::CONFIG,
        "not done on shard0, shard1, shard2",
    );
    refused(&call(&["INCR", "n"]), exit::USAGE, "belongs to one shard");
    refused(
        &call(&["FUNCTION", "FLUSH", "--dry-run"]),
        exit::USAGE,
        "flags must come before",
    );

    last.kill();
    let output = kvd(&call(&["FUNCTION", "FLUSH"]));
    assert_eq!(output.status.code(), Some(exit::IO));
    says(
        &String::from_utf8_lossy(&output.stderr),
        "not done on shard2",
    );
    assert_eq!(
        second.client().call(&["FUNCTION", "LIST"]),
        Reply::Array(Vec::new())
    );
    last.start();
    says(
        &shard(first, "align --from shard1"),
        "shard2: replaced the functions",
    );
    assert_eq!(status(first).differences(), [""; 0]);
}
