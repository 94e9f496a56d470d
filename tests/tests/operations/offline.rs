//! Backup, restore, disaster recovery and log repair.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::Command;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, assert_equal_replicas, built, cluster, cluster_with, done, kvd, refused,
    shared, text, until, variants,
};

/// The value after a name in what `kvd data verify` and its like print.
fn value(printed: &str, name: &str) -> String {
    let line = printed.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap_or_else(|| panic!("no {name} in {printed}"))
        .trim()
        .to_owned()
}

fn fill(node: &Node, from: usize, to: usize) {
    let mut client = node.client();
    for n in from..to {
        let key = format!("key:{n}");
        assert_eq!(client.call(&["SET", &key, &"x".repeat(n % 97)]), Reply::Ok);
    }
    let expiring = client.call(&["SET", "expiring", "soon", "EX", "10000"]);
    assert_eq!(expiring, Reply::Ok);
}

fn newest_chunk(node: &Node) -> PathBuf {
    let chunks = fs::read_dir(node.dir.join("groups/0/log/chunks")).unwrap();
    let mut chunks: Vec<PathBuf> = chunks.map(|chunk| chunk.unwrap().path()).collect();
    chunks.retain(|chunk| {
        chunk
            .extension()
            .is_some_and(|extension| extension == "wal")
    });
    chunks.sort();
    chunks.pop().expect("a log has a file")
}

#[test]
fn a_node_that_was_killed_before_its_first_checkpoint_serves_after_each_offline_tool() {
    let _shared = shared();
    for (backend, tool) in [("redb", 0), ("redb", 1), ("memory", 1)] {
        let temp = tempfile::tempdir().unwrap();
        let mut node = Node::new(temp.path(), "node0", backend);
        node.start();
        for count in 1..=5 {
            assert_eq!(node.client().call(&["INCR", "n"]), Reply::Int(count));
        }
        node.kill();
        let file = temp.path().join("saved.snap");
        let tools = [
            &["snapshot", "save", text(&file), "--from"][..],
            &["data", "compact"],
        ];
        done(&[tools[tool], &[text(&node.dir)]].concat());
        node.start();
        assert_eq!(node.client().call(&["INCR", "n"]), Reply::Int(6));
        assert!(!node.log().contains("restoring the first membership"));
    }
}

/// The engine itself would return the corrupt data.
#[test]
fn startup_refuses_a_corrupt_page_of_a_small_engine_with_a_remedy() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let value = "v".repeat(100_000);
    assert_eq!(node.client().call(&["SET", "key", &value]), Reply::Ok);
    assert_eq!(node.terminate(), Some(exit::OK));
    let file = node.dir.join("groups/0/engine/gen-1");
    let mut bytes = fs::read(&file).unwrap();
    // Corrupt every copy of the value in the file.
    for page in bytes.chunks_mut(4096) {
        if page.iter().all(|byte| *byte == b'v') {
            page[0] ^= 1;
        }
    }
    fs::write(&file, &bytes).unwrap();
    let addr = format!("--addr={}", node.addr());
    let raft_addr = format!("--raft-addr={}", node.raft_addr());
    let start = [&*addr, &*raft_addr, text(&node.dir)];
    refused(&start, exit::CONFIG, "keep this data directory");
    let verify = ["data", "verify", text(&node.dir)];
    refused(&verify, exit::CONFIG, "backend: redb: ");
}

/// Checks that a command exits quietly when its output is closed early, as by `head`.
fn ends_quietly_unread(args: &[&str]) {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(built().join("kvd"));
    let ended = command.args(args).stdout(writer).output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    let code = ended.status.code();
    assert_eq!((code, &*said), (Some(exit::UNREAD), ""), "{args:?}");
}

#[test]
fn a_backup_of_a_running_cluster_becomes_a_new_cluster_on_any_engine() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "sled", "memory"]);
    fill(&nodes[0], 0, 50);
    let digest = assert_equal_replicas(&nodes);
    let file = temp.path().join("saved.snap");
    let follower = nodes[1].addr();
    let said = done(&["snapshot", "save", text(&file), "--addr", &follower]);
    assert!(said.starts_with("saved "), "{said}");
    done(&["snapshot", "verify", text(&file)]);
    // An existing file is not overwritten.
    let args = ["snapshot", "save", text(&file), "--addr", &follower];
    refused(&args, exit::IO, "exists");
    fill(&nodes[0], 50, 60);

    let old = nodes[0].info("raft_cluster_id").unwrap();
    for backend in variants(&["redb", "memory"], &["sled", "fjall"]) {
        let mut reborn = Node::new(temp.path(), &format!("reborn-{backend}"), backend);
        let dir = reborn.dir.clone();
        let restore = ["snapshot", "restore", text(&file), text(&dir), "--backend"];
        done(&[&restore[..], &[backend]].concat());
        refused(&[&restore[..], &[backend]].concat(), exit::IO, "not empty");
        let verified = done(&["data", "verify", text(&dir)]);
        assert_eq!(value(&verified, "keys"), "51");
        reborn.start();
        assert_eq!(reborn.digest(), digest, "{backend}");
        assert_ne!(reborn.info("raft_cluster_id").unwrap(), old);
        let mut client = reborn.client();
        assert_eq!(client.call(&["GET", "key:50"]), Reply::Null);
        let Reply::Int(left) = client.call(&["TTL", "expiring"]) else {
            panic!("TTL answers a number");
        };
        assert!((1..=10_000).contains(&left), "{left}");
        // It is an ordinary cluster, which an empty node can join.
        let mut second = Node::new(temp.path(), &format!("second-{backend}"), "redb");
        second.start();
        let joined = client.call(&["JOIN", "second", &second.raft_addr()]);
        assert_eq!(joined, Reply::Ok);
        fill(&second, 60, 70);
        assert_equal_replicas(&[reborn, second]);
    }
}

