//! An acknowledged change of the users binds a member that was paused and has missed it.

use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, cluster, cluster_with, leader, rounds, shared, until,
};

use super::login;
use crate::dialogue::{Dialogue as _, shown};

const APP: &str = "ACL SETUSER app reset on >pw +@all ~* &*";

/// A refusal, or a closed connection.
#[track_caller]
fn assert_refused(client: &mut Client, request: &str) {
    while let Ok(reply) = client.receive() {
        let reply = shown(&reply);
        // The start of a transaction does nothing.
        if reply != "OK" && reply != "QUEUED" || !request.starts_with("MULTI") {
            let refusals = ["-NOPERM", "-NOAUTH", "-EXECABORT", "[-NOPERM]", "[-NOAUTH]"];
            assert!(refusals.contains(&&*reply), "{request}: {reply}");
            return;
        }
    }
}

/// Sends each request to the paused node after `change`, on a connection of its own.
fn refused_after(change: &str, admin: &mut Client, node: &Node, open: impl Fn() -> Option<Client>) {
    let requests = [
        "GET secret",
        "KEYS *",
        "SET stolen 1",
        "MULTI; GET secret; EXEC",
        "MULTI; SET stolen 1; EXEC",
        r#"EVAL "return redis.call('set', 'stolen', 1)" 0"#,
        r#"EVAL_RO "return redis.call('get', 'secret')" 0"#,
        "BLPOP jobs 1",
        "XREAD BLOCK 1 STREAMS events 0",
        "ACL SETUSER intruder on nopass +@all",
        "RAFT.TRANSFER_LEADER",
        "PUBLISH news forged",
    ];
    let mut clients = requests.map(|_| open());
    node.pause();
    admin.call(&change.split(' ').collect::<Vec<_>>());
    admin.asks("SET secret x; RPUSH jobs a", "OK; 1");
    admin.call(&["XADD", "events", "*", "secret", "x"]);
    for (client, request) in clients.iter_mut().zip(requests) {
        client.get_or_insert_with(|| node.client()).say(request);
    }
    node.resume();
    for (client, request) in clients.iter_mut().flatten().zip(requests) {
        assert_refused(client, request);
    }
    admin.asks(
        "EXISTS stolen; LPOP jobs; ACL GETUSER intruder",
        "0; a; nil",
    );
}

#[test]
fn a_paused_follower_refuses_a_user_that_was_deleted_or_restricted() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster_with(temp.path(), &["redb"; 3], &[QUICK_TIMEOUTS]);
    let mut admin = nodes[0].client();
    for _ in 0..rounds(1, 8) {
        for change in ["ACL DELUSER app", "ACL SETUSER app -@all +multi +exec"] {
            admin.asks(APP, "OK");
            refused_after(change, &mut admin, &nodes[1], || {
                Some(login(&nodes[1], "app pw"))
            });
        }
    }
}

#[test]
fn a_paused_follower_refuses_new_connections_after_the_first_password() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster_with(temp.path(), &["redb"; 3], &[QUICK_TIMEOUTS]);
    let mut admin = nodes[0].client();
    nodes[1].client().asks("GET secret", "nil");
    refused_after("ACL SETUSER default >pw", &mut admin, &nodes[1], || None);
}

#[test]
fn a_paused_follower_serves_nothing_to_waiting_clients_of_a_deleted_user() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster_with(temp.path(), &["redb"; 3], &[QUICK_TIMEOUTS]);
    let mut admin = nodes[0].client();
    admin.asks(APP, "OK");
    let [mut worker, mut subscriber] = [(); 2].map(|()| login(&nodes[1], "app pw"));
    subscriber.asks("SUBSCRIBE news", "[subscribe news 1]");
    worker.say("BLPOP jobs 0");
    until("the worker waits", || {
        nodes[1].info_number("blocked_clients") == 1
    });
    nodes[1].pause();
    admin.asks(
        "ACL DELUSER app; RPUSH jobs a; PUBLISH news secret",
        "1; 1; 0",
    );
    nodes[1].resume();
    assert_refused(&mut worker, "BLPOP");
    assert_refused(&mut subscriber, "SUBSCRIBE");
    nodes[1].client().asks("LPOP jobs", "a");
}

/// Every change makes the leader refuse the writes in flight, and their node must check them again.
#[test]
fn changes_that_keep_the_permissions_fail_no_command() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster(temp.path(), &["redb"; 3]);
    let mut admin = nodes[leader(&nodes)].client();
    admin.asks(APP, "OK");
    std::thread::scope(|scope| {
        let changes = scope.spawn(move || {
            for n in 0..30 {
                admin.asks(&format!("ACL SETUSER app >{n}"), "OK");
            }
        });
        let mut clients = [0, 1].map(|n| login(&nodes[n], "app pw"));
        for n in (1..).take_while(|_| !changes.is_finished()) {
            for (key, client) in clients.iter_mut().enumerate() {
                client.asks(&format!("INCR {key}"), &n.to_string());
                client.asks(&format!("GET {key}"), &n.to_string());
            }
        }
    });
}
