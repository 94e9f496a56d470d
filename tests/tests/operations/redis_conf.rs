//! Starting from a redis.conf, as the executable does it.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{Client, Node, built, done, free_port, refused, shared, text, tls, until};

use crate::dialogue::Dialogue as _;
use crate::operations::settings::{Process, kvd_in, log};

/// Writes `dir/redis.conf` with free ports on loopback and `more`. Returns the client address.
pub(crate) fn write_conf(dir: &Path, more: &str) -> String {
    let (port, raft) = (free_port(), free_port());
    let text = format!("bind 127.0.0.1\nport {port}\nraft-addr 127.0.0.1:{raft}\n{more}\n");
    fs::write(dir.join("redis.conf"), text).unwrap();
    format!("127.0.0.1:{port}")
}

/// Runs a line of `sh` in `dir`, with kvd on the path. It must succeed.
#[track_caller]
fn shell(dir: &Path, line: &str) -> String {
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", line])
        .current_dir(dir)
        .env("PATH", built());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_redis_conf_starts_a_standalone_node_with_its_files() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (dir, port) = (temp.path(), free_port().to_string());
    fs::create_dir(dir.join("db")).unwrap();
    write_conf(
        dir,
        "bind 127.0.0.1 127.0.0.2 -::1\ndir db\nlogfile r.log\npidfile r.pid\ndaemonize yes\n\
         appendonly yes\nrequirepass \"a b\"\nhash-max-ziplist-entries 7",
    );
    let mut command = kvd_in(dir, &format!("redis.conf --port {port} --save 60 1"));
    let node = Process::serving(&mut command, &format!("127.0.0.2:{port}"));
    let mut client = node.client();
    client.asks("GET a; AUTH \"a b\"; SET a 1", "-NOAUTH; OK; OK");
    client.asks("CLUSTER SLOTS", "-ERR");
    client.asks(
        "CONFIG GET hash-max-listpack-entries",
        "[hash-max-listpack-entries 7]",
    );
    let read = |name: &str| fs::read_to_string(dir.join("db").join(name)).unwrap();
    assert_eq!(read("r.pid"), format!("{}\n", node.pid()));
    assert_eq!(read("r.log").matches("appendonly").count(), 1);
    for port_flag in ["--port", "-p"] {
        for command in ["status", "member list"] {
            shell(
                dir,
                &format!("kvd {command} --config redis.conf {port_flag} {port}"),
            );
        }
    }
    fs::rename(dir.join("db/r.log"), dir.join("rotated")).unwrap();
    assert_eq!(node.terminate(), Some(exit::OK));
    assert!(read("r.log").contains("bye") && !log(dir).contains("bye"));
    assert!(dir.join("db/NODE").exists() && !dir.join("db/r.pid").exists());
}

#[test]
fn a_refused_directive_creates_nothing() {
    let temp = tempfile::tempdir().unwrap();
    write_conf(temp.path(), "loadmodule search.so");
    let process = Process::spawn(&mut kvd_in(temp.path(), "--config redis.conf"));
    assert_eq!(process.exit_code(), Some(exit::USAGE));
    assert!(log(temp.path()).contains("redis.conf line 4: loadmodule"));
    assert!(!temp.path().join("kvd-data").exists());
}

#[test]
fn a_new_node_refuses_the_directory_of_a_redis() {
    let _shared = shared();
    for (file, args) in [
        ("db/dump.rdb", "db"),
        ("db/6379.rdb", "db"),
        ("db/appendonly.aof", "--dir db"),
        ("db/appendonlydir/appendonly.aof.manifest", "db"),
        ("db/snapshot", "--dbfilename snapshot db"),
        ("db/log/a", "--appenddirname log db"),
        ("dump.rdb", "--appendonly no"),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let (dir, file) = (temp.path(), temp.path().join(file));
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "data").unwrap();
        let process = Process::spawn(&mut kvd_in(dir, args));
        assert_eq!(process.exit_code(), Some(exit::CONFIG), "{args}");
        assert!(log(dir).contains("kvd import"), "{}", log(dir));
        assert!(!dir.join("db/NODE").exists() && !dir.join("kvd-data").exists());
    }
}

