//! `kvd import` from real servers.

mod aof;
mod shards;
mod skip;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::importer::Importer;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, assert_equal_replicas, cluster, cluster_with, done, free_port,
    info_of, leader, refused, shared, text, until,
};

use crate::programs::Redis;

/// Sends inline commands, separated by `; `, and returns the last reply.
fn run(client: &mut Client, line: &str) -> Reply {
    client
        .send_raw((line.replace("; ", "\r\n") + "\r\n").as_bytes())
        .unwrap();
    line.split("; ")
        .fold(Reply::Null, |_, _| client.receive().unwrap())
}

fn write_all_forms(client: &mut Client, prefix: &str) {
    let numbers = String::from_iter((0..600).map(|n| format!("{n} {n} ")));
    for line in include_str!("writes.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
    {
        run(client, &line.replace('@', prefix).replace("...", &numbers));
    }
}

fn strings(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) => items.iter().flat_map(strings).collect(),
        Reply::Bulk(bytes) => vec![bytes.escape_ascii().to_string()],
        Reply::Simple(text) => vec![text.to_string()],
        Reply::Error(_) => Vec::new(),
        other => vec![format!("{other:?}")],
    }
}

/// All keys as ordinary reads show them, which is independent of `--verify`.
fn contents(client: &mut Client) -> BTreeMap<(u8, String), (Vec<String>, bool)> {
    let mut ask = |line: &str| strings(&run(client, line));
    let sorted = |parts: Vec<String>, width| {
        let mut rows = Vec::from_iter(parts.chunks(width).map(|row| row.join(" ")));
        rows.sort();
        rows
    };
    let mut contents = BTreeMap::new();
    for db in (0..16).rev() {
        for key in ask(&format!("SELECT {db}; KEYS *")) {
            let mut read = |line: &str| ask(&line.replace('@', &key));
            let value = match &*read("TYPE @")[0] {
                "string" => read("GET @"),
                "list" => read("LRANGE @ 0 -1"),
                "set" => sorted(read("SMEMBERS @"), 1),
                "hash" => sorted(read("HGETALL @"), 2),
                "zset" => {
                    let number =
                        |part: String| part.parse().map_or(part, |score: f64| format!("{score:e}"));
                    read("ZRANGE @ 0 -1 WITHSCORES")
                        .into_iter()
                        .map(number)
                        .collect()
                }
                _ => {
                    let pending =
                        [read("XPENDING @ g - + 9999"), read("XPENDING @ h - + 9999")].concat();
                    let without_idle = pending
                        .chunks(4)
                        .map(|row| format!("{:?} {}", &row[..2], row[3]));
                    // Redis 8 shows the settings of producers for every stream.
                    let info = read(if key.ends_with("once") {
                        "XINFO STREAM @"
                    } else {
                        "PING"
                    });
                    let producers = info.into_iter().skip_while(|name| name != "idmp-duration");
                    read("XRANGE @ - +")
                        .into_iter()
                        .chain(without_idle)
                        .chain(producers.take(8))
                        .collect()
                }
            };
            let is_persistent = read("TTL @") == ["Int(-1)"];
            contents.insert((db, key), (value, is_persistent));
        }
    }
    contents
}

#[track_caller]
fn assert_equal(source: &mut Client, node: &Node) {
    let (expected, found) = (contents(source), contents(&mut node.client()));
    assert!(expected.len() > 30);
    for key in expected.keys().chain(found.keys()) {
        assert_eq!(found.get(key), expected.get(key), "{key:?}");
    }
}

/// A server with data, a connection to it, and its URL.
fn source(program: &str, dir: &Path) -> (Redis, Client, String) {
    let redis = Redis::start_program(program, dir);
    let (mut client, url) = (
        Client::connect(&redis.addr).unwrap(),
        format!("redis://{}", redis.addr),
    );
    run(&mut client, "CONFIG SET repl-diskless-sync-delay 0");
    write_all_forms(&mut client, "old");
    (redis, client, url)
}

