//! `kvd export` and SYNC. The interop tests load the files into Redis and Valkey.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, thread};

use kvd::exit;
use kvd_tests::{
    Node, built, cluster, done, files_below, refused, shared, stop_process, text, until,
};
use rustix::process::{Pid, Signal, kill_process};

use crate::commands::data_types::write_every_type;
use crate::dialogue::Dialogue as _;

fn export(node: &Node, file: &Path) -> (String, Vec<u8>) {
    let said = done(&["export", text(file), "--addr", &node.addr()]);
    (said, fs::read(file).unwrap())
}

fn after<'a>(file: &'a [u8], part: &[u8]) -> &'a [u8] {
    let at = file.windows(part.len()).position(|window| window == part);
    &file[at.unwrap() + part.len()..]
}

fn spooled_files(node: &Node) -> usize {
    fs::read_dir(node.dir.join("groups/0/snapshots"))
        .unwrap()
        .count()
}

#[test]
fn every_member_exports_one_point_in_time_under_writes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "fjall", "sled"]);
    write_every_type(&nodes[0]);
    let (mut client, mut round) = (nodes[0].client(), 0);
    let mut write = || {
        round += 1;
        client.asks(
            &format!("MULTI; SELECT 0; SET first v{round:07}; SELECT 9; SETEX second 9000 v{round:07}; EXEC"),
            "OK; QUEUED; QUEUED; QUEUED; QUEUED; [OK OK OK OK]",
        );
        format!("v{round:07}")
    };
    for node in &nodes {
        let acknowledged = write();
        let (said, file) = thread::scope(|scope| {
            let exporting = scope.spawn(|| export(node, &temp.path().join("dump.rdb")));
            while !exporting.is_finished() {
                write();
            }
            exporting.join().unwrap()
        });
        for fact in ["keys: 8 (1 with a TTL)", "databases: 3", "Redis 7.4"] {
            assert!(said.contains(fact), "{said}");
        }
        let first = &after(&file, b"first\x08")[..8];
        assert_eq!(first, &after(&file, b"second\x08")[..8]);
        assert!(first >= acknowledged.as_bytes());
    }
}

#[test]
fn a_stalled_download_blocks_nothing_and_its_file_goes_with_the_client() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let (mut client, mut stalled) = (node.client(), node.client());
    client.asks("SETRANGE large 19999999 x", "20000000");
    stalled.asks("REPLCONF rdb-only 1; SYNC", "OK");
    until("the file is spooled", || spooled_files(node) == 1);
    client.asks("FLUSHALL", "OK");
    let (said, file) = export(node, &temp.path().join("dump.rdb"));
    assert!(
        said.contains("keys: 0") && file.starts_with(b"REDIS0010"),
        "{said}"
    );
    client.asks("COMPACT", "OK");
    drop(stalled);
    until("the file is removed", || spooled_files(node) == 0);
}

#[test]
fn the_handshake_of_a_replica_gets_no_file() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    cluster(temp.path(), &["memory"])[0].client().asks(
        "REPLCONF listening-port 1; REPLCONF capa eof capa psync2; PSYNC ? -1; SYNC",
        "-ERR; OK; -ERR; -ERR",
    );
}

#[test]
fn an_export_needs_the_password_and_disk_space() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb").with(&["--min-free-bytes", "900000gb"]);
    node.start();
    node.client().asks("CONFIG SET requirepass secret", "OK");
    let (file, addr) = (temp.path().join("dump.rdb"), node.addr());
    let args = [
        "export",
        text(&file),
        "--addr",
        &addr,
        "--password",
        "secret",
    ];
    refused(&args[..4], exit::CONFIG, "NOAUTH");
    refused(&args, exit::CONFIG, "too little disk space");
    assert!(!file.exists() && spooled_files(&node) == 0);
}

#[test]
fn a_failed_download_keeps_the_previous_file() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("dump.rdb");
    fs::write(&file, "previous").unwrap();
    for (answer, code, message) in [
        (
            "\n\n$17\r\nREDIS001012345678",
            exit::CONFIG,
            "wrong checksum",
        ),
        ("$999999999999\r\nREDIS0010", exit::IO, "closed before"),
        ("$x\r\n", exit::CONFIG, "unexpected answer"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        thread::spawn(move || {
            let mut stream = &listener.accept().unwrap().0;
            let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
            for (last_word, reply) in [("summary", "+OK\r\n"), ("SYNC", answer)] {
                assert!(lines.any(|line| line == last_word));
                stream.write_all(reply.as_bytes()).unwrap();
            }
        });
        refused(&["export", text(&file), "--addr", &addr], code, message);
        assert_eq!(fs::read(&file).unwrap(), b"previous");
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
    }
}

#[test]
fn an_export_goes_on_after_it_was_stopped_and_continued() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["memory"]);
    nodes[0].client().asks("SET a 1", "OK");
    let (_, whole) = export(&nodes[0], &temp.path().join("whole.rdb"));
    let (head, tail) = whole.split_at(9);

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("dump.rdb");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let tool = Command::new(built().join("kvd"))
        .args(["export", text(&file), "--addr", &addr])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stream = &listener.accept().unwrap().0;
    drop(listener);
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    let length = format!("${}\r\n", whole.len());
    for (last_word, reply) in [("summary", "+OK\r\n"), ("SYNC", &length)] {
        assert!(lines.any(|line| line == last_word));
        stream.write_all(reply.as_bytes()).unwrap();
    }
    stream.write_all(head).unwrap();
    until("the tool waits for the rest", || {
        let has_head = files_below(folder.path())
            .iter()
            .any(|partial| fs::read(partial).unwrap() == head);
        let status = fs::read_to_string(format!("/proc/{}/status", tool.id())).unwrap();
        has_head && status.contains("(sleeping)")
    });
    stop_process(&tool);
    kill_process(Pid::from_child(&tool), Signal::CONT).unwrap();
    stream.write_all(tail).unwrap();
    let output = tool.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    assert_eq!(fs::read(&file).unwrap(), whole);
}
