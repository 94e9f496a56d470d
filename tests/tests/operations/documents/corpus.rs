//! Random writes to hashes and JSON documents, and queries that are compared with a scan of them.

use std::collections::BTreeSet;

use kvd::outcome::{Fate, fate};
use kvd::resp::Reply;
use kvd_tests::{Client, Node, until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::dialogue::{Dialogue as _, shown};

const WORDS: [&str; 5] = ["amber", "birch", "cedar", "delta", "ember"];

/// The keys under each prefix. They are few, so that writes meet.
const KEYS: u64 = 40;

/// What the indexes know of a document.
struct Scanned {
    key: String,
    tag: String,
    number: Option<u64>,
    text: String,
}

pub(super) struct Corpus(StdRng);

impl Corpus {
    pub(super) fn new(seed: u64) -> Self {
        Corpus(StdRng::seed_from_u64(seed))
    }

    /// Both indexes cover the same prefix, so each must pass over the other type.
    pub(super) fn create_indexes(client: &mut Client) {
        client.asks(
            "FT.CREATE hash PREFIX 1 doc: SCHEMA tag TAG n NUMERIC text TEXT; \
             FT.CREATE json ON JSON PREFIX 1 doc: SCHEMA $.tag AS tag TAG $.n AS n NUMERIC \
             $.text AS text TEXT",
            "OK; OK",
        );
    }

    /// Returns once the TTLs that it has set are over.
    pub(super) fn write(&mut self, client: &mut Client, count: usize) {
        let requests = Vec::from_iter((0..count).map(|_| self.next_write()));
        for pipeline in requests.chunks(20) {
            client.say(&pipeline.join("; "));
            for request in pipeline {
                // A write may find no key, or one of the other type.
                let reply = client.receive().unwrap();
                let has_run = matches!(fate(&reply), None | Some(Fate::Refused));
                assert!(has_run, "{request}: {reply:?}");
            }
        }
        client.asks("SET last 1 PX 30", "OK");
        until("the TTLs are over", || {
            client.call(&["EXISTS", "last"]) == Reply::Int(0)
        });
    }

    /// Compares both indexes with a scan, on every node.
    #[track_caller]
    pub(super) fn check(&mut self, nodes: &[Node]) {
        let mut scanner = serving(&nodes[0]);
        for (index, kind) in [("hash", "hash"), ("json", "ReJSON-RL")] {
            let documents = scan(&mut scanner, kind);
            assert!(documents.len() > 2, "too few documents of type {kind}");
            for node in nodes {
                let mut client = serving(node);
                for shape in 0..6 {
                    let (query, is_match) = self.next_query(shape);
                    let expected = documents.iter().filter(|document| is_match(document));
                    let expected = BTreeSet::from_iter(expected.map(|it| it.key.clone()));
                    let found = search(&mut client, index, &query);
                    assert_eq!(found, expected, "{index} {query} on {}", node.addr());
                }
                client.asks(&format!("DEBUG CHECK-INDEX {index}"), "OK");
            }
        }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.0.next_u64() % end
    }

    fn word(&mut self) -> &'static str {
        WORDS[self.below(WORDS.len() as u64) as usize]
    }

    fn key(&mut self) -> String {
        let prefix = if self.below(6) == 0 { "other" } else { "doc" };
        format!("{prefix}:{}", self.below(KEYS))
    }

    fn next_write(&mut self) -> String {
        let (key, tag, n) = (self.key(), self.word(), self.below(100));
        let text = format!("{} {}", self.word(), self.word());
        match self.below(16) {
            0..4 => format!("HSET {key} tag {tag} n {n} text '{text}'"),
            4..8 => format!(r#"JSON.SET {key} $ '{{"tag":"{tag}","n":{n},"text":"{text}"}}'"#),
            8 => format!("HDEL {key} n"),
            9 => format!("HPEXPIRE {key} {} FIELDS 1 tag", 1 + n / 5),
            10 => format!("JSON.NUMINCRBY {key} $.n 7"),
            11 => format!("JSON.DEL {key} $.tag"),
            12 => format!("PEXPIRE {key} {}", 1 + n / 5),
            13 => format!("RENAME {key} {}", self.key()),
            14 => format!("COPY {key} {} REPLACE", self.key()),
            _ => format!("DEL {key}"),
        }
    }

    fn next_query(&mut self, shape: u8) -> (String, Box<dyn Fn(&Scanned) -> bool>) {
        let (tag, word, low) = (self.word(), self.word(), self.below(70));
        let range = format!("@n:[{low} {}]", low + 40);
        let is_within =
            move |it: &Scanned| it.number.is_some_and(|n| (low..=low + 40).contains(&n));
        match shape {
            0 => ("*".to_owned(), Box::new(|_| true)),
            1 => (format!("@tag:{{{tag}}}"), Box::new(move |it| it.tag == tag)),
            2 => (range, Box::new(is_within)),
            3 => (word.to_owned(), Box::new(move |it| it.text.contains(word))),
            4 => (
                format!("{range} -@tag:{{{tag}}}"),
                Box::new(move |it| is_within(it) && it.tag != tag),
            ),
            _ => (
                format!("(@tag:{{{tag}}}) | (@text:{word})"),
                Box::new(move |it| it.tag == tag || it.text.contains(word)),
            ),
        }
    }
}

/// A connection to a node that has a leader.
pub(super) fn serving(node: &Node) -> Client {
    until("the node serves reads", || {
        let reply = node.client().try_call(&["DBSIZE"]);
        matches!(reply, Ok(Reply::Int(_)))
    });
    node.client()
}

/// The keys of all matches.
#[track_caller]
pub(super) fn search(client: &mut Client, index: &str, query: &str) -> BTreeSet<String> {
    let options = ["NOCONTENT", "LIMIT", "0", "10000", "DIALECT", "2"];
    let reply = client.call(&[&["FT.SEARCH", index, query][..], &options].concat());
    let Reply::Array(items) = &reply else {
        panic!("{index} {query}: {reply:?}");
    };
    let keys = BTreeSet::from_iter(items[1..].iter().map(shown));
    assert_eq!(items[0], Reply::Int(keys.len() as i64), "{query}");
    keys
}

fn scan(client: &mut Client, kind: &str) -> Vec<Scanned> {
    let Reply::Array(keys) = client.call(&["KEYS", "doc:*"]) else {
        panic!("KEYS has failed");
    };
    let mut documents = Vec::new();
    for key in keys.iter().map(shown) {
        if shown(&client.call(&["TYPE", &key])) != kind {
            continue;
        }
        let [tag, number, text] = ["tag", "n", "text"].map(|field| {
            let value = match kind {
                "hash" => client.call(&["HGET", &key, field]),
                _ => client.call(&["JSON.GET", &key, &format!("$.{field}")]),
            };
            shown(&value).trim_matches(['[', ']', '"']).to_owned()
        });
        let number = number.parse().ok();
        documents.push(Scanned {
            key,
            tag,
            number,
            text,
        });
    }
    documents
}
