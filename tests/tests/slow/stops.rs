//! `kvd health --wait-to-stop` on several members at once.

use std::process::{Command, Stdio};

use kvd_tests::http::{get, send};
use kvd_tests::{built, leader, shared, transfer_leadership, until};

use super::disks::{await_status, members};

const ASK_FOR_GRANT: &str = "POST /v1/stop-grant HTTP/1.0\r\n\r\n";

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
