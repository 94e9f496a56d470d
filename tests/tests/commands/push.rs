//! Pub/Sub and client tracking across the nodes of a cluster.

use std::collections::BTreeMap;

use kvd::resp::Reply;
use kvd_tests::{Client, Node, alone, cluster, shared};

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

#[test]
fn a_write_on_any_node_invalidates_a_tracked_key() {
    let _alone = alone();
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
