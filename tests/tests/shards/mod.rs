//! Clusters with several shards.

mod chaos;
mod cli;
mod cli_replace;
mod data;
mod monitoring;
mod moves;
mod ownership;
mod replacement;

use kvd::keyspace::slot;
use kvd::resp::Reply;
use kvd_tests::Node;
use kvd_tests::shards::move_slots;

// Of two equal shards, the first has the slot of `b` and the second that of `a`.

/// Moves the slot of `key`.
#[track_caller]
fn move_key(from: &Node, key: &str, to: &str) {
    let slot = slot(key.as_bytes());
    move_slots(from, slot, slot, to);
}

fn moved(key: &str, to: &Node) -> Reply {
    Reply::error(format!("MOVED {} {}", slot(key.as_bytes()), to.addr()))
}

#[track_caller]
fn assert_error(reply: Reply, part: &str) {
    assert!(
        matches!(&reply, Reply::Error(text) if text.contains(part)),
        "{part}: {reply:?}"
    );
}

fn text(reply: Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
        other => panic!("{other:?} is no text"),
    }
}
