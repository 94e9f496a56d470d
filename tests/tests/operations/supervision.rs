//! What a supervisor sees: readiness notifications and JSON logs.

use std::os::unix::net::UnixDatagram;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{Node, PATIENCE, shared, text, until};
use serde_json::Value;

use crate::operations::settings::{Process, kvd_in, log};

fn events(log: &str) -> Vec<Value> {
    log.lines()
        .map(|line| serde_json::from_str(line).expect(line))
        .collect()
}

#[test]
fn readiness_is_reported_without_waiting_for_a_cluster() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let receive = || {
        let mut buffer = [0; 64];
        let len = socket.recv(&mut buffer).unwrap();
        buffer[..len].to_vec()
    };
    let mut node = Node::new(temp.path(), "node", "memory")
        .with(&["--no-bootstrap"])
        .env("NOTIFY_SOCKET", text(&path));
    node.spawn();
    assert_eq!(receive(), b"READY=1\n");
    assert_eq!(node.client().call(&["ECHO", "up"]), Reply::bulk("up"));
    assert_eq!(node.terminate(), Some(exit::OK));
    assert_eq!(receive(), b"STOPPING=1\n");
}

#[test]
fn a_json_log_follows_the_level_at_run_time() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = Process::start(&mut kvd_in(
        temp.path(),
        "--log-format json --log-level warn node",
    ));
    assert!(!log(temp.path()).contains("INFO"));
    assert_eq!(node.call("CONFIG SET loglevel debug"), Reply::Ok);
    node.call("BGSAVE");
    until("the backup ends", || node.info("rdb_saves") == "1");
    assert_eq!(node.terminate(), Some(exit::OK));
    let events = events(&log(temp.path()));
    assert!(
        events
            .iter()
            .all(|event| event["timestamp"].is_string() && event["level"].is_string())
    );
    assert!(
        events
            .iter()
            .any(|event| event["message"] == "backup saved" && event["bytes"].is_u64())
    );
}

#[test]
fn names_and_paths_in_a_json_log_have_no_extra_quotes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = Process::start(&mut kvd_in(temp.path(), "--log-format json node"));
    until("the user is created", || {
        node.call("ACL SETUSER app") == Reply::Ok
    });
    node.call("BGSAVE");
    until("the backup ends", || node.info("rdb_saves") == "1");
    let backup = node.info("backup_last_file");
    assert_eq!(node.terminate(), Some(exit::OK));
    let events = events(&log(temp.path()));
    for (message, field, value) in [
        ("users changed", "by", "default"),
        ("users changed", "user", "app"),
        ("backup saved", "file", backup.as_str()),
    ] {
        let event = events.iter().find(|event| event["message"] == message);
        assert_eq!(event.unwrap()[field], value);
    }
}

#[test]
fn a_failed_start_is_a_json_line_too() {
    let temp = tempfile::tempdir().unwrap();
    let mut command = kvd_in(
        temp.path(),
        "--log-format json --cluster-secret-file a\"b\nc node",
    );
    assert_eq!(Process::spawn(&mut command).exit_code(), Some(exit::CONFIG));
    let last = events(&log(temp.path())).pop().unwrap();
    assert!(last["message"].as_str().unwrap().contains("a\"b\nc"));
}