#[test]
fn the_steps_in_that_refusal_bring_the_data_over() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let dir = temp.path();
    let mut source = Node::new(dir, "source", "memory");
    source.start();
    source.client().asks("SET a 1", "OK");
    fs::create_dir(dir.join("it's db")).unwrap();
    let port = source.port.to_string();
    done(&["export", text(&dir.join("it's db/dump.rdb")), "-p", &port]);
    let addr = write_conf(dir, "dir \"it's db\"\nrequirepass pw");
    let process = Process::run(&mut kvd_in(dir, "redis.conf"), &addr);
    assert_eq!(process.exit_code(), Some(exit::CONFIG));
    let said = log(dir);
    let steps: Vec<_> = said.split_once("hint:").unwrap().1.split('`').collect();
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &format!("exec kvd redis.conf {} 2>again", steps[1])]);
    let node = Process::serving(command.current_dir(dir).env("PATH", built()), &addr);
    shell(dir, steps[3]);
    node.client().asks("AUTH pw; GET a", "OK; 1");
}

#[test]
fn subcommands_take_tls_from_the_file() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (dir, port) = (temp.path(), free_port());
    let (ca, issued) = (dir.join("ca.pem"), tls::authority().issue(|_| {}));
    fs::write(&ca, tls::authority().pem()).unwrap();
    fs::write(dir.join("node.pem"), issued.cert + &issued.key).unwrap();
    let more = format!("port 0\ntls-port {port}\ntls-cert-file node.pem\ntls-ca-cert-file ca.pem");
    let plain = write_conf(dir, &more);
    let _node = Process::run(&mut kvd_in(dir, "redis.conf"), &plain);
    until("the node serves", || log(dir).contains("Ready to accept"));
    assert!(Client::connect(&plain).is_err());
    shell(dir, "kvd export out.rdb --config redis.conf");
    shell(dir, "KVD_CONFIG=redis.conf kvd snapshot save out.snap");
    // As in Redis, a client needs a certificate unless the file says otherwise.
    let addr = format!("127.0.0.1:{port}");
    refused(
        &["status", "--addr", &addr, "--cacert", text(&ca)],
        exit::IO,
        "certificate",
    );
}

#[test]
fn errors_at_a_limit_name_its_setting() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let flags = ["--max-entry-bytes=1kb", "--script-time-limit=50ms"];
    let mut node = Node::new(temp.path(), "node", "memory").with(&flags);
    node.start();
    let (mut client, long) = (node.client(), "x".repeat(1025));
    client.asks("HSET h a 1", "1");
    let many = vec![&long[1..]; 1100];
    let script = "return redis.call('SET', 'a', string.rep('x', 2000))";
    for (args, setting) in [
        (vec!["SET", "a", &long], "max-entry-bytes"),
        (vec!["SET", &long, "a"], "max-entry-bytes"),
        ([&["RPUSH", "l"], &many[..]].concat(), "max-entry-bytes"),
        (vec!["SETBIT", "a", "9000", "1"], "max-entry-bytes"),
        (vec!["SETRANGE", "a", "2000", "x"], "proto-max-bulk-len"),
        (vec!["ACL", "SETUSER", &long[10..]], "max-entry-bytes"),
        (vec!["EVAL", script, "0"], "max-entry-bytes"),
        (vec!["EVAL", "while true do end", "0"], "script-time-limit"),
    ] {
        let reply = client.call(&args);
        let is_named = matches!(&reply, Reply::Error(text) if text.contains(setting));
        assert!(is_named, "{}: {reply:?}", args[0]);
    }
    client.asks("CONFIG GET proto-max-bulk-len", "[proto-max-bulk-len 1024]");
}