#[test]
fn a_corrupt_backup_is_refused_before_a_directory_is_created() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    fill(&node, 0, 200);
    let file = temp.path().join("saved.snap");
    refused(
        &["snapshot", "save", text(&file), "--from", text(&node.dir)],
        exit::LOCKED,
        "in use by another process",
    );
    assert_eq!(node.terminate(), Some(exit::OK));
    done(&["snapshot", "save", text(&file), "--from", text(&node.dir)]);
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, &bytes).unwrap();
    let dir = temp.path().join("new");
    let args = ["snapshot", "restore", text(&file), text(&dir)];
    refused(&args, exit::CONFIG, "snapshot is refused at byte");
    assert!(!dir.exists());
    fs::write(&file, "no snapshot").unwrap();
    refused(&args, exit::CONFIG, "snapshot is refused at byte 0");
}

#[test]
fn a_survivor_can_force_a_new_cluster_after_quorum_loss() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    for backend in variants(&["redb", "memory"], &["sled", "fjall"]) {
        let root = temp.path().join(backend);
        fs::create_dir(&root).unwrap();
        let mut nodes = cluster_with(&root, &[backend, backend, backend], &[QUICK_TIMEOUTS]);
        fill(&nodes[0], 0, 30);
        let digest = assert_equal_replicas(&nodes);
        for node in &mut nodes {
            node.kill();
        }
        let dir = nodes[1].dir.clone();
        let recover = ["recover", "--force-new-cluster", text(&dir)];
        refused(&["recover", text(&dir)], exit::USAGE, "--force-new-cluster");
        let said = done(&recover);
        assert!(
            said.contains("is the only member of the new cluster"),
            "{said}"
        );
        nodes[1].start();
        until("it leads itself", || {
            nodes[1].info("raft_role").as_deref() == Some("leader")
        });
        assert_eq!(nodes[1].digest(), digest, "{backend}");
        // An old member that turns up again cannot join.
        nodes[0].start();
        let mut client = nodes[1].client();
        let joined = client.call(&["JOIN", "node0", &nodes[0].raft_addr()]);
        assert!(joined.is_error(), "{joined:?}");
        let mut empty = Node::new(&root, "node3", backend).with(&[QUICK_TIMEOUTS]);
        empty.start();
        let joined = client.call(&["JOIN", "node3", &empty.raft_addr()]);
        assert_eq!(joined, Reply::Ok);
        fill(&empty, 30, 40);
    }
}

#[test]
fn an_interrupted_recovery_can_be_repeated() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    fill(&node, 0, 100);
    let digest = node.digest();
    node.kill();
    let recover = ["recover", "--force-new-cluster", text(&node.dir)];
    done(&recover);
    // Simulate an interruption before the last step, with and without the old log.
    for log_is_gone in [false, true] {
        let file = node.dir.join("NODE");
        let identity = fs::read_to_string(&file).unwrap();
        let half = identity.replace("\"rebuilding\": false", "\"rebuilding\": true");
        assert_ne!(identity, half);
        fs::write(&file, half).unwrap();
        let log = node.dir.join("groups/0/log");
        if log_is_gone {
            fs::rename(&log, node.dir.join("groups/0/away")).unwrap();
        }
        let addr = format!("--addr={}", node.addr());
        let raft_addr = format!("--raft-addr={}", node.raft_addr());
        let start = [&*addr, &*raft_addr, text(&node.dir)];
        refused(&start, exit::CONFIG, "is half rebuilt");
        done(&recover);
    }
    node.start();
    assert_eq!(node.digest(), digest);
}

