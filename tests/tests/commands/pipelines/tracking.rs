//! A client that caches what its pipelines read is never left with a stale value.
//!
//! The client handles replies and invalidations in the order of their arrival. A value that follows
//! its invalidation therefore stays in its cache, as does one that gets none.

use std::collections::BTreeMap;

use kvd::resp::Reply;
use kvd_tests::{Client, Node, cluster, shared, until};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::generator::{create_wide_hash, encode};
use super::seeds;
use crate::dialogue::shown;

/// Pipelines are short for this many keys, because a later read would replace a stale value.
const KEYS: u64 = 4;
const STEPS: usize = 6;
const PIPELINES: usize = 20;

/// `%` is a random key: a hash with the counter `n`. `cache` asks for tracking under OPTIN.
const TEMPLATES: &[&str] = &[
    "cache; HGET % n",
    "cache; HVALS %",
    "cache; EVAL_RO return~redis.call('HGET',KEYS[1],'n') 1 %",
    "HINCRBY % n 1",
    "cache; HVALS %; HINCRBY % n 1",
    "HINCRBY % n 1; cache; HVALS %",
    "cache; MULTI; HVALS %; EXEC",
    "cache; MULTI; HGET % n; HINCRBY % n 1; EXEC",
    "cache; MULTI; HINCRBY % n 1; PUBLISH plain text; HVALS %; EXEC",
    "PUBLISH plain text",
    // The batch is cut between the invalidation of a key and its next read.
    "cache; HGET % n; HINCRBY % n 1; HGETALL {b}wide; cache; HGET % n",
];

struct CachingClient {
    client: Client,
    option: &'static str,
    cache: BTreeMap<String, String>,
}

impl CachingClient {
    fn connect(node: &Node, option: &'static str) -> Self {
        let mut client = node.client();
        client.run("HELLO 3");
        client.run(format!("CLIENT TRACKING ON {option}").trim_end());
        CachingClient {
            client,
            option,
            cache: BTreeMap::new(),
        }
    }

    fn random_pipeline(&self, random: &mut StdRng) -> Vec<String> {
        let caching = if self.option == "OPTIN" {
            "CLIENT CACHING YES; "
        } else {
            ""
        };
        let mut pipeline = Vec::new();
        for _ in 0..STEPS {
            let template = TEMPLATES.choose(random).unwrap();
            let step = template
                .replace("cache; ", caching)
                .replace('%', &random_key(random));
            pipeline.extend(step.split("; ").map(str::to_owned));
        }
        pipeline
    }

    /// The next reply. Invalidations before it are applied to the cache.
    fn receive(&mut self) -> Reply {
        loop {
            match self.client.receive().unwrap() {
                Reply::Push(parts) => match &parts[1] {
                    Reply::Array(keys) => self
                        .cache
                        .retain(|key, _| !keys.contains(&Reply::bulk_from(key))),
                    _ => self.cache.clear(),
                },
                reply => return reply,
            }
        }
    }

    fn receive_replies(&mut self, pipeline: &[String]) {
        let mut queued: Vec<&str> = Vec::new();
        for command in pipeline {
            match self.receive() {
                reply if reply == Reply::queued() => queued.push(command),
                Reply::Array(replies) if command == "EXEC" => {
                    for (command, reply) in queued.drain(..).zip(replies) {
                        self.update_cache(command, &reply);
                    }
                }
                reply => self.update_cache(command, &reply),
            }
        }
    }

    fn update_cache(&mut self, command: &str, reply: &Reply) {
        assert!(!reply.is_error(), "{command}: {reply:?}");
        let Some(key) = command.split(' ').find(|word| word.starts_with("key")) else {
            return;
        };
        if !command.starts_with("HINCRBY") {
            let value = shown(reply).replace(['[', ']'], "");
            self.cache.insert(key.to_owned(), value);
        } else if self.option == "NOLOOP" {
            self.cache.remove(key);
        }
    }

    /// Waits until every cached value is the one that `writer` reads.
    fn await_invalidations(&mut self, writer: &mut Client, context: &str) {
        for (key, value) in self.cache.clone() {
            let current = shown(&writer.call(&["HGET", &key, "n"]));
            if value != current {
                let what = format!("{key}, cached as {value} and now {current}, is invalidated");
                until(&format!("{what}\n{context}"), || {
                    self.client.send(&["PING"]).unwrap();
                    assert_eq!(self.receive(), Reply::pong());
                    !self.cache.contains_key(&key)
                });
            }
        }
    }
}

fn random_key(random: &mut StdRng) -> String {
    format!("key{}", random.next_u64() % KEYS)
}

fn change_all_keys(writer: &mut Client) {
    let writes: Vec<_> = (0..KEYS).map(|n| format!("HINCRBY key{n} n 1")).collect();
    writer.send_raw(&encode(&writes)).unwrap();
    for _ in writes {
        assert!(!writer.receive().unwrap().is_error());
    }
}

fn check_cache(mut reader: CachingClient, writer: &mut Client, random: &mut StdRng) {
    let mut cached = 0;
    for _ in 0..PIPELINES {
        let pipeline = reader.random_pipeline(random);
        let context = format!("TRACKING ON {}: {}", reader.option, pipeline.join("; "));
        reader.client.send_raw(&encode(&pipeline)).unwrap();
        for _ in 0..random.next_u64() % 3 {
            writer.run(&format!("HINCRBY {} n 1", random_key(random)));
        }
        reader.receive_replies(&pipeline);
        reader.await_invalidations(writer, &context);
        cached += reader.cache.len();
        // What is left in the cache must still be tracked. Sometimes it stays for the next pipeline.
        if !random.next_u64().is_multiple_of(3) {
            change_all_keys(writer);
            reader.await_invalidations(writer, &context);
        }
    }
    assert!(cached > 0, "no value ever stayed in the cache");
}

#[test]
fn mixed_pipelines_leave_no_stale_value_in_a_cache() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["memory", "memory"]);
    let mut writer = nodes[0].client();
    writer.run(&create_wide_hash());
    change_all_keys(&mut writer);
    for seed in seeds(6) {
        let mut random = StdRng::seed_from_u64(seed);
        for node in &nodes {
            for option in ["", "NOLOOP", "OPTIN"] {
                check_cache(
                    CachingClient::connect(node, option),
                    &mut writer,
                    &mut random,
                );
            }
        }
    }
}
