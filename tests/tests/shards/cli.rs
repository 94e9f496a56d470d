//! `kvd shard`: adding shards, and moving slots.

use std::io::Write as _;
use std::process::{Command, Stdio};

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::importer::Importer;
use kvd_tests::shards::{Follower, add, even, start, status};
use kvd_tests::{
    Node, QUICK_TIMEOUTS, built, done, join, kvd, leader, refused, shared, until, words,
};

use super::text;
use crate::dialogue::Dialogue as _;

/// Runs `kvd shard` through `node`, and returns what it prints.
#[track_caller]
pub(super) fn shard(node: &Node, line: &str) -> String {
    done(&words(&format!("shard {line} --addr {}", node.addr())))
}

#[track_caller]
pub(super) fn refuses(node: &Node, line: &str, code: i32, part: &str) {
    let line = format!("shard {line} --addr {}", node.addr());
    refused(&words(&line), code, part);
}

#[track_caller]
pub(super) fn says(output: &str, part: &str) {
    let spaced = Vec::from_iter(output.split_whitespace()).join(" ");
    assert!(spaced.contains(part), "{part}: {output}");
}

fn in_background(node: &Node, line: &str) -> Importer {
    Importer::subcommand("shard", node, &words(line))
}

pub(super) fn slot_counts(node: &Node) -> Vec<usize> {
    Vec::from_iter(status(node).shards.iter().map(|it| it.slot_count()))
}

fn key_count(node: &Node) -> u64 {
    status(node).shards.iter().filter_map(|it| it.keys).sum()
}

/// Sets `key1` and so on to 100 bytes, in a cluster without shards.
fn fill(node: &Node, keys: usize) {
    let script = "for n = 1, ARGV[1] do redis.call('SET', 'key' .. n, string.rep('x', 100)) end";
    let filled = node
        .client()
        .call(&["EVAL", script, "0", &keys.to_string()]);
    assert_eq!(filled, Reply::Null);
}

#[test]
fn a_cluster_with_data_grows_to_three_shards_and_shrinks_to_one() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [first, second, third] = [0, 1, 2].map(|n| start(temp.path(), n, 1, &[]).remove(0));
    fill(&first, 2000);
    says(&shard(&first, "list"), "shard0 up 16384 100.0% 2000 node0");
    let plan = shard(
        &first,
        &format!("add {} --rebalance --dry-run", second.addr()),
    );
    says(&plan, "CROSSSLOT");
    says(&plan, "would move 8192 slots with 1000 keys (10");
    assert!(!status(&first).sharded);

    let added = shard(&first, &format!("add {}", second.addr()));
    says(&added, "ONCE.TOKENFOR");
    says(
        &added,
        "added shard1, without slots next, `kvd shard rebalance`",
    );
    let by_raft = format!("add {} --name west --rebalance", third.raft_addr());
    let added = shard(&second, &by_raft);
    says(&added, "moved 10922 slots with 13");
    assert!(!added.contains("CROSSSLOT"), "{added}");
    says(&shard(&third, &by_raft), "is west already no slots to move");
    assert!(
        !third.log().contains("peer's connection"),
        "{}",
        third.log()
    );
    let list = shard(&third, "list");
    says(
        &list,
        &format!("node0 {} 5462-10922 west up 5461 33.3%", second.addr()),
    );
    assert_eq!(
        shard(&third, "list --json").trim(),
        status(&third).to_json()
    );

    shard(&first, "rebalance --weight west=2");
    assert_eq!(slot_counts(&first), [4096, 4096, 8192]);
    says(
        &shard(&first, "remove shard0 --dry-run"),
        "shard0 shard1 4096",
    );
    says(&shard(&first, "remove shard0"), "removed shard0");
    says(&shard(&first, "remove shard0"), "removed already");
    assert_eq!(slot_counts(&third), [8192, 8192]);
    says(&shard(&third, "remove shard1"), "west is the only shard");
    says(&shard(&third, "remove shard1"), "removed already");
    third
        .client()
        .asks("DBSIZE; EXISTS key1 key2 key3", "2000; 3");
    refuses(&third, "remove west", exit::CONFIG, "the last shard");
    refuses(&third, "remove east", exit::CONFIG, "no shard named east");
}

