//! `kvd import` from generated files and from a scripted primary. tests/interop has the real servers.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};

use kvd_core::rdb::export::ChecksumWriter;
use kvd_tests::importer::Importer;
use kvd_tests::{
    Node, PATIENCE, QUICK_TIMEOUTS, assert_equal_replicas, cluster, cluster_with, done, free_port,
    join, kvd, leader, request, shared, text, until,
};

use crate::dialogue::{Dialogue as _, shown};

pub(crate) fn length(len: usize) -> Vec<u8> {
    [&[0x80][..], &(len as u32).to_be_bytes()].concat()
}

pub(crate) fn sized(text: &str) -> Vec<u8> {
    [&length(text.len()), text.as_bytes()].concat()
}

pub(crate) fn string(key: &str, value: &str) -> Vec<u8> {
    [vec![0], sized(key), sized(value)].concat()
}

/// A list of `count` numbers of 1,000 digits.
pub(crate) fn list(key: &str, count: usize) -> Vec<u8> {
    let elements = Vec::from_iter((0..count).map(|n| sized(&format!("{n:01000}"))));
    [vec![1], sized(key), length(count), elements.concat()].concat()
}

pub(crate) fn rdb(records: &[&[u8]]) -> Vec<u8> {
    let body = [b"REDIS0010", &records.concat()[..], b"\xff"].concat();
    let mut writer = ChecksumWriter::new(std::io::sink());
    writer.write_all(&body).unwrap();
    [&body[..], &writer.checksum()].concat()
}

/// Imports `file`, and expects an exit code and these parts of the output.
#[track_caller]
pub(crate) fn import(node: &Node, file: &[u8], flags: &[&str], code: i32, parts: &[&str]) {
    let path = node.dir.with_extension("rdb");
    std::fs::write(&path, file).unwrap();
    let output = Importer::start(node, &[&[text(&path)], flags].concat()).ends(code);
    assert!(
        parts.iter().all(|part| output.contains(part)),
        "{parts:?}: {output}"
    );
}

pub(crate) fn await_import(node: &Node, part: &str) {
    until(part, || {
        shown(&node.client().call(&["IMPORT", "STATUS"])).contains(part)
    });
}

/// Waits until at least `step` steps of the import are applied.
fn await_step(node: &Node, step: u64) {
    until("the import advances", || {
        let status = shown(&node.client().call(&["IMPORT", "STATUS"]));
        let mut words = status.split(' ').skip_while(|word| *word != "sequence");
        words.nth(1).and_then(|word| word.parse().ok()) >= Some(step)
    });
}

#[test]
fn old_encodings_are_read_and_a_wrong_stream_length_is_corrected() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    // A sorted set with text scores, and an empty stream that claims three entries.
    let file = rdb(&[
        b"\x03\x01z\x02\x01a\x031.5\x01b\xff",
        b"\x0f\x01s\0\x03\x05\0\0",
    ]);
    let warning =
        "warning: key \"s\" in database 0: the stream has 0 entries, but its stored length is 3";
    import(node, &file, &["--verify"], 0, &[warning, "no differences"]);
    node.client().asks(
        "ZRANGE z 0 -1 WITHSCORES; XLEN s; TYPE s",
        "[b -inf a 1.5]; 0; stream",
    );
}

