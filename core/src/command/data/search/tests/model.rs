//! Random writes and queries, compared with a scan of all documents.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{QueryContext, long_text, run_query};
use crate::command::test_client::{TestClient, words};
use crate::command::{Call, lookup};
use crate::level::{DOCUMENTS_LEVEL, SEARCH_LEVEL};
use crate::resp::Reply;
use crate::search;
use crate::search::cursor::{CursorSink, Paging};

const KEYS: usize = 700;
const TAGS: [&str; 5] = ["common", "common", "red", "Reddish", "blue"];
/// The first three have one stem, and `the` is a stop word.
const WORDS: [&str; 8] = [
    "run", "runs", "running", "fox", "foxglove", "box", "the", "quick",
];
/// A vector of this many numbers needs an overflow page.
const DIMENSIONS: usize = 260;
const FIELDS: [&str; 5] = ["t", "n", "x", "g", "v"];

/// What a client reads at a key, by field. A vector is its first number, since the rest are zero.
type Document = BTreeMap<String, String>;
type Predicate = Box<dyn Fn(&Document) -> bool>;

struct Model {
    client: TestClient,
    random: StdRng,
    is_json: bool,
    queries: usize,
}

#[derive(Default)]
struct LaterRows(RefCell<Vec<Reply>>);

impl CursorSink for LaterRows {
    fn add(&self, row: &Reply) -> Result<(), Reply> {
        self.0.borrow_mut().push(row.clone());
        Ok(())
    }

    fn finish(&self, _: Paging) -> u64 {
        1
    }
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => panic!("not a string: {other:?}"),
    }
}

fn vector(first: f32) -> Vec<u8> {
    let mut bytes = vec![0; 4 * DIMENSIONS];
    bytes[..4].copy_from_slice(&first.to_le_bytes());
    bytes
}

fn number(document: &Document, field: &str) -> Option<f64> {
    document.get(field)?.split(',').next()?.parse().ok()
}

fn words_of(document: &Document) -> Vec<&str> {
    let words = document
        .get("x")
        .into_iter()
        .flat_map(|text| text.split('-'));
    words.filter(|word| *word != "the").collect()
}