#[test]
fn move_takes_lists_keys_and_counts() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let shards = even(temp.path(), 2, 1, &[]);
    let node = &shards[1][0];
    let ranges = || status(node).shards.remove(1).slots;
    let line = "move 0-99,500 8190-8200 --key {b}x --to shard1";
    says(
        &shard(node, &format!("{line} --dry-run")),
        "would move 104 slots",
    );
    assert_eq!(ranges(), [[8192, 16383]]);
    shard(node, line);
    assert_eq!(ranges(), [[0, 99], [500, 500], [3300, 3300], [8190, 16383]]);
    says(&shard(node, line), "no slots to move");
    shard(node, "move --from shard1 --count 112 --to shard0");
    assert_eq!(ranges(), [[8200, 16383]]);
    for (line, code, part) in [
        ("move 16384 --to shard1", exit::USAGE, "from 0 to 16383"),
        ("move --to shard1", exit::USAGE, "required"),
        ("move 1 --count 5 --to shard1", exit::USAGE, "--count"),
        (
            "move 1 --to shard1 --rate 0",
            exit::USAGE,
            "must be between",
        ),
        ("move 1 --to east", exit::CONFIG, "no shard named east"),
        (
            "move --from shard0 --count 9000 --to shard1",
            exit::CONFIG,
            "only 8200",
        ),
        ("rebalance --weight shard0=-1", exit::USAGE, "shard1=2"),
        (
            "rebalance --weight shard0=0,shard1=0",
            exit::USAGE,
            "weight 0",
        ),
        (
            "rebalance --weight east=2",
            exit::CONFIG,
            "no shard named east",
        ),
        ("add nowhere", exit::USAGE, "HOST:PORT"),
    ] {
        refuses(node, line, code, part);
    }
    shard(node, "move --from shard1 --to shard0");
    assert_eq!(slot_counts(node), [16384, 0]);
}

#[test]
fn an_unfit_cluster_is_not_added() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let secret = temp.path().join("secret");
    std::fs::write(&secret, "0123456789abcdef").unwrap();
    let first = start(temp.path(), 0, 1, &[]).remove(0);
    let secret = format!("--cluster-secret-file={}", secret.display());
    for (n, flag, part) in [
        (1, "--hold=5s", "not empty"),
        (2, &secret, "secret"),
        (3, "--max-feature-level=7", "too old"),
        (4, "--cluster-enabled=no", "cluster-enabled no"),
    ] {
        let new = start(temp.path(), n, 1, &[flag]).remove(0);
        match n {
            1 => fill(&new, 1),
            4 => refuses(&new, &format!("add {}", first.addr()), exit::CONFIG, part),
            _ => {}
        }
        for addr in [new.addr(), new.raft_addr()] {
            refuses(&first, &format!("add {addr}"), exit::CONFIG, part);
        }
    }
    let itself = format!("add {}", first.addr());
    refuses(&first, &itself, exit::CONFIG, "in the same cluster");
    assert!(!status(&first).sharded);
}

#[test]
fn a_terminal_is_asked_before_the_first_shard_is_added() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [first, second] = [0, 1].map(|n| start(temp.path(), n, 1, &[]).remove(0));
    let on_terminal = |flag: &str, answer: &str| {
        let line = format!(
            "\"$KVD\" shard add {} --addr {} {flag}",
            second.addr(),
            first.addr()
        );
        let mut script = Command::new("script")
            .args(["-qec", &line, "/dev/null"])
            .env("KVD", built().join("kvd"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut input = script.stdin.take().unwrap();
        input.write_all(answer.as_bytes()).unwrap();
        let output = script.wait_with_output().unwrap();
        let was_asked = String::from_utf8_lossy(&output.stdout).contains("Add shard1? [y/N]");
        (output.status.code(), was_asked, status(&first).sharded)
    };
    assert_eq!(
        on_terminal("", "\n"),
        (Some(exit::INTERRUPTED), true, false)
    );
    assert_eq!(on_terminal("", "Y\n"), (Some(0), true, true));
    shard(&first, "remove shard1");
    assert_eq!(on_terminal("--yes", ""), (Some(0), false, true));
}

#[test]
fn a_new_shard_is_reached_over_tls_and_needs_a_password_too() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = |name| Node::new(temp.path(), name, "redb").with_tls();
    let (mut first, mut second) = (node("first").with(&["--requirepass=pw"]), node("second"));
    first.spawn();
    join(std::slice::from_mut(&mut second));
    let ca = first.tls_file("ca-cert");
    let login = format!("--addr {} --cacert {}", first.tls_addr(), ca.display());
    let list = format!("shard list {login} -a pw");
    until("it serves", || kvd(&words(&list)).status.success());
    refused(
        &words(&format!("shard list {login}")),
        exit::CONFIG,
        "NOAUTH",
    );
    let line = format!("shard add {} --rebalance {login} -a pw", second.tls_addr());
    refused(&words(&line), exit::CONFIG, "it has no requirepass");
    assert!(!done(&words(&list)).contains("shard1"));
    let mut admin = second.client();
    admin.asks("CONFIG SET requirepass other", "OK");
    let by_raft = format!("shard add {} {login} -a pw", second.raft_addr());
    refused(&words(&by_raft), exit::CONFIG, "it has another requirepass");
    admin.asks("CONFIG SET requirepass pw", "OK");
    done(&words(&line));
    says(&done(&words(&list)), "shard1 up 8192");
}

