//! `kvd export` and SYNC. The interop tests load the files into Redis and Valkey.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::{fs, thread};

use kvd::exit;
use kvd_tests::{Node, cluster, done, refused, shared, text, until};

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