#[test]
fn log_tools_distinguish_corruption_from_a_torn_tail_and_repair_on_request() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    fill(&node, 0, 200);
    let dir = node.dir.clone();
    let verify = ["log", "verify", text(&dir)];
    refused(&verify, exit::LOCKED, "in use by another process");
    node.kill();
    let whole = done(&verify);
    let last: u64 = value(&whole, "last")
        .split(' ')
        .next()
        .unwrap()
        .parse()
        .unwrap();
    let inspected = done(&["log", "inspect", text(&dir)]);
    assert!(inspected.contains(": SET\n"), "{inspected}");
    let mut end = 0;
    for line in done(&["log", "inspect", "--json", text(&dir)]).lines() {
        let record: serde_json::Value = serde_json::from_str(line).unwrap();
        assert!(record["kind"].is_string(), "{line}");
        end = record["offset"].as_u64().unwrap() + record["bytes"].as_u64().unwrap();
    }
    for args in [
        &["log", "inspect", text(&dir)][..],
        &["log", "inspect", "--json", text(&dir)],
        &verify,
        &["data", "verify", text(&dir)],
        &["plugin", "list"],
    ] {
        ends_quietly_unread(args);
    }
    let from = (last - 1).to_string();
    let some = done(&["log", "inspect", "--json", "--from", &from, text(&dir)]);
    assert_eq!(some.lines().count(), 2, "{some}");

    // A torn record.
    let chunk = newest_chunk(&node);
    let before = fs::read(&chunk).unwrap();
    let file = fs::OpenOptions::new().write(true).open(&chunk).unwrap();
    file.write_all_at(&[0, 0, 0, 1, 7, 7, 7], end).unwrap();
    refused(&verify, exit::TORN, "an unfinished record of 7 bytes");
    let said = done(&["log", "repair", "--drop-tail", text(&dir)]);
    assert!(said.starts_with("7 bytes were dropped"), "{said}");
    let (records, zeros) = before.split_at(end as usize);
    assert!(zeros.iter().all(|byte| *byte == 0));
    assert_eq!(fs::read(&chunk).unwrap(), records);
    assert_eq!(done(&verify), whole);

    // Corruption of durable data.
    let mut damaged = records.to_vec();
    let middle = damaged.len() * 3 / 4;
    damaged[middle] ^= 0x40;
    fs::write(&chunk, &damaged).unwrap();
    refused(&verify, exit::CONFIG, "is damaged at byte");
    refused(
        &["log", "repair", "--drop-tail", text(&dir)],
        exit::CONFIG,
        "nothing was changed",
    );
    let addr = format!("--addr={}", node.addr());
    let raft_addr = format!("--raft-addr={}", node.raft_addr());
    refused(
        &[&*addr, &*raft_addr, text(&dir)],
        exit::CONFIG,
        "is damaged",
    );
    let too_late = last.to_string();
    let drop_from = |index: &str| {
        let args = ["log", "repair", "--drop-from", index, text(&dir)];
        kvd(&[&args[..], &["--accept-data-loss"]].concat())
    };
    let output = drop_from(&too_late);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(said.contains("cannot be read"), "{said}");
    let first_lost: u64 = said.split(' ').nth(2).unwrap().parse().unwrap();
    refused(
        &["log", "repair", "--drop-from", "9", text(&dir)],
        exit::USAGE,
        "--accept-data-loss",
    );
    let output = drop_from(&first_lost.to_string());
    assert!(output.status.success(), "{output:?}");
    let repaired = done(&verify);
    assert_eq!(
        value(&repaired, "last").split(' ').next().unwrap(),
        (first_lost - 1).to_string()
    );
    done(&["recover", "--force-new-cluster", text(&dir)]);
    node.start();
    assert_eq!(node.client().call(&["GET", "key:0"]), Reply::bulk(""));
    // The first entries are kvd's own, so key:n was written after entry n.
    let there = format!("key:{}", first_lost / 2);
    let kept = node.client().call(&["EXISTS", &there]);
    assert_eq!(kept, Reply::Int(1), "{there}");
    assert_eq!(node.terminate(), Some(exit::OK));
    done(&["data", "verify", text(&dir)]);
}

#[test]
fn a_member_whose_log_was_shortened_does_not_vote() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(
        temp.path(),
        &["memory", "memory", "memory"],
        &[QUICK_TIMEOUTS],
    );
    fill(&nodes[0], 0, 20);
    assert_equal_replicas(&nodes);
    nodes[2].kill();
    let verified = done(&["log", "verify", text(&nodes[2].dir)]);
    let last = value(&verified, "last");
    let last = last.split(' ').next().unwrap();
    done(&[
        "log",
        "repair",
        "--drop-from",
        last,
        "--accept-data-loss",
        text(&nodes[2].dir),
    ]);
    nodes[2].spawn();
    until("it is refused and says so", || {
        nodes[2].log().contains("this node has stopped serving")
    });
    fill(&nodes[0], 20, 30);
}