#[test]
fn a_large_slot_stays_unless_it_is_forced() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [first, second] = [0, 1].map(|n| start(temp.path(), n, 1, &["--hold=300"]).remove(0));
    let mut client = first.client();
    until("it leads", || client.call(&["SET", "a", "1"]) == Reply::Ok);
    for n in 0..8 {
        let set = ["SET", &format!("{{a}}{n}"), &"x".repeat(1 << 20)];
        assert_eq!(client.call(&set), Reply::Ok);
    }
    add(&first, &second);
    for line in ["remove shard0", "move 0-16383 --to shard1"] {
        refuses(
            &first,
            line,
            exit::CONFIG,
            "too large to move within the nodes' --hold: slot 15495",
        );
    }
    assert_eq!(slot_counts(&first), [16384, 0]);
    says(&shard(&first, "rebalance"), "left in place, as too large");
    assert_eq!(status(&first).shards[0].slots, [[0, 8190], [15495, 15495]]);
    says(&shard(&first, "rebalance"), "no slots to move");
    shard(&first, "remove shard0 --force");
    second.client().asks("DBSIZE", "9");
}

#[test]
fn a_shard_that_is_down_stops_only_the_commands_that_need_it() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut shards = even(temp.path(), 2, 1, &[QUICK_TIMEOUTS]);
    let (first, mut spare) = (
        shards.remove(0).remove(0),
        start(temp.path(), 2, 1, &[QUICK_TIMEOUTS]),
    );
    add(&first, &spare[0]);
    spare[0].kill();
    says(&shard(&first, "list"), "shard2 down 0");
    for line in ["remove shard1 --dry-run", "remove shard1"] {
        refuses(&first, line, exit::IO, "shard2 is down");
    }
    shard(&first, "move 0 --to shard1");
    says(&shard(&first, "remove shard2"), "removed shard2");
    shards[0][0].kill();
    refuses(&first, "remove shard1", exit::IO, "shard1 is down");
    assert_eq!(slot_counts(&first), [8191, 8193]);
}

/// The shards exchange older counts four times a second, so this takes several of those rounds.
#[test]
fn the_status_counts_every_acknowledged_key_of_another_shard() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let shards = even(temp.path(), 2, 1, &[]);
    let mut client = Follower::new(&shards[0][0]);
    for count in 1..=500 {
        // The tag's slot is 15495, which the second shard has.
        assert_eq!(
            client.call(&["SET", &format!("{{a}}{count}"), "x"]),
            Reply::Ok
        );
        assert_eq!(key_count(&shards[0][0]), count);
    }
}

#[test]
fn a_slow_rebalance_excludes_others_and_goes_on_after_any_signal() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [first, second] = [0, 1].map(|n| start(temp.path(), n, 1, &[]).remove(0));
    fill(&first, 2000);
    add(&first, &second);
    // Each key takes it longer than a lease lasts.
    let mut slow = in_background(&first, "rebalance --rate 10b/s");
    slow.says("of 8192 slots");
    refuses(
        &second,
        "move 0 --to shard1",
        exit::LOCKED,
        "another 'kvd shard' command",
    );
    says(&shard(&second, "rebalance --dry-run"), "would move");
    slow.interrupt();
    says(&slow.ends(exit::INTERRUPTED), "repeat the command");
    first.client().asks("SHARD RESERVE free 0", "OK");
    assert!(matches!(slot_counts(&first)[1], 1..8192));
    assert_eq!(status(&first).shards[0].slots[0][0], 0);

    let mut killed = in_background(&first, "rebalance --rate 1kb");
    killed.says(" slots, ");
    drop(killed);
    shard(&second, "rebalance");
    first.client().asks("DBSIZE", "1000");
    second.client().asks("DBSIZE", "1000");
    assert_eq!(
        (slot_counts(&first), key_count(&first)),
        (vec![8192; 2], 2000)
    );
}

#[test]
fn a_rebalance_outlives_the_leaders_and_the_node_that_it_was_given() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut shards = [0, 1].map(|n| start(temp.path(), n, 3, &[QUICK_TIMEOUTS]));
    fill(&shards[0][0], 1000);
    add(&shards[0][0], &shards[1][0]);
    let leaders = [leader(&shards[0]), leader(&shards[1])];
    let mut rebalance = in_background(&shards[0][leaders[0]], "rebalance --rate 30kb");
    rebalance.says("of 8192 slots");
    for (shard, leader) in shards.iter_mut().zip(leaders) {
        shard.remove(leader).kill();
    }
    says(&rebalance.ends(0), "moved 8192 slots");
    let node = &shards[0][0];
    assert_eq!((slot_counts(node), key_count(node)), (vec![8192; 2], 1000));
    assert_eq!(text(Follower::new(node).call(&["GET", "key1"])).len(), 100);
}