fn imports_by_file_scan_and_replication(program: &str) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let (_redis, mut source, url) = source(program, temp.path());
    run(
        &mut source,
        "CONFIG SET maxmemory-policy allkeys-lfu; SAVE; CONFIG SET maxmemory-policy allkeys-lru",
    );
    let file = temp.path().join("dump.rdb");
    for args in [
        &[text(&file), "--verify"][..],
        &[&url, "--scan", "--replace", "--verify"],
    ] {
        Importer::start(node, args).ends(0);
        assert_equal(&mut source, node);
    }

    let mut importer = Importer::start(node, &[&url, "--replace", "--verify"]);
    importer.says("loaded the snapshot");
    write_all_forms(&mut source, "new");
    if let Reply::Bulk(libraries) = run(&mut source, "FUNCTION DUMP") {
        source.call(&[&b"FUNCTION"[..], b"RESTORE", &libraries, b"FLUSH"]);
    }
    assert_eq!(node.client().call(&["IMPORT", "CUTOVER"]), Reply::Ok);
    importer.ends(0);
    assert_equal(&mut source, node);
    for line in [
        "FCALL oldf 0",
        "FCALL newf 0",
        "HPEXPIRETIME oldh FIELDS 2 a b",
        "HPEXPIRETIME newH FIELDS 1 7",
        "PEXPIRETIME newe",
    ] {
        let expected = run(&mut source, line);
        assert!(
            expected.is_error() || expected == run(&mut node.client(), line),
            "{line}"
        );
    }
}

#[test]
fn redis_6_2_is_imported() {
    imports_by_file_scan_and_replication("redis-server-6");
}

#[test]
fn redis_7_0_is_imported() {
    imports_by_file_scan_and_replication("redis-server");
}

#[test]
fn redis_8_is_imported() {
    imports_by_file_scan_and_replication("redis-server-8");
}

#[test]
fn redis_8_is_followed_below_the_level_of_its_commands() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb").with(&["--max-feature-level", "6"]);
    node.start();
    let (_redis, mut source, url) = source("redis-server-8", temp.path());
    let mut importer = Importer::start(&node, &[&url, "--verify"]);
    importer.says("loaded the snapshot");
    write_all_forms(&mut source, "new");
    assert_eq!(node.client().call(&["IMPORT", "CUTOVER"]), Reply::Ok);
    assert!(importer.ends(0).contains("no differences"));
    for line in ["DELEX newa", "XTRIM news MAXLEN 0 ACKED"] {
        let refusal = format!("{:?}", run(&mut node.client(), line));
        assert!(refusal.contains("needs feature level 7"), "{refusal}");
    }
}

#[test]
fn valkey_9_is_imported() {
    imports_by_file_scan_and_replication("valkey-server");
}

#[test]
fn redis_to_kvd_to_redis_keeps_the_digest() {
    let _shared = shared();
    let (temp, back) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let node = &cluster(temp.path(), &["redb"])[0];
    let (_redis, mut source, _) = source("redis-server", temp.path());
    let digest = run(&mut source, "DEBUG POPULATE 1000; SAVE; DEBUG DIGEST");
    for (command, dir) in [("import", &temp), ("export", &back)] {
        done(&[
            command,
            text(&dir.path().join("dump.rdb")),
            "--addr",
            &node.addr(),
        ]);
    }
    let second = Redis::start(back.path());
    assert!(!digest.is_error());
    assert_eq!(
        run(&mut Client::connect(&second.addr).unwrap(), "DEBUG DIGEST"),
        digest
    );
}

