//! Clusters with several shards.

mod chaos;
mod cli;
mod cli_replace;
mod clients;
mod data;
mod histories;
mod monitoring;
mod moves;
mod ownership;
mod production;
mod removal;
mod replacement;
mod users;

use kvd::keyspace::slot;
use kvd::resp::Reply;
use kvd_tests::shards::move_slots;
use kvd_tests::{Client, Node, until};

use crate::dialogue::Dialogue as _;

// Of two equal shards, the first has the slot of `b` and the second that of `a`.

/// Moves the slot of `key`.
#[track_caller]
fn move_key(from: &Node, key: &str, to: &str) {
    let slot = slot(key.as_bytes());
    move_slots(from, slot, slot, to);
}

/// Pauses `shard1` while `shard0` moves the slot of `a` to it, in a phase that begins with `phase`.
/// Returns the client that waits for the move.
fn hang_target(source: &Node, target: &Node, phase: &str) -> Client {
    let [mut client, mut back] = [source, target].map(Node::client);
    for n in 0..4 {
        let set = ["SET", &format!("{{a}}{n}"), &"x".repeat(1 << 20)];
        assert!(!client.call(&set).is_error());
    }
    let wanted = format!("phase={phase}");
    let is_in_phase = || (source.info("shard_move0")).is_some_and(|it| it.contains(&wanted));
    let ended = || source.info_number("shard_moves") + source.info_number("shard_moves_aborted");
    until("the target hangs in a move", || {
        let before = ended();
        client.say("SHARD MOVE 15495 15495 shard1 FORCE");
        until("the move has begun", || is_in_phase() || ended() > before);
        target.pause();
        // A decision that is under way commits before this write.
        source.client().asks("DEL absent", "0");
        let is_stuck = is_in_phase();
        if !is_stuck {
            target.resume();
            client.receive().unwrap();
            back.call(&["SHARD", "MOVE", "15495", "15495", "shard0", "FORCE"]);
        }
        is_stuck
    });
    client
}

fn moved(key: &str, to: &Node) -> Reply {
    Reply::error(format!("MOVED {} {}", slot(key.as_bytes()), to.addr()))
}

fn text(reply: Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
        other => panic!("{other:?} is no text"),
    }
}
