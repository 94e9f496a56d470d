//! `kvd health --wait-to-stop` on several members at once.

use std::io::{BufRead as _, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};

use kvd_tests::http::{exchange, get, listening, send};
use kvd_tests::{Node, built, leader, shared, transfer_leadership, until};
use rustix::net::{self, AddressFamily, SocketType};

use super::disks::{await_status, members};

const ASK_FOR_GRANT: &str = "POST /v1/stop-grant HTTP/1.0\r\n\r\n";
const ASK_FOR_GRANT_OR_ALL: &str = "POST /v1/stop-grant?or-all HTTP/1.0\r\n\r\n";

#[test]
fn one_member_at_a_time_may_stop_until_its_grant_expires() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, ports) = members(temp.path(), &[]);
    nodes[2].kill();
    await_status(ports[0], "node2 is unreachable");
    let mut waiters = [0, 1].map(|n| {
        Command::new(built().join("kvd"))
            .args(["health", "--wait-to-stop", "--http-addr"])
            .arg(format!("127.0.0.1:{}", ports[n]))
            .stdout(Stdio::null())
            .spawn()
            .unwrap()
    });
    // A short silence of the other member must not pass for a lost quorum.
    nodes[1].pause();
    let refusal = send(ports[0], ASK_FOR_GRANT);
    nodes[1].resume();
    assert_eq!(refusal.status, 503);
    nodes[2].start();
    let mut first = None;
    until("one may stop", || {
        first = waiters
            .iter_mut()
            .position(|waiter| waiter.try_wait().unwrap().is_some());
        first.is_some()
    });
    let first = first.unwrap();
    let second = 1 - first;
    assert!(waiters[first].wait().unwrap().success());

    transfer_leadership(&nodes, (leader(&nodes) + 1) % 3);
    assert_eq!(get(ports[second], "/stopz").status, 503);
    assert_eq!(send(ports[2], ASK_FOR_GRANT).status, 503);
    assert_eq!(waiters[second].try_wait().unwrap(), None);

    until("the grant has expired", || {
        // The probe must not renew it.
        get(ports[first], "/stopz");
        waiters[second].try_wait().unwrap().is_some()
    });
    assert!(waiters[second].wait().unwrap().success());
}

fn wait_to_stop_or_all(port: u16) -> Child {
    Command::new(built().join("kvd"))
        .args(["health", "--wait-to-stop", "--or-all", "--http-addr"])
        .arg(format!("127.0.0.1:{port}"))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

fn assert_waits(waiter: &mut Child) {
    let mut lines = BufReader::new(waiter.stdout.as_mut().unwrap()).lines();
    let line = lines.next().unwrap().unwrap();
    assert!(line.starts_with("waiting: "), "{line}");
}

fn await_success(mut waiter: Child) {
    until("it may stop", || waiter.try_wait().unwrap().is_some());
    assert!(waiter.wait().unwrap().success());
}

#[test]
fn voters_stop_together_once_all_wait_or_have_stopped_with_the_flag() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, ports) = members(temp.path(), &["--local-stop-grant"]);
    await_success(wait_to_stop_or_all(ports[0]));
    assert_eq!(nodes[0].terminate(), Some(0));
    let mut second = wait_to_stop_or_all(ports[1]);
    assert_waits(&mut second);

    // A request without the flag neither passes nor counts.
    assert_eq!(send(ports[2], ASK_FOR_GRANT).status, 503);
    assert_eq!(send(ports[1], ASK_FOR_GRANT_OR_ALL).status, 503);

    await_success(wait_to_stop_or_all(ports[2]));
    await_success(second);
}

#[test]
fn a_member_that_has_restarted_and_crashed_has_not_stopped_with_the_flag() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, ports) = members(temp.path(), &[]);
    await_success(wait_to_stop_or_all(ports[0]));
    nodes[0].kill();
    nodes[0].start();
    for port in &ports {
        await_status(*port, "Healthy");
    }
    // With this grant, the others are refused while they hear of the restart.
    until("it has a grant without the flag", || {
        send(ports[0], ASK_FOR_GRANT).status == 200
    });
    let assert_others_stay = || {
        for n in [1, 2, 1] {
            assert_eq!(send(ports[n], ASK_FOR_GRANT_OR_ALL).status, 503);
        }
    };
    assert_others_stay();
    nodes[0].kill();
    assert_others_stay();
}

/// Connects from an address that the machine would not choose itself, as another host's.
fn connect_as_stranger(port: u16) -> TcpStream {
    let flags = net::SocketFlags::CLOEXEC;
    let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, flags, None).unwrap();
    net::bind(&socket, &SocketAddr::from(([127, 0, 0, 6], 0))).unwrap();
    net::connect(&socket, &SocketAddr::from(([127, 0, 0, 1], port))).unwrap();
    socket.into()
}

#[test]
fn a_setting_refuses_the_grant_to_other_hosts() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut node, port) = listening(Node::new(temp.path(), "node0", "redb"), "127.0.0.1");
    let ask = |request| exchange(connect_as_stranger(port), request);
    node.start();
    assert_eq!(ask(ASK_FOR_GRANT).status, 200);
    node.kill();

    node.set_env("KVD_LOCAL_STOP_GRANT", Some("yes"));
    node.start();
    for request in [ASK_FOR_GRANT, ASK_FOR_GRANT_OR_ALL] {
        let refusal = ask(request);
        assert_eq!(refusal.status, 403);
        assert!(refusal.body.contains("--local-stop-grant"), "{refusal:?}");
        assert_eq!(send(port, request).status, 200);
    }
    assert_eq!(ask("GET /stopz HTTP/1.0\r\n\r\n").status, 200);
}