#[test]
fn a_redis_under_load_is_followed_through_failures_and_cut_over() {
    const LOAD: &str = "INCR n; RPUSH log #; LTRIM log -300 -1; SADD set # -#; SPOP set; ZINCRBY zset 1 a; \
        SET brief# 1 PX 5; SET kept 1 PX 50 NX; PERSIST kept; APPEND kept x; XADD olds * n #; \
        XREADGROUP GROUP g c STREAMS olds >; MULTI; HINCRBY hash a 1; SELECT 1; DECR n; SELECT 0; EXEC";
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb"; 3], &[QUICK_TIMEOUTS]);
    let (redis, mut source, url) = source("redis-server", temp.path());
    let (mut writer, (running, stop)) =
        (Client::connect(&redis.addr).unwrap(), mpsc::channel::<()>());
    let load = std::thread::spawn(move || {
        for n in (0_u64..).take_while(|_| stop.try_recv() == Err(TryRecvError::Empty)) {
            run(&mut writer, &LOAD.replace('#', &n.to_string()));
            // A constant rate would outrun a debug build on a busy machine.
            std::thread::sleep(Duration::from_millis(10 + n / 2));
        }
    });
    let catch_up =
        |source: &mut Client| assert_eq!(run(source, "INCR waits; WAIT 1 50000"), Reply::Int(1));
    let old = leader(&nodes);
    let importer = Importer::start(&nodes[old], &[&url]);
    until("the importer is a replica", || {
        info_of(&redis.addr, "sync_full").unwrap() == "1"
    });
    catch_up(&mut source);

    drop(importer);
    run(
        &mut source,
        "CLIENT KILL TYPE replica; DEBUG CHANGE-REPL-ID",
    );
    let mut importer = Importer::start(&nodes[old], &[&url]);
    importer.says("loading a new snapshot");
    catch_up(&mut source);
    nodes[old].kill();
    catch_up(&mut source);
    run(&mut source, "CLIENT KILL TYPE replica");
    catch_up(&mut source);
    drop(importer);
    nodes[old].start();
    let mut importer = Importer::start(&nodes[old], &[&url, "--replace", "--verify"]);
    importer.says("resumed at offset");

    drop(running);
    load.join().unwrap();
    done(&["import", "--cutover", "--addr", &nodes[old].addr()]);
    assert!(importer.ends(0).contains("no differences"));
    assert_eq!(info_of(&redis.addr, "sync_full").unwrap(), "2");
    assert_equal(&mut source, &nodes[old]);
    assert_equal_replicas(&nodes);
}

#[test]
fn a_source_that_forbids_psync_is_copied_by_scan() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let (redis, mut source, _) = source("redis-server", temp.path());
    run(
        &mut source,
        "ACL SETUSER ann on >hunter/2 ~* +@all -@dangerous",
    );
    let url = format!("redis://ann:hunter%2F2@{}", redis.addr);
    let expect = |flags: &[&str], code, part| {
        let output = Importer::start(node, &[&[&*url], flags].concat()).ends(code);
        assert!(
            output.contains(part) && !output.contains("hunter"),
            "{output}"
        );
    };
    expect(&[], 78, "--scan");
    expect(&["--dry-run"], 0, "everything fits");
    expect(&["--scan"], 0, "not a point-in-time copy");
    expect(&["--verify"], 0, "no differences");
    run(&mut node.client(), "SELECT 7; SET surplus 1");
    expect(
        &["--verify"],
        1,
        "key \"surplus\" in database 7: only in kvd",
    );
}

#[test]
fn a_source_that_forbids_function_dump_is_verified_and_cut_over() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let (_redis, mut source, url) = source("redis-server", temp.path());
    run(&mut source, "ACL SETUSER default -function");
    let output = Importer::start(node, &[&url, "--verify", "--cutover"]).ends(0);
    assert!(output.contains("functions are not compared"), "{output}");
    assert_eq!(run(&mut node.client(), "FCALL oldf 0"), Reply::Int(7));
}

#[test]
fn a_source_with_tls_and_a_password_is_followed() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let (_redis, mut source, _) = source("redis-server", temp.path());
    let (authority, port) = (kvd_tests::tls::authority(), free_port());
    let (server, client) = (authority.server(), authority.client());
    let write = |name: &str, contents: String| {
        std::fs::write(temp.path().join(name), contents).unwrap();
        text(&temp.path().join(name)).to_owned()
    };
    write("server.pem", server.cert + &server.key);
    let flags = [
        format!("rediss://127.0.0.1:{port}"),
        format!(
            "--source-password-file={}",
            write("password", "hunter2\n".into())
        ),
        format!(
            "--source-tls-ca-cert-file={}",
            write("ca.pem", authority.pem())
        ),
        format!(
            "--source-tls-cert-file={}",
            write("client.pem", client.cert + &client.key)
        ),
        "--cutover".into(),
    ];
    let settings = format!(
        "CONFIG SET requirepass hunter2 tls-cert-file server.pem tls-key-file server.pem \
         tls-ca-cert-file ca.pem; CONFIG SET tls-port {port}"
    );
    assert_eq!(run(&mut source, &settings), Reply::Ok);
    Importer::start(node, &flags.each_ref().map(String::as_str)).ends(0);
    assert_equal(&mut source, node);
}

