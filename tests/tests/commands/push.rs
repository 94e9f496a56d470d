//! Pub/Sub and client tracking across the nodes of a cluster.

use std::collections::BTreeMap;

use kvd::resp::Reply;
use kvd_tests::proxy::Trouble;
use kvd_tests::{Client, Node, QUICK_TIMEOUTS, cluster, shared, until};

use crate::cluster::hazards::proxied::Wired;
use crate::dialogue::{Dialogue as _, shown};

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
        other => panic!("{other:?} is no text"),
    }
}

/// The number of messages per publisher.
const MESSAGES: usize = 2000;

#[test]
fn published_messages_reach_every_node_in_order() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    let mut listeners: Vec<Client> = nodes.iter().map(Node::client).collect();
    for listener in &mut listeners {
        listener.call(&["PSUBSCRIBE", "from:*"]);
    }
    std::thread::scope(|scope| {
        for (n, node) in nodes.iter().enumerate() {
            scope.spawn(move || {
                let (mut client, channel) = (node.client(), format!("from:{n}"));
                for message in 0..MESSAGES {
                    let heard = client.call(&["PUBLISH", &channel, &message.to_string()]);
                    assert_eq!(heard, Reply::Int(1));
                }
            });
        }
        for listener in &mut listeners {
            scope.spawn(move || {
                let mut next: BTreeMap<String, usize> = BTreeMap::new();
                for _ in 0..MESSAGES * 3 {
                    let Reply::Array(parts) = listener.receive().unwrap() else {
                        panic!("a message is an array in RESP2");
                    };
                    let next = next.entry(text(&parts[2])).or_default();
                    assert_eq!(text(&parts[3]), next.to_string());
                    *next += 1;
                }
            });
        }
    });
}

/// The numbers in the messages that have reached the subscriber's node.
fn arrived_numbers(subscriber: &mut Client) -> Vec<usize> {
    subscriber.say("PING");
    std::iter::from_fn(|| {
        let reply = shown(&subscriber.receive().unwrap());
        let payload = reply.strip_prefix("[message c ")?.trim_end_matches(']');
        Some(payload.parse::<usize>().unwrap())
    })
    .collect()
}

#[test]
fn a_message_on_an_abandoned_connection_does_not_follow_later_ones() {
    const HELD_BYTES: usize = 5000;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 3, 3, &[QUICK_TIMEOUTS]);
    let mut publisher = wired.nodes[1].client();
    let mut subscriber = wired.nodes[2].client();
    subscriber.asks("SUBSCRIBE c", "[subscribe c 1]");
    let mut sent = 0;
    let mut received = Vec::new();
    let mut publish_until_heard = |mut width: usize| {
        let first = sent + 1;
        until("a new message arrives", || {
            sent += 1;
            publisher.asks(&format!("PUBLISH c {sent:0width$}"), "0");
            width = 0;
            received.extend(arrived_numbers(&mut subscriber));
            received.last() >= Some(&first)
        });
    };
    publish_until_heard(0);
    // The long message stops its connection, and the later ones take a new one.
    wired.trouble(1, 2, Trouble::LosesFrom(HELD_BYTES));
    publish_until_heard(HELD_BYTES);
    wired.wires.heal();
    for _ in 0..10 {
        publish_until_heard(0);
    }
    assert!(received.is_sorted(), "{received:?}");
}

#[test]
fn a_write_on_any_node_invalidates_a_tracked_key() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "fjall", "redb"]);
    let mut reader = nodes[2].client();
    reader.call(&["HELLO", "3"]);
    // A member that is still catching up may invalidate all keys.
    assert_eq!(reader.call(&["GET", "k"]), Reply::Null);
    assert_eq!(reader.call(&["CLIENT", "TRACKING", "ON"]), Reply::Ok);
    let told = |keys: Reply| Reply::Push(vec![Reply::bulk("invalidate"), keys]);
    let key = || Reply::Array(vec![Reply::bulk("k")]);
    for n in 0..50 {
        let (value, writer) = (n.to_string(), &nodes[n % 3]);
        assert_eq!(writer.client().call(&["SET", "k", &value]), Reply::Ok);
        if n > 0 {
            assert_eq!(reader.receive().unwrap(), told(key()));
        }
        // A read right after the invalidation sees the new value.
        assert_eq!(reader.call(&["GET", "k"]), Reply::bulk(value));
    }
    let mut writer = nodes[0].client();
    assert_eq!(writer.call(&["SET", "other", "1"]), Reply::Ok);
    assert_eq!(writer.call(&["PEXPIRE", "k", "1000"]), Reply::Int(1));
    assert_eq!(reader.receive().unwrap(), told(key()));
    while reader.call(&["GET", "k"]) != Reply::Null {
        assert_eq!(reader.receive().unwrap(), told(key()));
    }
    assert_eq!(writer.call(&["FLUSHALL"]), Reply::Ok);
    while reader.receive().unwrap() != told(Reply::Null) {}
}
