//! Startup, shutdown and startup errors.

use std::fs::File;
use std::path::Path;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{
    Client, Node, assert_equal_replicas, built, cluster, done, free_port, kvd, refused, request,
    shared, text, until,
};

use crate::operations::settings::{Process, kvd_in};

/// Flags with unused addresses.
fn elsewhere() -> [String; 2] {
    [
        format!("--addr=127.0.0.1:{}", free_port()),
        format!("--raft-addr=127.0.0.1:{}", free_port()),
    ]
}

fn refused_in(dir: &Path, extra: &[&str], code: i32, part: &str) {
    let addresses = elsewhere();
    let mut args: Vec<&str> = addresses.iter().map(String::as_str).collect();
    args.extend(extra);
    args.push(dir.to_str().unwrap());
    refused(&args, code, part);
}

#[test]
fn every_engine_keeps_its_data_across_a_clean_restart() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    for backend in ["redb", "sled", "fjall", "memory", "plugins/redb"] {
        let mut node = Node::new(temp.path(), &backend.replace('/', "-"), backend);
        node.start();
        assert_eq!(node.client().call(&["SET", "a", "42"]), Reply::Ok);
        assert_eq!(node.terminate(), Some(exit::OK), "{}", node.log());
        node.start();
        assert_eq!(
            node.client().call(&["GET", "a"]),
            Reply::bulk("42"),
            "{backend}"
        );
    }
}

#[test]
fn wrong_plugins_are_refused_in_one_line() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("data");
    refused_in(
        &dir,
        &["--backend", "plugins/nope"],
        exit::CONFIG,
        "backend 'plugins/nope': not found",
    );
    let text = temp.path().join("notes.so");
    std::fs::write(&text, "not a library").unwrap();
    refused_in(
        &dir,
        &["--backend", text.to_str().unwrap()],
        exit::CONFIG,
        "not a shared library",
    );
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    let libc = maps
        .lines()
        .find_map(|line| {
            line.split_whitespace()
                .nth(5)
                .filter(|path| path.contains("/libc.so"))
        })
        .expect("the tests are linked with libc");
    refused_in(&dir, &["--backend", libc], exit::CONFIG, "not a kvd plugin");
    refused_in(&dir, &["--backend-opt", "cash=1GiB"], exit::CONFIG, "cash");
}

#[test]
fn a_directory_of_another_engine_is_refused() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "data", "redb");
    node.start();
    node.kill();
    refused_in(
        &node.dir,
        &["--backend", "sled"],
        exit::CONFIG,
        "was written by backend 'redb'",
    );
}

#[test]
fn a_failed_first_start_does_not_fix_the_backend() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wrong = ["--backend=fjall", "--backend-opt=cache_sise=1GiB"];
    let part = "unknown option 'cache_sise'";
    refused_in(&temp.path().join("node0"), &wrong, exit::CONFIG, part);
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    assert_eq!(node.client().call(&["SET", "a", "1"]), Reply::Ok);
}

/// A script's next command may use the same directory.
#[test]
fn shutdown_closes_its_connection_after_unlocking_the_directory() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    for _ in 0..5 {
        node.start();
        let mut client = node.client();
        assert_eq!(client.call(&["SET", "a", "1"]), Reply::Ok);
        let pipeline = [request(&["GET", "a"]), request(&["SHUTDOWN"])].concat();
        client.send_raw(&pipeline).unwrap();
        assert_eq!(client.receive().unwrap(), Reply::bulk("1"));
        assert!(client.receive().is_err());
        done(&["data", "verify", text(&node.dir)]);
        // The process has already exited.
        node.kill();
    }
}

#[test]
fn dev_does_not_take_over_a_running_node() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let port = |addr: String| addr.rsplit_once(':').unwrap().1.to_owned();
    let (port, raft_port) = (port(node.addr()), port(node.raft_addr()));
    let dir = temp.path().join("dev");
    let dev = [
        "dev",
        "--nodes=1",
        "--port",
        &port,
        "--raft-port",
        &raft_port,
        text(&dir),
    ];
    refused(&dev, exit::ADDRESS, "node0 ended with");
    assert_eq!(node.info("raft_num_nodes").as_deref(), Some("1"));
}

#[test]
fn dev_reports_why_it_cannot_start() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("dev");
    let addresses = [free_port().to_string(), free_port().to_string()];
    let ports = ["--port", &addresses[0], "--raft-port", &addresses[1]];
    let dev = ["dev", "--nodes=1", "--backend=nope", text(&dir)];
    refused(
        &[&dev[..], &ports].concat(),
        exit::CONFIG,
        "node0 ended with",
    );
    for flag in ["port", "raft-port"] {
        let last = format!("--{flag}=65534");
        let part = format!("{flag} 65534 leaves no room for 3 nodes");
        refused(&["dev", &last, text(&dir)], exit::USAGE, &part);
    }
}