/// A primary with data, and its replica with a connection and its URL.
fn replicated(dir: &Path) -> (Redis, Redis, Client, String) {
    let (primary, mut client, _) = source("redis-server", dir);
    run(&mut client, "CONFIG SET repl-ping-replica-period 1");
    let replica = Redis::start(dir);
    let mut client = Client::connect(&replica.addr).unwrap();
    run(&mut client, "CONFIG SET repl-diskless-sync-delay 0");
    run(
        &mut client,
        &format!("REPLICAOF {}", primary.addr.replace(':', " ")),
    );
    await_link(&replica, "up");
    let url = format!("redis://{}", replica.addr);
    (primary, replica, client, url)
}

fn await_link(replica: &Redis, status: &str) {
    until(status, || {
        info_of(&replica.addr, "master_link_status").unwrap() == status
    });
}

const LINK_DOWN: &str = "link to its primary is down";

#[test]
fn a_replica_is_cut_over_or_scanned_only_while_it_has_its_link() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let (primary, replica, mut client, url) = replicated(temp.path());
    let mut writer = Client::connect(&primary.addr).unwrap();
    let mut set_link = |status, password| {
        run(
            &mut client,
            &format!("CONFIG SET masterauth '{password}'; CLIENT KILL TYPE master"),
        );
        await_link(&replica, status);
    };
    run(&mut writer, "CONFIG SET requirepass right");
    set_link("down", "wrong");
    for flags in [
        &["--cutover"][..],
        &["--scan"],
        &["--scan", "--verify"],
        &["--dry-run"],
    ] {
        let output = Importer::start(node, &[&[&*url], flags].concat()).ends(78);
        assert!(output.contains(LINK_DOWN), "{output}");
    }
    assert_eq!(run(&mut node.client(), "DEL k; DBSIZE"), Reply::Int(0));

    set_link("up", "right");
    let mut importer = Importer::start(node, &[&url]);
    importer.says("loaded the snapshot");
    set_link("down", "wrong");
    write_all_forms(&mut writer, "new");
    let cutover = ["import", "--cutover", "--addr", &node.addr()];
    refused(&cutover, 78, LINK_DOWN);
    refused(
        &["import", &url, "--verify", "--addr", &node.addr()],
        78,
        LINK_DOWN,
    );
    importer.says("refused the cutover");
    assert_eq!(
        run(&mut node.client(), "DEL k").error_prefix(),
        Some("READONLY")
    );

    set_link("up", "right");
    done(&cutover);
    importer.ends(0);
    assert_equal(&mut writer, node);
}

#[test]
fn a_replica_whose_primary_is_silent_is_cut_over_only_after_its_promotion() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let (primary, _replica, mut client, url) = replicated(temp.path());
    let mut importer = Importer::start(node, &[&url]);
    importer.says("loaded the snapshot");
    primary.pause();
    // The replica reads what is still in its socket.
    run(&mut client, "PING; PING");
    assert_eq!(run(&mut node.client(), "IMPORT CUTOVER"), Reply::Ok);
    importer.says("waiting until it hears from its primary");
    run(&mut client, "CONFIG SET repl-timeout 3");
    importer.says("refused the cutover");

    run(
        &mut client,
        "CONFIG SET repl-timeout 60; REPLICAOF NO ONE; SET promoted 1",
    );
    importer.says("resumed at offset");
    done(&["import", "--cutover", "--addr", &node.addr()]);
    importer.ends(0);
    assert_equal(&mut client, node);
}
