//! A client that closes during CLIENT PAUSE gives up what it has sent during the pause.

use std::net::Shutdown;
use std::time::Duration;

use kvd_tests::{Client, Node, pause, shared, until};

use super::stall::{
    PATIENT, Stall, StallCause, assert_closed, has_queued_writes, members, send, until_read,
    waiting,
};
use crate::dialogue::{Dialogue as _, shown};

fn paused(node: &Node) -> Client {
    let mut admin = node.client();
    admin.asks("CLIENT PAUSE 3600000 WRITE", "OK");
    admin
}

/// The count includes the client that asks for it.
fn until_clients(node: &Node, count: u64) {
    until("the closed connections have ended", || {
        node.info_number("connected_clients") == count
    });
}

#[test]
fn a_command_that_arrives_during_a_pause_never_runs_if_its_client_closes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    for node in &members(temp.path(), 2, PATIENT) {
        node.client().asks("SET n 0", "OK");
        let mut admin = paused(node);
        for tries in [
            &["INCR n"][..],
            &["GET n", "INCR n", "DBSIZE", "INCR n"],
            &["MULTI", "INCR n", "EXEC"],
            &["EVAL return(redis.call('INCR','n')) 0"],
        ] {
            drop(waiting(node, tries));
        }
        let mut patient = waiting(node, &["INCR n"]);
        admin.asks("CLIENT UNPAUSE", "OK");
        patient.hears("1");
        until_clients(node, 3);
        patient.asks("INCRBY n 0", "1");
    }
}

#[test]
fn clients_that_close_during_a_pause_leave_their_slots() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 1, &[PATIENT, &["--maxclients=200"]].concat());
    let node = &nodes[0];
    let _pool: Vec<Client> = (0..50).map(|_| node.client()).collect();
    drop(paused(node));
    for _ in 0..30 {
        let writers: Vec<Client> = (0..10).map(|_| waiting(node, &["INCR n"])).collect();
        drop(writers);
        until_clients(node, 51);
    }
    node.client().asks("CLIENT UNPAUSE; INCR n", "OK; 1");
}

#[test]
fn a_pause_drops_no_write_that_arrived_before_it() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 2, PATIENT);
    for node in &nodes {
        node.client().asks("MSET before 0 during 0", "OK");
        let stall = Stall::begin(StallCause::Script, &nodes);
        // The second write of each is still unparsed when the pause begins.
        let older = ["INCR before", "CLIENT INFO", "INCR before"];
        drop(waiting(node, &older));
        let mut client = waiting(node, &older);
        let mut admin = paused(node);
        until_read(node, || send(&mut client, &["INCR during"]));
        drop(client);
        let mut later = waiting(node, &["INCR before"]);
        stall.end();
        admin.asks("CLIENT UNPAUSE", "OK");
        later.hears("5");
        until_clients(node, 3);
        later.asks("INCRBY during 0", "0");
    }
}

#[test]
fn a_pause_drops_no_earlier_write_that_the_node_had_not_read() {
    /// A waiting connection reads 64 KiB ahead, and the kernel keeps the rest.
    const WRITES: usize = 5000;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 1, PATIENT);
    let node = &nodes[0];
    let stall = Stall::begin(StallCause::Script, &nodes);
    let mut client = waiting(node, &["INCR n"]);
    until_read(node, || {
        send(&mut client, &["INCR n"; WRITES]).min(64 << 10)
    });
    pause("the kernel's timers are coarse", Duration::from_millis(50));
    let mut admin = paused(node);
    drop(client);
    stall.end();
    admin.asks("CLIENT UNPAUSE", "OK");
    until_clients(node, 2);
    admin.asks("INCRBY n 0", &(WRITES + 1).to_string());
}

#[test]
fn a_half_closed_client_can_read_during_a_pause_of_writes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 1, PATIENT);
    nodes[0].client().asks("SET k v", "OK");
    let _admin = paused(&nodes[0]);
    let mut client = nodes[0].client();
    client.say("GET k; SET k other; GET k");
    client.split_writer().shutdown(Shutdown::Write).unwrap();
    client.hears("v");
    assert_closed(&mut client);
}

#[test]
fn a_half_closed_client_learns_that_a_pause_has_withdrawn_its_earlier_pop() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 1, PATIENT);
    let node = &nodes[0];
    node.client().asks("RPUSH q job", "1");
    let stall = Stall::begin(StallCause::Script, &nodes);
    let mut worker = waiting(node, &["BLPOP q 0", "INCR n"]);
    until("the pop is queued", || has_queued_writes(node));
    let mut admin = paused(node);
    until("the pause holds the pop", || {
        shown(&admin.run("CLIENT LIST"))
            .lines()
            .any(|client| client.contains("flags=b") && client.contains("cmd=incr"))
    });
    worker.split_writer().shutdown(Shutdown::Write).unwrap();
    worker.hears("-TRYAGAIN");
    assert_closed(&mut worker);
    stall.end();
    admin.asks("CLIENT UNPAUSE; INCR n; LPOP q", "OK; 1; job");
}
