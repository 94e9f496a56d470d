//! Two shards upgrade one after the other, while clients work and slots move.

use std::path::Path;
use std::time::Duration;

use kvd::raft::entry::FEATURE_LEVEL;
use kvd::resp::Reply;
use kvd_tests::sharded::sockets::{Sockets, block_on, eventually};
use kvd_tests::sharded::{Keys, Load, Network as _, fill};
use kvd_tests::shards::{add, move_slots, status};
use kvd_tests::{Node, StopAtEnd, assert_error, built, join, shared, until};

use crate::{HOLD, level_of, release, restart, transfer_leadership};

const CLIENTS: usize = 7;

/// The longest pauses between a client's calls, and between moves.
const CALL_PAUSE: Duration = Duration::from_millis(100);
const MOVE_PAUSE: Duration = Duration::from_millis(100);

type Shard = [Node; 3];

fn start(root: &Path, name: &str) -> Shard {
    let dir = root.join(name);
    std::fs::create_dir(&dir).unwrap();
    let mut nodes =
        [("node0", "redb"), ("node1", "fjall"), ("node2", "sled")].map(|(name, engine)| {
            let mut node = Node::new(&dir, name, engine).with(&["--max-log-bytes", "1000000"]);
            node.run_from(&release());
            node
        });
    join(&mut nodes);
    nodes
}

struct Run {
    shards: [Shard; 2],
    net: Sockets,
    /// The keys of all rounds so far.
    keys: Keys,
}

impl Run {
    /// Takes steps under a new load, and checks its histories and every shard's contents.
    fn round(&mut self, name: &str, has_mover: bool, steps: impl FnOnce(&mut [Shard; 2], &Load)) {
        let addrs = (self.shards.iter()).map(|shard| shard.iter().map(Node::addr).collect());
        let load = &block_on(Load::create(&self.net, addrs.collect(), self.net.random())).unwrap();
        std::thread::scope(|scope| {
            let _stop = StopAtEnd(&load.stop);
            for id in 0..CLIENTS {
                let net = Sockets::new(self.net.random());
                scope.spawn(move || block_on(load.call(&net, id, CALL_PAUSE)));
            }
            if has_mover {
                let net = Sockets::new(self.net.random());
                scope.spawn(move || block_on(load.rebalance(&net, MOVE_PAUSE)));
            }
            steps(&mut self.shards, load);
        });
        eventually(async || load.read_all(&self.net).await);
        let counts = load.check().unwrap();
        load.check_errors().unwrap();
        let keys = eventually(async || load.audit(&self.net).await);
        let lost = Vec::from_iter(self.keys.difference(&keys));
        assert!(lost.is_empty(), "keys of earlier rounds are lost: {lost:?}");
        self.keys = keys;
        println!("{name}: nothing is lost: {counts:?}");
    }
}

/// Waits for some transactions, and for this many moves.
fn advance(load: &Load, moves: usize) {
    let (transactions, moves) = (load.transactions() + 3, load.moves() + moves);
    until("clients and moves make progress", || {
        load.check_errors().unwrap();
        load.transactions() >= transactions && load.moves() >= moves
    });
}

/// Restarts a member on this build, and lets it lead.
fn upgrade(shard: &mut Shard, n: usize) {
    restart(&mut shard[n], built());
    transfer_leadership(shard, n);
}

fn await_newest_level(shard: &Shard) {
    until("the shard has the newest level", || {
        (shard.iter()).all(|node| level_of(node) == u64::from(FEATURE_LEVEL))
    });
}

/// Moves the slots of shard1 up to `end` to shard0.
fn drain(second: &Shard, end: u16) {
    for [first, last] in &status(&second[0]).shards[1].slots {
        move_slots(&second[0], *first, end.min(*last), "shard0");
    }
}

#[test]
fn two_shards_upgrade_one_by_one_while_slots_move() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = ["shard0", "shard1"].map(|name| start(temp.path(), name));
    let (net, old_level) = (Sockets::new(1), level_of(&shards[0][0]));
    block_on(fill(&net, &shards[0][0].addr())).unwrap();
    add(&shards[0][0], &shards[1][0]);
    move_slots(&shards[0][0], 8192, 16383, "shard1");
    for node in shards.iter().flatten() {
        until("it knows both shards", || status(node).sharded);
    }
    let mut run = Run {
        shards,
        net,
        keys: Keys::new(),
    };

    run.round("shard0 upgraded, level held", true, |[first, _], load| {
        advance(load, 3);
        first[2].set_env(HOLD, Some(&old_level.to_string()));
        for n in 0..3 {
            upgrade(first, n);
            advance(load, 5);
        }
        assert_eq!(level_of(&first[0]), old_level);
    });

    // Slots move only to the shard with the higher level.
    run.round("shard1 upgraded", false, |[first, second], load| {
        first[2].set_env(HOLD, None);
        restart(&mut first[2], built());
        await_newest_level(first);
        for (n, end) in [8191, 12287, 16383].into_iter().enumerate() {
            advance(load, 0);
            drain(second, end);
            assert_eq!(level_of(&second[0]), old_level);
            if u64::from(FEATURE_LEVEL) > old_level {
                let reply = first[0]
                    .client()
                    .call(&["SHARD", "MOVE", "0", "0", "shard1"]);
                let is_refused = matches!(&reply, Reply::Error(text) if text.contains("too old"));
                assert!(is_refused, "{reply:?}");
            }
            upgrade(second, n);
        }
        await_newest_level(second);
        move_slots(&first[0], 8192, 16383, "shard1");
        advance(load, 0);
    });

    run.round("at the newest level", true, |_, load| advance(load, 10));
}

#[test]
fn a_release_moves_no_key_to_a_shard_that_evicts() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let [source, mut target] = ["source", "target"].map(|name| {
        let mut node = Node::new(temp.path(), name, "redb");
        node.run_from(&release());
        node.start();
        node
    });
    assert_eq!(source.client().run("SET job 1"), Reply::Ok);
    let name = add(&source, &target);
    target.set_flags(&["--maxmemory-policy=allkeys-lru", "--max-cache-bytes=1mb"]);
    restart(&mut target, built());
    until("the target evicts", || {
        target.info("eviction_state").as_deref() == Some("on")
    });
    let slot = kvd::keyspace::slot(b"job").to_string();
    let mut reply = Reply::Null;
    until("the move is decided", || {
        reply = source
            .client()
            .call(&["SHARD", "MOVE", &slot, &slot, &name]);
        reply.error_prefix() != Some("TRYAGAIN")
    });
    assert_error(reply, "may evict keys that the source keeps");
    assert_eq!(source.client().run("GET job"), Reply::bulk("1"));
}