/// Such a node could vote a second time in the same term.
#[test]
fn a_member_with_lost_data_refuses_to_start() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &["redb", "redb"]);
    assert_eq!(nodes[0].client().call(&["SET", "a", "42"]), Reply::Ok);
    assert_equal_replicas(&nodes);
    for node in &mut nodes {
        node.kill();
        std::fs::remove_dir_all(node.dir.join("groups")).unwrap();
        let dir = node.dir.clone();
        refused_in(&dir, &[], exit::CONFIG, "its log and its state are empty");
    }
}

#[test]
fn errors_name_a_port_or_directory_in_use() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "data", "redb");
    node.start();
    refused_in(&node.dir, &[], exit::LOCKED, "is in use by another process");
    let port = format!("--addr={}", node.addr());
    let raft = format!("--raft-addr=127.0.0.1:{}", free_port());
    let other = temp.path().join("other");
    refused(
        &[&port, &raft, other.to_str().unwrap()],
        exit::ADDRESS,
        "is in use by another process",
    );
}

#[test]
fn errors_name_the_invalid_flag() {
    let _shared = shared();
    refused(&["--nope"], exit::USAGE, "'--nope'");
    refused(
        &["--addr", "nowhere"],
        exit::USAGE,
        "addr 'nowhere' is not HOST:PORT",
    );
    refused(
        &["--raft-addr", "0.0.0.0:19000"],
        exit::USAGE,
        "can be reached from elsewhere, and there is no cluster secret",
    );
}

#[test]
fn an_incomplete_command_lists_its_subcommands() {
    let _shared = shared();
    for command in ["backend", "data", "log", "plugin", "snapshot"] {
        let output = kvd(&[command]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(exit::USAGE), "{said}");
        let usage = format!("\nUsage: kvd {command} <COMMAND>\n\nCommands:\n");
        assert!(said.contains(&usage), "{said}");
        assert!(!said.starts_with("kvd: "), "{said}");
    }
}

#[test]
fn plugin_info_shows_name_and_capabilities() {
    let _shared = shared();
    for backend in ["redb", "sled", "fjall", "memory"] {
        built();
        let output = kvd(&["plugin", "info", backend]);
        assert_eq!(output.status.code(), Some(exit::OK));
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            text.contains(&format!("name          {backend} ")),
            "{text}"
        );
        assert!(text.contains("capabilities"), "{text}");
    }
}

/// A shell starts background jobs with SIGINT ignored, so the signal is lost until the node
/// installs its handler.
#[test]
fn sigint_stops_a_node_right_after_its_first_reply() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let addr = format!("127.0.0.1:{}", free_port());
    let raft_addr = format!("127.0.0.1:{}", free_port());
    let mut node = std::process::Command::new("sh")
        .args(["-c", "trap '' INT; exec \"$0\" \"$@\""])
        .arg(built().join("kvd"))
        .args(["--addr", &addr, "--raft-addr", &raft_addr, "--backend"])
        .arg(built().join("libkvd_memory.so"))
        .arg(temp.path().join("node0"))
        .stderr(std::process::Stdio::null())
        .spawn()
        .unwrap();
    until("a node answers", || {
        Client::connect(&addr)
            .and_then(|mut client| client.try_call(&["PING"]))
            .is_ok_and(|reply| !reply.is_error())
    });
    let pid = rustix::process::Pid::from_child(&node);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    until("it stops", || node.try_wait().unwrap().is_some());
}

#[test]
fn dev_prints_a_command_that_restarts_a_killed_node() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (dir, port) = (temp.path(), free_port());
    let (addr, out) = (format!("127.0.0.1:{port}"), dir.join("out"));
    let args = format!("dev --nodes=1 -p {port} --raft-port={} it's", free_port());
    let mut command = kvd_in(dir, &args);
    command
        .env("KVD_REQUIREPASS", "unused")
        .stdout(File::create(&out).unwrap());
    let dev = Process::serving(&mut command, &addr);
    let printed = || std::fs::read_to_string(&out).unwrap();
    until("the cluster serves", || printed().contains("Ctrl-C"));
    assert_eq!(dev.call("SET a 1"), Reply::Ok);
    let pid = rustix::process::Pid::from_raw(dev.info("process_id").parse().unwrap());
    rustix::process::kill_process(pid.unwrap(), rustix::process::Signal::KILL).unwrap();
    assert_eq!(dev.exit_code(), Some(exit::OK));
    let printed = printed();
    let line = printed
        .lines()
        .find_map(|line| line.split_once("restart node0 with: "));
    let mut command = std::process::Command::new("sh");
    command.args(["-c", &format!("exec {} 2>/dev/null", line.unwrap().1)]);
    let node = Process::serving(command.env("KVD_REQUIREPASS", "unused"), &addr);
    assert_eq!(node.call("GET a"), Reply::bulk("1"));
}