#[test]
fn bad_input_is_located_and_leaves_the_target_as_it_was() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb").with(&["--max-entry-bytes", "2048"]);
    node.start();
    node.client().asks("SET old 1", "OK");
    let (before, good) = (
        node.digest(),
        rdb(&[&list("l", 600), &string("last", "value")]),
    );
    let mut flipped = good.clone();
    flipped[100] ^= 1;
    let module = b"\x07\x03doc\x81\x4d\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x00";
    let (long_value, long_key) = (
        string("big", &"v".repeat(3000)),
        string(&"k".repeat(3000), ""),
    );
    let library = [vec![245], sized("#!lua name=broken\n(")].concat();
    for (file, message) in [
        (
            good[..good.len() - 11].to_vec(),
            "key \"last\" in database 0: unexpected end",
        ),
        (flipped, "the checksum is wrong"),
        (
            [rdb(&[]), request(&["DEL", "k"])].concat(),
            "append-only file",
        ),
        (b"REDIS0099".to_vec(), "unknown RDB version 99"),
        (Vec::new(), "not an RDB file"),
        (
            rdb(&[module]),
            "key \"doc\" in database 0: the module type TeJSON-RL",
        ),
        (
            rdb(&[b"\x63\x01\x1b"]),
            "key \"\\x1b\" in database 0: type 99",
        ),
        (
            rdb(&[b"\x00\x01k\x81\x7f\xff\xff\xff\xff\xff\xff\xff"]),
            "unexpected end",
        ),
        (rdb(&[b"\x02\x01s\x02\x01a\x01a"]), "offset 9, key \"s\""),
        (rdb(&[&long_value]), "longer than 2048 bytes"),
        (rdb(&[&library]), "offset 9: library \"#!lua name=broken\""),
    ] {
        import(
            &node,
            &file,
            &["--replace"],
            78,
            &["offset ", message, "the cluster is unchanged"],
        );
    }
    import(&node, &good, &[], 78, &["has data", "--replace"]);
    let misfits = rdb(&[
        &library,
        module,
        &long_value,
        &long_key,
        &string("a", ""),
        b"\xfe\x10",
        &string("b", ""),
    ]);
    let listed = [
        "broken",
        "\"doc\"",
        "\"big\"",
        "\"kkk",
        "database 16",
        "keys: 1 ",
        "fit: 5",
    ];
    import(&node, &misfits, &["--dry-run"], 1, &listed);
    import(&node, &good, &["--dry-run"], 0, &["everything fits"]);
    assert_eq!(node.digest(), before);
    node.client().asks("INCR old", "2");

    let larger_than_an_entry = rdb(&[&list("l", 1500)]);
    import(
        &node,
        &larger_than_an_entry,
        &["--replace", "--verify"],
        0,
        &["no differences"],
    );
}

#[test]
fn the_base_of_an_append_only_file_needs_a_flag() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    for field in ["aof-base", "aof-preamble"] {
        let file = |value| rdb(&[b"\xfa", &sized(field), &[0xc0, value], &string("k", "v")]);
        let refused = |flags| {
            import(
                node,
                &file(1),
                flags,
                78,
                &["append-only", "--allow-aof-base"],
            )
        };
        for flags in [&[][..], &["--dry-run"], &["--verify"], &["--replace"]] {
            refused(flags);
        }
        node.client().asks("EXISTS k", "0");
        let insist = ["--allow-aof-base", "--verify"];
        import(
            node,
            &file(1),
            &insist,
            0,
            &["lacks every write", "no differences"],
        );
        refused(&["--verify"]);
        import(node, &file(0), &["--replace"], 0, &["keys: 1 "]);
        node.client().asks("DEL k", "1");
    }
}

#[test]
fn replace_swaps_keys_and_functions_and_verify_finds_differences() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let code = |name| {
        format!("#!lua name={name}\nredis.register_function('{name}', function() return 7 end)")
    };
    let (mut client, mut watcher, mut waiter) = (node.client(), node.client(), node.client());
    client.call(&["FUNCTION", "LOAD", &code("old")]);
    client.asks("ACL SETUSER ann on >pw +@all ~*", "OK");
    watcher.asks("SELECT 3; SET old 1; WATCH old", "OK; OK; OK");
    waiter.say("BLPOP nothing 0");
    until("the client waits", || {
        node.info_number("blocked_clients") == 1
    });
    let expired = [&b"\xfc\x01\0\0\0\0\0\0\0"[..], &string("gone", "")].concat();
    let keys = ["a", "b", "c"].map(|key| string(key, "1")).concat();
    let file = rdb(&[&[245], &sized(&code("new")), &expired, &keys]);
    import(
        node,
        &file,
        &["--replace", "--verify"],
        0,
        &["keys: 3 ", "left out: 1", "no differences"],
    );
    watcher.asks("MULTI; SET x y; EXEC; DBSIZE", "OK; QUEUED; *nil; 0");
    client.asks(
        "AUTH ann pw; FCALL new 0; FCALL old 0; RPUSH nothing x",
        "OK; 7; -ERR; 1",
    );
    waiter.hears("[nothing x]");

    client.asks(
        "INCR a; EXPIRE b 999; RENAME c d; FUNCTION FLUSH",
        "2; 1; OK; OK",
    );
    let found = [
        "values differ",
        "TTLs differ",
        "missing in kvd",
        "only in kvd: 1",
        "differences: 5",
    ];
    import(node, &file, &["--verify"], 1, &found);
}

