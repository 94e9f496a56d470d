//! `--unixsocket`.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use kvd::exit;
use kvd_tests::{Client, Node, PATIENCE, done, shared, text, until};

use crate::dialogue::Dialogue as _;
use crate::operations::redis_conf::write_conf;
use crate::operations::settings::{Process, kvd_in, log};

/// The replies to inline requests, as they are on the wire.
fn ask(path: &Path, requests: &str) -> String {
    let mut socket = UnixStream::connect(path).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    // A full server may have closed the connection already.
    let _ = socket.write_all((requests.replace("; ", "\r\n") + "\r\n").as_bytes());
    let _ = socket.shutdown(Shutdown::Write);
    let mut replies = Vec::new();
    let _ = socket.read_to_end(&mut replies);
    String::from_utf8(replies).unwrap()
}

#[test]
fn clients_of_the_socket_are_local_and_count_as_clients() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let path = temp.path().join("kvd.sock");
    let flags = ["--unixsocket", text(&path), "--unixsocketperm", "660"];
    let mut node = Node::new(temp.path(), "node", "memory").with(&flags);
    node.start();
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o660);
    let mut monitor = node.client();
    monitor.asks("MONITOR", "OK");
    let replies = ask(
        &path,
        "SET a 1; CLIENT INFO; CONFIG GET unixsocket*; INFO server",
    );
    let name = text(&path);
    for part in [
        &format!("addr={name}:0 laddr={name}:0 "),
        "flags=U ",
        &format!("\r\n{name}\r\n"),
        "\r\n660\r\n",
        &format!("tcp_port:{}\r\n", node.port),
    ] {
        assert!(replies.contains(part), "{part}: {replies}");
    }
    let line = format!("{:?}", monitor.receive().unwrap());
    assert!(line.contains(&format!("[0 unix:{name}]")), "{line}");
    done(&["status", "--unixsocket", name]);
    node.client().asks("CONFIG SET maxclients 1", "OK");
    assert_eq!(ask(&path, "PING"), "-ERR max number of clients reached\r\n");
    node.await_log("raise maxclients");
}

#[test]
fn a_stale_socket_is_replaced_and_a_stop_removes_it() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let path = temp.path().join("node/kvd.sock");
    let mut node = Node::new(temp.path(), "node", "memory").with(&["--unixsocket", text(&path)]);
    node.start();
    node.kill();
    assert!(path.exists());
    node.start();
    assert_eq!(ask(&path, "PING"), "+PONG\r\n");
    assert_eq!(node.terminate(), Some(exit::OK));
    assert!(!path.exists());
}

#[test]
fn a_path_that_is_taken_or_too_long_is_refused_and_left_alone() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let dir = temp.path();
    let _other = UnixListener::bind(dir.join("live")).unwrap();
    fs::write(dir.join("file"), "precious").unwrap();
    for (path, cause) in [
        ("live", "in use by another process"),
        ("file", "not a socket"),
        (&"x".repeat(108), "at most 107 bytes"),
        ("absent/socket", "No such file"),
    ] {
        let process = Process::spawn(&mut kvd_in(dir, &format!("--unixsocket {path}")));
        assert_eq!(process.exit_code(), Some(exit::ADDRESS));
        assert!(log(dir).contains(cause), "{}", log(dir));
    }
    UnixStream::connect(dir.join("live")).unwrap();
    assert_eq!(fs::read(dir.join("file")).unwrap(), b"precious");
}

#[test]
fn port_0_leaves_only_the_socket() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (dir, conf) = (temp.path(), temp.path().join("redis.conf"));
    let addr = write_conf(dir, &format!("port 0\ndir {}\nunixsocket s", text(dir)));
    let _node = Process::run(&mut kvd_in(dir, "redis.conf"), &addr);
    until("the node serves", || log(dir).contains("Ready to accept"));
    assert!(log(dir).contains("addr=off") && Client::connect(&addr).is_err());
    assert_eq!(ask(&dir.join("s"), "SET a 1"), "+OK\r\n");
    let dump = dir.join("dump");
    done(&["export", text(&dump), "--config", text(&conf)]);
    assert_eq!(ask(&dir.join("s"), "FLUSHALL"), "+OK\r\n");
    done(&["import", text(&dump), "--config", text(&conf)]);
    assert_eq!(ask(&dir.join("s"), "GET a"), "$1\r\n1\r\n");
}
