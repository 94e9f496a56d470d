//! A stall neither drops the write of a closed connection, nor lets a later write pass it.

use std::time::Duration;

use kvd_tests::{Node, pause, shared, until};

use super::stall::{PATIENT, Stall, StallCause, members, send, until_read, waiting};
use crate::dialogue::{Dialogue as _, shown};

/// Long enough for a queue's delay to count as high.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(600);

/// A client sends `older`, times out and sets `k` on a new connection. Returns the beginning of the
/// value that this replaces, and of the final one.
fn overwrite(nodes: &[Node], cause: StallCause, older: &[&str]) -> String {
    let node = &nodes[nodes.len() - 1];
    node.client().asks("SET k first", "OK");
    let stall = Stall::begin(cause, nodes);
    let client = waiting(node, older);
    pause("the client's timeout", CLIENT_TIMEOUT);
    drop(client);
    let mut client = waiting(node, &["SET k newer GET"]);
    pause("the queues react to the close", CLIENT_TIMEOUT / 3);
    stall.end();
    let replaced = shown(&client.receive().unwrap());
    let last = shown(&client.run("GET k"));
    format!("{replaced:.5}, then {last:.5}")
}

/// The clients use the last of `count` members.
fn older_writes_come_first(count: usize, cause: StallCause) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), count, PATIENT);
    let value = "older".repeat(200_000);
    nodes[0].client().run(&format!("SET big {value}"));
    let large = format!("SET k {}", &value[..300_000]);
    // Apply defers the last copies to a later entry.
    let mut heavy = vec!["COPY big copy REPLACE"; 12];
    heavy.push("COPY big k REPLACE");
    let mut wrong = Vec::new();
    for (kind, older, replaced) in [
        ("plain", &["SET k older"][..], "older"),
        ("large", &[&large], "older"),
        ("heavy", &heavy, "older"),
        ("script", &["EVAL redis.call('set','k','older') 0"], "older"),
        ("flush", &["FLUSHDB"], "nil"),
    ] {
        let values = overwrite(&nodes, cause, older);
        if values != format!("{replaced}, then newer") {
            wrong.push(format!("{kind}: {values}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn older_writes_come_first_after_a_script() {
    older_writes_come_first(1, StallCause::Script);
}

#[test]
fn older_writes_come_first_after_a_script_through_a_follower() {
    older_writes_come_first(2, StallCause::Script);
}

#[test]
fn older_writes_come_first_after_a_hung_sync() {
    older_writes_come_first(1, StallCause::HungSync);
}

#[test]
fn older_writes_come_first_after_a_hung_sync_through_a_follower() {
    older_writes_come_first(2, StallCause::HungSync);
}

#[test]
fn an_older_write_comes_first_from_a_later_batch_of_its_pipeline() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 1, PATIENT);
    let older = ["SET other 1", "DBSIZE", "SET k older"];
    let values = overwrite(&nodes, StallCause::HungSync, &older);
    assert_eq!(values, "older, then newer");
}

/// The stall lasts 7 s, which is longer than a queue takes to find an overload.
#[test]
fn a_hung_sync_drops_no_write_of_a_closed_connection() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 1, PATIENT);
    let node = &nodes[0];
    let stall = Stall::begin(StallCause::HungSync, &nodes);
    let send_and_close = |_| {
        pause("60 clients a second", Duration::from_secs(1) / 60);
        send(&mut node.client(), &["INCR n"])
    };
    until_read(node, || (0..420).map(send_and_close).sum());
    stall.end();
    until("the clients are gone", || {
        node.info_number("connected_clients") == 1
    });
    node.client().asks("INCRBY n 0", "420");
}