#[test]
fn staged_keys_survive_a_snapshot_transfer_a_failover_and_a_restart() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = ["--max-log-bytes", "100000", "--follower-writes", "redirect"];
    let mut nodes = [0, 1, 2].map(|n| {
        Node::new(temp.path(), &format!("node{n}"), "redb")
            .with(&[QUICK_TIMEOUTS])
            .with(&flags)
    });
    join(&mut nodes);
    let old = leader(&nodes);
    let (late, other) = ((old + 1) % 3, (old + 2) % 3);
    nodes[late].kill();
    let file = rdb(&[
        b"\xfc\0\0\0\0\0\x04\0\0",
        &string("s", "1"),
        b"\xfe\x05",
        &list("l", 3000),
    ]);
    let mut importer = Importer::start(&nodes[other], &["/dev/stdin"]);
    importer.feed(&file[..2_200_000]);
    await_step(&nodes[old], 2);
    let missed = nodes[old].info_number("raft_applied_index");
    // An absent member holds back one purge, so the log must keep growing. Refused writes are logged.
    let filler = "x".repeat(40_000);
    until("the log is purged", || {
        // After an election on a busy machine the filler goes through the other node.
        for n in [old, other] {
            nodes[n].client().call(&["SET", "filler", &filler]);
        }
        [old, other]
            .iter()
            .all(|n| nodes[*n].info_number("raft_purged_index") > missed)
    });
    nodes[late].start();
    assert_equal_replicas(&nodes);
    let old = leader(&nodes);
    nodes[old].client().asks("DBSIZE", "0");
    nodes[old].kill();
    importer.feed(&file[2_200_000..]);
    nodes[old].start();
    importer.ends(0);

    assert_equal_replicas(&nodes);
    nodes[late]
        .client()
        .asks("READONLY; DBSIZE; SELECT 5; LLEN l", "OK; 1; OK; 3000");
    import(&nodes[late], &file, &["--verify"], 0, &["no differences"]);
}

#[test]
fn abort_restores_writes_and_expiry_after_a_dead_import() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &mut cluster(temp.path(), &["redb"])[0];
    node.client()
        .asks("SET old 1; SET brief 1 PX 1000", "OK; OK");
    let mut importer = Importer::start(node, &["/dev/stdin", "--replace"]);
    importer.feed(&rdb(&[&list("l", 900)])[..800_000]);
    await_step(node, 2);
    drop(importer);
    node.client().asks(
        "GET old; DEL old; FLUSHALL; FUNCTION LOAD x",
        "1; -READONLY; -READONLY; -READONLY",
    );
    node.client()
        .asks("EVAL \"return redis.call('DEL','old')\" 0", "-READONLY");
    import(
        node,
        &rdb(&[]),
        &["--replace"],
        78,
        &["in progress", "--abort"],
    );
    until("the key is due", || {
        shown(&node.client().call(&["DBSIZE"])) == "1"
    });

    assert!(done(&["import", "--abort", "--addr", &node.addr()]).contains("discarded"));
    until("the key is removed", || {
        node.info_number("expired_keys") == 1
    });
    // A flush must not take the id of a discarded space.
    node.client()
        .asks("INCR old; FLUSHALL; KEYS *", "2; OK; []");
    assert!(done(&["import", "--abort", "--addr", &node.addr()]).contains("no import"));
    node.terminate();
    done(&["data", "verify", text(&node.dir)]);
}

#[test]
fn the_importer_gets_no_stale_reply_where_reads_are_local() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb"; 2], &[QUICK_TIMEOUTS]);
    assert_equal_replicas(&nodes);
    let old = leader(&nodes);
    nodes[old].kill();
    let mut client = nodes[1 - old].client();
    client.asks("CONFIG SET read-level local", "OK");
    client.asks(
        "IMPORT STATUS; IMPORT DIGEST 0 0 k",
        "-CLUSTERDOWN; -CLUSTERDOWN",
    );
}

