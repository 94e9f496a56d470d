//! Writers that run through a crash, and the check that no acknowledged write is lost.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvd::outcome::{self, Fate};
use kvd::resp::Reply;

use crate::{Client, Node, StopAtEnd, assert_equal_replicas, pause, until};

/// The number of writer threads.
const WRITERS: u64 = 4;

/// The writes of one test: each key is written once, so its value is known.
#[derive(Default)]
pub struct Writes {
    acknowledged: Mutex<BTreeMap<String, String>>,
    /// The writes that were definitely refused.
    refused: Mutex<Vec<String>>,
    next: AtomicU64,
}

impl Writes {
    /// Writes through `addrs` until `stop`.
    fn run(&self, addrs: &[String], stop: &AtomicBool) {
        std::thread::scope(|scope| {
            for writer in 0..WRITERS {
                scope.spawn(move || self.write(writer, addrs, stop));
            }
        });
    }

    fn write(&self, writer: u64, addrs: &[String], stop: &AtomicBool) {
        let mut attempt = writer as usize;
        while !stop.load(Ordering::Relaxed) {
            attempt += 1;
            let Ok(mut client) = Client::connect(&addrs[attempt % addrs.len()]) else {
                pause("the node may be restarting", Duration::from_millis(10));
                continue;
            };
            while !stop.load(Ordering::Relaxed) {
                let n = self.next.fetch_add(1, Ordering::Relaxed);
                let (key, value) = (format!("key:{n}"), format!("value:{n}:{writer}"));
                match client.try_call(&["SET", &key, &value]) {
                    Ok(Reply::Ok) => {
                        self.acknowledged.lock().unwrap().insert(key, value);
                    }
                    // Only a definite refusal guarantees anything.
                    Ok(reply) => match outcome::fate(&reply) {
                        Some(Fate::NotDone | Fate::Refused) => {
                            self.refused.lock().unwrap().push(key);
                        }
                        Some(Fate::Unknown) => {}
                        None => panic!("SET was answered {reply:?}"),
                    },
                    Err(_) => break,
                }
            }
        }
    }

    /// How many writes were definitely refused.
    pub fn refusals(&self) -> usize {
        self.refused.lock().unwrap().len()
    }

    /// How many writes were acknowledged.
    pub fn count(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    /// Checks that this node has every acknowledged write.
    fn check(&self, node: &Node) {
        let mut client = node.client();
        // With a short `--hold`, a read is refused whenever its barrier is slow.
        let mut read = |command: &[&str]| {
            let mut reply = Reply::Null;
            until("the node serves a read", || {
                reply = client.call(command);
                reply.error_prefix() != Some("CLUSTERDOWN")
            });
            reply
        };
        let acknowledged: Vec<(String, String)> = {
            let acknowledged = self.acknowledged.lock().unwrap();
            let pair = |(key, value): (&String, &String)| (key.clone(), value.clone());
            acknowledged.iter().map(pair).collect()
        };
        for some in acknowledged.chunks(500) {
            let keys = some.iter().map(|(key, _)| key.as_str());
            let command: Vec<&str> = std::iter::once("MGET").chain(keys).collect();
            let Reply::Array(found) = read(&command) else {
                panic!("MGET answers an array");
            };
            assert_eq!(found.len(), some.len());
            for ((key, value), found) in some.iter().zip(found) {
                let expected = Reply::bulk(value.clone());
                assert_eq!(found, expected, "{key} on {}", node.dir.display());
            }
        }
        for key in &*self.refused.lock().unwrap() {
            let found = read(&["GET", key]);
            assert_eq!(
                found,
                Reply::Null,
                "{key} exists although its write was refused"
            );
        }
    }
}

/// Runs writers, calls `crash` while they write, and checks everything afterwards.
pub fn survive(nodes: &mut [Node], writes: &Writes, crash: impl FnOnce(&mut [Node])) {
    let addrs: Vec<String> = nodes.iter().map(Node::addr).collect();
    let stop = AtomicBool::new(false);
    let before = writes.count();
    std::thread::scope(|scope| {
        scope.spawn(|| writes.run(&addrs, &stop));
        let _stop = StopAtEnd(&stop);
        until("some writes are acknowledged", || {
            writes.count() >= before + 100
        });
        crash(nodes);
        let after = writes.count();
        until("writes resume", || writes.count() >= after + 50);
    });
    for node in &*nodes {
        writes.check(node);
    }
    assert_equal_replicas(nodes);
}
