//! Writes to indexed hashes and JSON documents, and queries that must see every acknowledged one.
//!
//! Each client has its own documents, so it knows what a query must return. A write with an unknown
//! outcome may take effect at any later time, so its key is not used or judged again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvd::outcome::Fate;
use kvd::resp::Reply;
use kvd_tests::{Client, Node, history, pause, until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::clients::{PATIENCE, Shared};
use crate::dialogue::{Dialogue as _, shown};

/// Each has one client, whose keys begin with the index's name.
pub(super) const INDEXES: [&str; 2] = ["hashes", "documents"];

const SELECT: [&str; 2] = ["SELECT", "2"];

/// The keys that a client writes at a time.
const KEYS: usize = 24;

/// Creates the indexes on a healthy cluster.
pub(super) fn create(client: &mut Client) {
    assert_eq!(client.call(&SELECT), Reply::Ok);
    client.asks(
        "FT.CREATE hashes PREFIX 1 hashes: SCHEMA version NUMERIC group TAG text TEXT; \
         FT.CREATE documents ON JSON PREFIX 1 documents: SCHEMA $.version AS version NUMERIC \
         $.group AS group TAG $.text AS text TEXT",
        "OK; OK",
    );
}

pub(super) struct Author {
    index: &'static str,
    random: StdRng,
    /// Numbers the writes.
    version: u64,
    keys: Vec<String>,
    /// The version of each document that certainly exists.
    stored: BTreeMap<String, u64>,
    doubtful: BTreeSet<String>,
    /// The queries that had to find a document, and did.
    confirmed: usize,
}

impl Author {
    pub(super) fn new(index: &'static str, seed: u64) -> Self {
        Author {
            index,
            random: StdRng::seed_from_u64(seed),
            version: 0,
            keys: (0..KEYS).map(|n| format!("{index}:{n}")).collect(),
            stored: BTreeMap::new(),
            doubtful: BTreeSet::new(),
            confirmed: 0,
        }
    }

    /// Sends requests through one node after another until told to stop.
    pub(super) fn run(&mut self, shared: &Shared<'_>) {
        while !shared.stopped() {
            pause("the node may be restarting", Duration::from_millis(20));
            let addr = &shared.addrs[self.below(shared.addrs.len() as u64) as usize];
            let Ok(mut client) = Client::connect(addr) else {
                continue;
            };
            client.set_patience(PATIENCE);
            let mut is_usable = client
                .try_call(&SELECT)
                .is_ok_and(|reply| reply == Reply::Ok);
            while is_usable && !shared.stopped() && self.below(8) > 0 {
                pause("limits the rate", Duration::from_millis(self.below(40)));
                let (kind, outcome) = match self.below(2) {
                    0 => ("indexed-write", self.write(&mut client)),
                    _ => ("query", self.query(&mut client, false)),
                };
                is_usable = outcome == Ok(None);
                match outcome {
                    Ok(fate) => shared.note(kind, false, fate),
                    Err(violation) => shared.record.lock().unwrap().broken(violation),
                }
            }
        }
    }

    /// After healing: checks all documents and the index on every member. Returns the index's name, and
    /// how many queries under faults have shown something.
    pub(super) fn settle(&mut self, nodes: &[Node]) -> (&'static str, usize) {
        let confirmed = self.confirmed;
        for node in nodes {
            let mut client = node.client();
            assert_eq!(client.call(&SELECT), Reply::Ok);
            until("a query is answered", || {
                let outcome = self.query(&mut client, true);
                outcome.unwrap_or_else(|error| panic!("{error}")).is_none()
            });
            client.asks(&format!("DEBUG CHECK-INDEX {}", self.index), "OK");
        }
        (self.index, confirmed)
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random.next_u64() % end
    }

    fn write(&mut self, client: &mut Client) -> Result<Option<Fate>, String> {
        self.version += 1;
        let (at, deletes) = (self.below(KEYS as u64) as usize, self.below(5) == 0);
        let (key, version, group) = (self.keys[at].clone(), self.version, self.version % 3);
        let request = if deletes {
            format!("DEL {key}")
        } else if self.index == "hashes" {
            format!("HSET {key} version {version} group g{group} text w{group},v{version}")
        } else {
            format!(
                r#"JSON.SET {key} $ {{"version":{version},"group":"g{group}","text":"w{group},v{version}"}}"#
            )
        };
        let reply = client.try_call(&Vec::from_iter(request.split(' '))).ok();
        let fate = fate(&request, reply.as_ref())?;
        match fate {
            None if deletes => _ = self.stored.remove(&key),
            None => _ = self.stored.insert(key, version),
            Some(Fate::Unknown) => {
                self.stored.remove(&key);
                self.doubtful.insert(key);
                self.keys[at] = format!("{}:{at}:{version}", self.index);
            }
            Some(Fate::NotDone | Fate::Refused) => {}
        }
        Ok(fate)
    }

    fn query(&mut self, client: &mut Client, wants_all: bool) -> Result<Option<Fate>, String> {
        let (group, from) = (self.below(3), self.version.saturating_sub(self.below(30)));
        let (query, group, from) = match self.below(3) {
            _ if wants_all => ("*".to_owned(), None, 0),
            0 => (format!("@version:[{from} +inf]"), None, from),
            1 => (format!("@group:{{g{group}}}"), Some(group), 0),
            _ => (format!("@text:w{group}"), Some(group), 0),
        };
        let request = [
            "FT.SEARCH",
            self.index,
            &query,
            "NOCONTENT",
            "LIMIT",
            "0",
            "10000",
        ];
        let reply = client.try_call(&request).ok();
        // An injected read error ends the node, and this reply may get out first. The last query has
        // no such excuse, since it must be answered.
        if !wants_all && reply == Some(Reply::error("ERR internal error")) {
            return Ok(Some(Fate::NotDone));
        }
        let Some(Reply::Array(items)) = &reply else {
            return fate(&query, reply.as_ref());
        };
        let found = items[1..].iter().map(shown);
        let found = BTreeSet::from_iter(found.filter(|key| !self.doubtful.contains(key)));
        let is_match = |version: u64| version >= from && group.is_none_or(|it| version % 3 == it);
        let expected = self
            .stored
            .iter()
            .filter(|(_, version)| is_match(**version));
        let expected = BTreeSet::from_iter(expected.map(|(key, _)| key.clone()));
        if found != expected {
            return Err(format!(
                "{query} has found {found:?} instead of {expected:?}"
            ));
        }
        self.confirmed += usize::from(!found.is_empty());
        Ok(None)
    }
}

/// No fault explains a refusal.
fn fate(request: &str, reply: Option<&Reply>) -> Result<Option<Fate>, String> {
    match history::fate(reply) {
        None | Some(Fate::Refused) if reply.is_some_and(Reply::is_error) => {
            Err(format!("{request} was answered {reply:?}"))
        }
        fate => Ok(fate),
    }
}