#[test]
fn credentials_are_not_printed() {
    let _shared = shared();
    let addr = format!("127.0.0.1:{}", free_port());
    let [good, scheme, slash] =
        ["redis://", "http://", "redis:/"].map(|start| format!("{start}ann:hunter2@{addr}"));
    for args in [&[&*good][..], &[&scheme], &[&slash], &["dump.rdb", &good]] {
        let output = kvd(&[&["import", "--addr", &addr], args].concat());
        assert!(
            !output.status.success() && !format!("{output:?}").contains("hunter2"),
            "{output:?}"
        );
    }
}

/// A server that refuses every command, and hands over the connections that send PSYNC.
fn primary() -> (String, Receiver<(String, TcpStream)>) {
    primary_with(|_| None)
}

/// The same, except for the requests to which `reply` gives one.
pub(super) fn primary_with(
    reply: fn(&str) -> Option<String>,
) -> (String, Receiver<(String, TcpStream)>) {
    let (listener, (sender, replicas)) =
        (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let url = format!("redis://{}", listener.local_addr().unwrap());
    let serve = move |socket: TcpStream| {
        let mut lines = BufReader::new(&socket).lines().map_while(Result::ok);
        loop {
            let count: usize = lines.next()?[1..].parse().ok()?;
            let args = Vec::from_iter((0..count).filter_map(|_| lines.nth(1))).join(" ");
            if args.starts_with("PSYNC") {
                return sender.send((args, socket)).ok();
            }
            let reply = reply(&args).unwrap_or_else(|| "-ERR unknown command\r\n".to_owned());
            (&socket).write_all(reply.as_bytes()).ok()?;
        }
    };
    std::thread::spawn(move || {
        for (socket, serve) in listener.incoming().flatten().zip(std::iter::repeat(serve)) {
            std::thread::spawn(move || serve(socket));
        }
    });
    (url, replicas)
}

#[test]
fn a_stream_that_breaks_anywhere_is_applied_exactly_once() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, (url, replicas)) = (&cluster(temp.path(), &["redb"])[0], primary());
    let answer = |expected: &str, parts: &[&[u8]]| {
        let (request, mut socket) = replicas.recv_timeout(PATIENCE).unwrap();
        assert_eq!(request, expected);
        socket.write_all(&parts.concat()).unwrap();
        socket
    };
    let close = |socket: &TcpStream| socket.shutdown(std::net::Shutdown::Write).unwrap();
    let incr = request(&["INCR", "n"]);
    let transaction = [request(&["MULTI"]), incr.repeat(2), request(&["EXEC"])].concat();
    // A replica's snapshot names the database of its stream. The key has expired.
    let file = rdb(&[
        b"\xfa",
        &sized("repl-stream-db"),
        b"\xc0\x02\xfe\x02\xfc\x01\0\0\0\0\0\0\0",
        &string("n", "0"),
    ]);
    let header = format!("\n+FULLRESYNC a 100\r\n\n${}\r\n", file.len());
    let first = [incr.clone(), request(&["PERSIST", "n"])].concat();
    let offset = 100 + first.len();

    let mut importer = Importer::start(node, &[&url]);
    answer(
        "PSYNC ? -1",
        &[
            b"+FULLRESYNC z 5\r\n$999\r\nREDIS0010",
            &string("stale", ""),
        ],
    );
    let link = answer(
        "PSYNC ? -1",
        &[header.as_bytes(), &file, &first, &transaction[..40]],
    );
    close(&link);
    let _link = answer(
        &format!("PSYNC a {}", offset + 41),
        &[b"+CONTINUE b\r\n", &transaction[40..60]],
    );
    await_import(node, &format!("position b {offset} 2"));
    node.client().asks("DBSIZE; SELECT 2; GET n", "0; OK; 1");
    importer.interrupt();
    importer.says("repeat the command to resume");
    importer.ends(130);

    let resume = format!("PSYNC b {}", offset + 1);
    let importer = Importer::start(node, &[&url]);
    let _link = answer(
        &resume,
        &[b"+CONTINUE\r\n", &request(&["TS.ADD", "doc", ".", "1"])],
    );
    assert!(
        importer
            .ends(78)
            .contains("\"TS.ADD\" \"doc\" in database 2")
    );

    let importer = Importer::start(node, &[&url, "--cutover"]);
    let _link = answer(&resume, &[b"+CONTINUE\r\n", &transaction]);
    importer.ends(0);
    node.client().asks("SELECT 2; INCR n", "OK; 4");
}