impl Model {
    fn create(&mut self) {
        let (on, path) = if self.is_json {
            ("JSON", "$.")
        } else {
            ("HASH", "")
        };
        self.client.run(&format!(
            "FT.CREATE i ON {on} PREFIX 1 d: SCHEMA {path}t AS t TAG SEPARATOR , {path}long AS long TEXT \
             {path}n AS n NUMERIC INDEXMISSING {path}x AS x TEXT"
        ));
        self.client.run(&format!(
            "FT.ALTER i SCHEMA ADD {path}g AS g GEO \
             {path}v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC L2"
        ));
    }

    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices.choose(&mut self.random).unwrap()
    }

    /// One key in ten is outside the prefix.
    fn key_numbered(number: usize) -> String {
        format!(
            "{}:{number}",
            if number.is_multiple_of(10) { "e" } else { "d" }
        )
    }

    fn key(&mut self) -> String {
        Self::key_numbered(self.random.random_range(0..KEYS))
    }

    fn set_field(&mut self, key: &str, field: &str) {
        let amount: i32 = self.random.random_range(-500..500);
        let value = match field {
            "t" => format!(
                "{},{},id{}",
                self.pick(&TAGS),
                self.pick(&TAGS),
                amount % 200
            ),
            "n" if amount % 100 == 0 => "bad".to_owned(),
            "n" | "v" => amount.to_string(),
            "x" => [(); 4].map(|()| self.pick(&WORDS)).join("-"),
            "g" => format!("{},0", f64::from(amount) / 10.0),
            _ => long_text(amount.unsigned_abs() as usize),
        };
        if !self.is_json {
            let value = if field == "v" {
                vector(amount as f32)
            } else {
                value.into_bytes()
            };
            self.client
                .run_args(&[b"HSET", key.as_bytes(), field.as_bytes(), &value]);
            return;
        }
        let value = match field {
            "v" => format!("[{value}{}]", ",0".repeat(DIMENSIONS - 1)),
            "n" if value != "bad" => value,
            _ => format!("\"{value}\""),
        };
        self.client.run(&format!("JSON.SET {key} $ {{}} NX"));
        self.client
            .run(&format!("JSON.SET {key} $.{field} {value}"));
    }

    fn write(&mut self) {
        let (key, other, field) = (self.key(), self.key(), self.pick(&FIELDS));
        let ms = self.random.random_range(1..300);
        let line = match self.random.random_range(0..20) {
            0..6 => return self.set_field(&key, field),
            6 if self.is_json => format!("JSON.DEL {key} $.{field}"),
            6 => format!("HDEL {key} {field}"),
            7 => format!("DEL {key}"),
            8 | 9 => format!("PEXPIRE {key} {ms}"),
            // A document that was left out for its number returns only once the field is removed.
            10..13
                if field != "n"
                    || self.client.run(&format!("HGET {key} n")) != Reply::bulk("bad") =>
            {
                format!("HPEXPIRE {key} {ms} FIELDS 1 {field}")
            }
            13 => format!("RENAME {key} {other}"),
            14 => format!("COPY {key} {other} REPLACE"),
            15 => format!("SET {key} string PX {ms}"),
            16 => format!("MOVE {key} 1"),
            17 => {
                self.client
                    .transact(|txn| search::remove_due(txn, &Default::default(), 2).unwrap());
                return;
            }
            _ => {
                self.client.now_ms += 40;
                self.client.step();
                return;
            }
        };
        self.client.run(&line);
    }

    fn populate(&mut self) {
        for number in 0..KEYS {
            let key = Self::key_numbered(number);
            for field in FIELDS
                .into_iter()
                .chain((number % 70 == 1).then_some("long"))
            {
                if self
                    .random
                    .random_ratio(if field == "v" { 3 } else { 9 }, 10)
                {
                    self.set_field(&key, field);
                }
            }
        }
    }

    /// The documents that the index should have, read without it.
    fn scan(&mut self) -> BTreeMap<String, Document> {
        let mut documents = BTreeMap::new();
        for key in self.client.strings("KEYS d:*") {
            let command = if self.is_json { "JSON.GET" } else { "HGETALL" };
            let document: Document = match self.client.run(&format!("{command} {key}")) {
                Reply::Map(pairs) => {
                    let field = |(name, value): &(Reply, Reply)| match (text(name), value) {
                        (name, Reply::Bulk(bytes)) if name == "v" => (
                            name,
                            f32::from_le_bytes(*bytes.first_chunk().unwrap()).to_string(),
                        ),
                        (name, _) => (name, text(value)),
                    };
                    pairs.iter().map(field).collect()
                }
                Reply::Bulk(json) => {
                    let members: BTreeMap<String, serde_json::Value> =
                        serde_json::from_slice(&json).unwrap();
                    let plain = |value: &serde_json::Value| {
                        value.get(0).unwrap_or(value).to_string().replace('"', "")
                    };
                    members
                        .iter()
                        .map(|(name, value)| (name.clone(), plain(value)))
                        .collect()
                }
                _ => continue,
            };
            if document.get("n").is_none_or(|value| value != "bad") {
                documents.insert(key, document);
            }
        }
        documents
    }

    fn leaf(&mut self) -> (String, Predicate) {
        let (tag, low) = (
            self.pick(&TAGS).to_lowercase(),
            f64::from(self.random.random_range(-500..500)),
        );
        let (first, second) = (self.pick(&WORDS[..6]), self.pick(&WORDS[..6]));
        let has_tag = |test: Box<dyn Fn(&str) -> bool>| -> Predicate {
            Box::new(move |document| {
                document
                    .get("t")
                    .is_some_and(|tags| tags.to_lowercase().split(',').any(&test))
            })
        };
        let has_word = |test: Box<dyn Fn(&str) -> bool>| -> Predicate {
            Box::new(move |document| words_of(document).into_iter().any(&test))
        };
        let is_between = |field: &'static str, low: f64, high: f64| -> Predicate {
            Box::new(move |document| {
                number(document, field).is_some_and(|value| low < value && value <= high)
            })
        };
        let rare = format!("id{}", (low % 200.0).abs());
        match self.random.random_range(0..14) {
            0 => (
                format!("@t:{{{tag}}}"),
                has_tag(Box::new(move |own| own == tag)),
            ),
            1 | 2 => (
                format!("@t:{{{rare}}}"),
                has_tag(Box::new(move |own| own == rare)),
            ),
            3 => (
                "@t:{re*}".into(),
                has_tag(Box::new(|own| own.starts_with("re"))),
            ),
            4 => (
                "@t:{*ue}".into(),
                has_tag(Box::new(|own| own.ends_with("ue"))),
            ),
            5 => (
                format!("@n:[({low} {}]", low + 50.0),
                is_between("n", low, low + 50.0),
            ),
            6 => (
                format!("@n:[-inf ({}]", low.abs() + 1.0),
                is_between("n", f64::MIN, low.abs()),
            ),
            7 => (
                "ismissing(@n)".into(),
                Box::new(|document| !document.contains_key("n")),
            ),
            8 => {
                let is_form = move |own: &str| {
                    own == first || own.starts_with("run") && first.starts_with("run")
                };
                (format!("@x:{first}"), has_word(Box::new(is_form)))
            }
            9 => (
                "@x:fo*".into(),
                has_word(Box::new(|own| own.starts_with("fo"))),
            ),
            10 => (
                "@x:%sox%".into(),
                has_word(Box::new(|own| own == "fox" || own == "box")),
            ),
            11 => (
                format!("@x:\"{first} {second}\""),
                Box::new(move |document| {
                    words_of(document)
                        .windows(2)
                        .any(|pair| pair == [first, second])
                }),
            ),
            // A degree of the equator has 111.2 km.
            12 => (
                format!("@g:[{} 0 562 km]", low / 10.0),
                is_between("g", low / 10.0 - 5.05, low / 10.0 + 5.05),
            ),
            _ => (
                "@v:[VECTOR_RANGE 10000 $zero]".into(),
                is_between("v", -100.5, 100.0),
            ),
        }
    }

    fn filter(&mut self, depth: usize) -> (String, Predicate) {
        let choice = self.random.random_range(0..6);
        if depth == 0 || choice == 0 {
            return self.leaf();
        }
        let ((left, first), (right, second)) = (self.filter(depth - 1), self.filter(depth - 1));
        match choice {
            1 | 2 => (
                format!("(({left}) ({right}))"),
                Box::new(move |it| first(it) && second(it)),
            ),
            3 => (
                format!("(({left}) | ({right}))"),
                Box::new(move |it| first(it) || second(it)),
            ),
            4 => (format!("(({left}) ~({right}))"), first),
            _ => (format!("(-({left}))"), Box::new(move |it| !first(it))),
        }
    }

    /// The total and the keys.
    fn search(&mut self, query: &str, options: &str) -> (usize, Vec<String>) {
        let zero = vector(0.0);
        let mut args = vec![
            &b"FT.SEARCH"[..],
            b"i",
            query.as_bytes(),
            b"NOCONTENT",
            b"DIALECT",
            b"2",
        ];
        args.extend([&b"PARAMS"[..], b"2", b"zero", &zero]);
        args.extend(options.split(' ').map(str::as_bytes));
        match self.client.run_args(&args) {
            Reply::Array(ref parts) if let [Reply::Int(total), keys @ ..] = &parts[..] => {
                (*total as usize, keys.iter().map(text).collect())
            }
            other => panic!("{query}: {other:?}"),
        }
    }

    /// The sorted keys from the first page of a cursor, and from its stored rows.
    fn page_through(&mut self, query: &str) -> Vec<String> {
        let (zero, later) = (vector(0.0), LaterRows::default());
        let options = words("LOAD 1 __key WITHCURSOR COUNT 7 DIALECT 2 PARAMS 2 zero");
        let args = [
            &words("FT.AGGREGATE i")[..],
            &[query.as_bytes()],
            &options,
            &[&zero],
        ]
        .concat();
        let context = QueryContext {
            cursor: Some(&later),
            ..QueryContext::plain(&|| Duration::ZERO)
        };
        let reply = self.client.transact(|txn| {
            run_query(
                lookup(&args).unwrap(),
                &Call::new(&args, 0),
                &txn.view(),
                context,
            )
        });
        let Ok(Some(Reply::Array(parts))) = reply else {
            panic!("{reply:?}")
        };
        let ([Reply::Array(page), id], later) = (&parts[..], later.0.take()) else {
            panic!("{parts:?}")
        };
        assert!(page.len() <= 8 && (*id == Reply::Int(0)) == later.is_empty());
        let key = |row: &Reply| match row {
            Reply::Map(pairs) => text(&pairs[0].1),
            other => panic!("{other:?}"),
        };
        let mut keys: Vec<_> = page[1..].iter().chain(&later).map(key).collect();
        keys.sort();
        keys
    }

    fn compare(&mut self) {
        self.client.ok("DEBUG CHECK-INDEX i");
        let documents = self.scan();
        assert_eq!(self.search("*", "LIMIT 0 0").0, documents.len());
        for _ in 0..12 {
            let (query, predicate) = self.filter(2);
            let expected: Vec<&String> = documents
                .keys()
                .filter(|key| predicate(&documents[*key]))
                .collect();
            let (total, mut keys) = self.search(&query, "LIMIT 0 10000");
            keys.sort();
            assert_eq!(
                (total, keys.iter().collect()),
                (expected.len(), expected.clone()),
                "{query}"
            );
            assert_eq!(self.page_through(&query), keys, "{query}");
            self.queries += usize::from(total > 0);

            let values = |keys: &[&String], field: &str, rank: fn(f64) -> f64| -> Vec<f64> {
                let value =
                    |key: &&String| number(&documents[*key], field).map_or(f64::INFINITY, rank);
                keys.iter().map(value).collect()
            };
            let mut descending = values(&expected, "n", |value| -value);
            descending.sort_by(f64::total_cmp);
            let (_, page) = self.search(&query, "SORTBY n DESC LIMIT 2 5");
            let wanted: Vec<f64> = descending.into_iter().skip(2).take(5).collect();
            assert_eq!(
                values(&page.iter().collect::<Vec<_>>(), "n", |value| -value),
                wanted,
                "{query}"
            );

            let mut distances = values(&expected, "v", f64::abs);
            distances.retain(|distance| distance.is_finite());
            distances.sort_by(f64::total_cmp);
            distances.truncate(4);
            let (_, nearest) =
                self.search(&format!("({query})=>[KNN 4 @v $zero AS d]"), "SORTBY d");
            assert_eq!(
                values(&nearest.iter().collect::<Vec<_>>(), "v", f64::abs),
                distances,
                "{query}"
            );
        }
    }

    fn run(is_json: bool) {
        let random = StdRng::seed_from_u64(is_json.into());
        let mut model = Model {
            client: TestClient::at_level(DOCUMENTS_LEVEL),
            random,
            is_json,
            queries: 0,
        };
        model.populate();
        for round in 0..14 {
            match round % 7 {
                0 => model.create(),
                2 => {
                    model.client.level = SEARCH_LEVEL;
                    assert_eq!(model.client.step(), round == 2, "a refill begins");
                    model.client.reload_from_snapshot();
                    model.compare();
                }
                3 => {
                    // The index is away for the writes of one round, and then returns with its keys.
                    model.client.ok("SWAPDB 0 2");
                    (0..40).for_each(|_| model.write());
                    model.client.ok("SWAPDB 2 0");
                }
                4 => {
                    model.client.ok("FT.DROPINDEX i");
                    model.client.now_ms += 60_000 * (round / 7);
                    model.client.settle();
                    model.create();
                }
                6 if round == 6 => {
                    model.client.ok("FLUSHDB");
                    assert!(model.client.run("FT.INFO i").is_error());
                    model.create();
                    model.populate();
                }
                _ => {}
            }
            (0..150).for_each(|_| model.write());
            model.client.settle();
            model.compare();
        }
        assert!(
            model.queries > 100,
            "only {} queries had matches",
            model.queries
        );
    }
}

#[test]
fn queries_on_hashes_agree_with_a_scan() {
    Model::run(false);
}

#[test]
fn queries_on_json_agree_with_a_scan() {
    Model::run(true);
}
