//! What the command scripts cannot show: steps, budgets, users, and the stored state.

mod formats;
mod model;
mod patterns;
mod vectors;

use std::cell::Cell;
use std::time::Duration;

use super::{QueryContext, run_query, step};
use crate::command::replicated::acl::User;
use crate::command::test_client::{TestClient, words};
use crate::command::{Call, lookup, run_write};
use crate::keyspace::Databases;
use crate::level::{Redis, SEARCH_LEVEL};
use crate::resp::Reply;
use crate::search;

const CREATE: &str = "FT.CREATE i PREFIX 1 d: SCHEMA x TEXT t TAG";

fn client() -> TestClient {
    TestClient::at_level(SEARCH_LEVEL)
}

/// A text of 500 words that no other has. Indexing five of them takes more than one step.
fn long_text(number: usize) -> String {
    (0..500).map(|word| format!("w{number}x{word},")).collect()
}

impl TestClient {
    fn ok(&mut self, line: &str) {
        let reply = self.run(line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
    }

    fn with_long_documents(count: usize, options: &str) -> Self {
        let mut client = client();
        for number in 0..count {
            client.ok(&format!("HSET d:{number} t all x {}", long_text(number)));
            client.ok(&format!("PEXPIRE d:{number} {options}"));
        }
        client
    }

    /// Takes one step if the leader would, and returns whether it did.
    fn step(&mut self) -> bool {
        self.step_within(search::StepScope::All)
    }

    fn step_within(&mut self, scope: search::StepScope) -> bool {
        self.transact(|txn| {
            let backlog = search::IndexBacklog::read(&txn.view(), txn.level()).unwrap();
            backlog.needs_step(scope, txn.replicated_ms()) && step(txn, scope).unwrap() == Reply::Ok
        })
    }

    /// Takes all steps, and returns their number.
    fn settle(&mut self) -> usize {
        std::iter::from_fn(|| self.step().then_some(())).count()
    }

    fn total(&mut self, query: &str) -> i64 {
        match self.run(&format!("FT.SEARCH i {query} LIMIT 0 0")) {
            Reply::Array(parts) if let [Reply::Int(total)] = parts[..] => total,
            other => panic!("{query}: {other:?}"),
        }
    }

    fn query(
        &mut self,
        line: &str,
        user: Option<&User>,
        elapsed: &dyn Fn() -> Duration,
    ) -> Option<Reply> {
        let (args, context) = (
            words(line),
            QueryContext {
                user,
                ..QueryContext::plain(elapsed)
            },
        );
        let spec = lookup(&args).unwrap();
        let spec = if spec.is_query() {
            spec
        } else {
            &super::ACCESS_CHECK
        };
        self.transact(|txn| run_query(spec, &Call::new(&args, 0), &txn.view(), context).unwrap())
    }

    fn databases(&mut self) -> Databases {
        self.transact(|txn| txn.view().databases().unwrap())
    }
}

#[track_caller]
fn assert_error(reply: Option<Reply>, start: &str) {
    assert!(
        matches!(&reply, Some(Reply::Error(text)) if text.starts_with(start)),
        "{reply:?}"
    );
}

#[test]
fn a_query_waits_for_the_fill_until_its_time_limit() {
    let mut client = TestClient::with_long_documents(20, "9000000");
    client.ok(CREATE);
    let after = |seconds| move || Duration::from_secs(seconds);
    assert_eq!(client.query("FT.SEARCH i *", None, &after(29)), None);
    assert_eq!(client.query("FT.DROPINDEX i DD", None, &after(29)), None);
    assert_error(client.query("FT.SEARCH i *", None, &after(30)), "TRYAGAIN");
    assert_error(
        client.query("FT.AGGREGATE i * TIMEOUT 900", None, &after(1)),
        "TRYAGAIN",
    );
    assert_error(Some(client.run("FT.DROPINDEX i DD")), "TRYAGAIN");
    assert!(client.settle() >= 3);
    assert_eq!(client.total("@t:{all}"), 20);
}

#[test]
fn a_query_past_its_time_limit_fails_instead_of_returning_a_part() {
    let mut client = TestClient::with_long_documents(20, "9000000");
    client.ok(CREATE);
    client.settle();
    let calls = Cell::new(0);
    let ticking = || Duration::from_millis(calls.replace(calls.get() + 1));
    assert_error(
        client.query("FT.SEARCH i *x1* TIMEOUT 2", None, &ticking),
        "Timeout",
    );
    assert_eq!(client.total("*x1*"), 20);
}

#[test]
fn a_phrase_keeps_the_time_limit_within_one_document() {
    let mut client = client();
    client.ok(CREATE);
    client.ok(&format!("HSET d:1 x {}end", "go,".repeat(3000)));
    let calls = Cell::new(0);
    let ticking = || Duration::from_millis(calls.replace(calls.get() + 1));
    let phrase = format!("\"{}end\"", "go,".repeat(500));
    let query = format!("FT.SEARCH i {phrase} TIMEOUT 100");
    assert_error(client.query(&query, None, &ticking), "Timeout");
    assert_eq!(client.total(&phrase), 1);
}

#[test]
fn reading_a_document_counts_as_work_even_if_no_posting_changes() {
    let (text, stop_words) = (long_text(0), "the,".repeat(1000));
    for fields in [
        format!("x {text}"),
        format!("t {text}"),
        format!("x {stop_words}"),
        format!("x {text} n invalid"),
    ] {
        let mut client = client();
        client.ok(&format!("{CREATE} n NUMERIC"));
        client.ok(&format!("HSET d:1 {fields}"));
        let args: [&[u8]; 4] = [b"HINCRBY", b"d:1", b"other", b"1"];
        let has_room = client.transact(|txn| {
            txn.set_level(crate::level::DOCUMENTS_LEVEL);
            txn.set_room(crate::keyspace::Room { any: 800, light: 0 });
            run_write(lookup(&args).unwrap(), &Call::new(&args, 0), txn).unwrap();
            txn.room().any > 0
        });
        assert!(!has_room, "{fields:.10}");
    }
}

#[test]
fn a_wildcard_keeps_the_time_limit_within_one_tag() {
    let mut client = client();
    client.ok(CREATE);
    client.ok(&format!("HSET d:1 t {}b", "a".repeat(4000)));
    let calls = Cell::new(0);
    let ticking = || Duration::from_millis(calls.replace(calls.get() + 1));
    let wildcard = format!("@t:{{w'*{}b'}} DIALECT 2", "a".repeat(1000));
    let query = format!("FT.SEARCH i {wildcard} TIMEOUT 8");
    assert_error(client.query(&query, None, &ticking), "Timeout");
    assert_eq!(client.total(&wildcard), 1);
}

#[test]
fn a_path_that_repeats_its_matches_leaves_the_document_out() {
    let mut client = client();
    client.ok("FT.CREATE i ON JSON SCHEMA $[0,0,0][0,0,0] AS x TEXT");
    client.ok(&format!("JSON.SET long $ [[\"{}\"]]", long_text(1)));
    client.ok("JSON.SET short $ [[\"x\"]]");
    assert_eq!(client.total("*"), 1);
    client.ok("DEBUG CHECK-INDEX i");
}

#[test]
fn a_malformed_path_to_return_is_refused() {
    let mut client = client();
    client.ok("FT.CREATE i ON JSON SCHEMA $.t AS t TAG");
    assert_error(
        Some(client.run("FT.SEARCH i * RETURN 1 $.[")),
        "Bad arguments for RETURN",
    );
    assert_error(
        Some(client.run("FT.AGGREGATE i * LOAD 1 $.[")),
        "Bad arguments for LOAD",
    );
    client.ok("FT.SEARCH i * RETURN 2 $.absent t");
}

#[test]
fn short_writes_and_deletions_count_as_work_for_an_index() {
    let work = |line: &str| {
        let args = words(line);
        lookup(&args).unwrap().estimated_work(&args)
    };
    let lines = ["HINCRBY d:1 n 1", "DEL d:1 d:2", "HGET d:1 n", "LPUSH l x"];
    assert_eq!(lines.map(work), [64 << 10, 128 << 10, 0, 0]);
}

#[test]
fn an_entry_removes_only_as_many_expired_documents_as_its_work_allows() {
    let mut client = TestClient::with_long_documents(40, "1000");
    client.ok(CREATE);
    client.settle();
    client.now_ms += 2000;
    let expiry = client.transact(|txn| search::remove_due(txn, &Default::default(), 256).unwrap());
    assert!(
        (10..40).contains(&expiry.removed) && expiry.is_unfinished,
        "{expiry:?}"
    );
    assert_eq!(
        client.total("*"),
        0,
        "the others are stored, but have expired"
    );
    client.ok("DEBUG CHECK-INDEX i");
}

#[test]
fn an_equal_index_is_revived_for_a_minute_with_the_writes_since() {
    let mut client = TestClient::with_long_documents(20, "9000000");
    client.ok(CREATE);
    client.settle();
    client.ok("FT.DROPINDEX i");
    client.ok("DEL d:0");
    client.now_ms += 59_000;
    assert_eq!(client.settle(), 0);
    client.ok(CREATE);
    assert_eq!(client.total("*"), 19);

    client.ok("FT.DROPINDEX i");
    client.now_ms += 60_000;
    assert_eq!(client.settle(), 1);
    assert!(!client.databases().any_indexed());
    client.reload_from_snapshot();
}

#[test]
fn dd_deletes_in_steps_and_spares_what_is_written_after_it() {
    let mut client = TestClient::with_long_documents(2, "9000000");
    client.ok("SET d:string 1");
    client.ok(CREATE);
    client.transact(|txn| {
        for number in 0..2000 {
            let line = format!("HSET d:short{number} t all");
            let args = words(&line);
            run_write(lookup(&args).unwrap(), &Call::new(&args, 0), txn).unwrap();
        }
    });
    client.ok("FT.DROPINDEX i DD");
    client.ok("HSET d:short999 t new");
    client.ok(CREATE);
    assert!(client.settle() > 0);
    assert_eq!(client.run("DBSIZE"), Reply::Int(2));
    assert_eq!(client.total("@t:{new}"), 1);
    client.ok("DEBUG CHECK-INDEX i");
}

#[test]
fn a_rollback_undoes_the_changes_of_an_index() {
    let mut client = client();
    client.ok(CREATE);
    client.ok("HSET d:1 t old");
    client.transact(|txn| {
        let savepoint = txn.savepoint();
        for line in ["HSET d:1 t new", "HSET d:2 t old", "FT.DROPINDEX i"] {
            let args = words(line);
            run_write(lookup(&args).unwrap(), &Call::new(&args, 0), txn).unwrap();
        }
        txn.rollback(savepoint);
    });
    assert_eq!([client.total("@t:{old}"), client.total("@t:{new}")], [1, 0]);
    client.ok("DEBUG CHECK-INDEX i");
}

#[test]
fn expire_and_an_unindexed_field_write_no_page_of_the_index() {
    let mut client = TestClient::with_long_documents(3, "9000000");
    client.ok("HSET d:short t a x some,words");
    client.ok(CREATE);
    client.settle();
    for line in [
        "EXPIRE d:short 100",
        "HSET d:short other 1",
        "HSET elsewhere t a",
    ] {
        client.ok(line);
        assert!(
            client.changed_bytes < 200,
            "{line}: {}",
            client.changed_bytes
        );
    }
}

#[test]
fn a_document_with_too_many_postings_is_left_out_and_counted() {
    let mut client = client();
    client.ok(CREATE);
    let text: String = (0..=65_536).map(|word| format!("w{word},")).collect();
    client.ok(&format!("HSET d:1 x {text}"));
    assert_eq!(client.total("*"), 0);
    let Reply::Map(info) = client.run("FT.INFO i") else {
        panic!("no map")
    };
    assert!(info.contains(&(Reply::bulk("hash_indexing_failures"), Reply::Int(1))));
}

#[test]
fn the_check_finds_a_write_that_the_index_has_missed() {
    for (missed, error) in [
        ("d:1", "ERR the index has 2 ids"),
        ("d:3", "ERR the index differs"),
    ] {
        let mut client = client();
        for line in [CREATE, "HSET d:1 t a", "HSET d:2 t b", "HSET other t c"] {
            client.ok(line);
        }
        client.transact(|txn| {
            if !txn.delete(missed.as_bytes()).unwrap() {
                txn.rename(b"other", missed.as_bytes()).unwrap();
            }
        });
        assert_error(Some(client.run("DEBUG CHECK-INDEX i")), error);
    }
}

#[test]
fn the_digest_covers_the_visible_definitions_in_any_order() {
    let digest = |lines: &[&str]| {
        let mut client = client();
        lines.iter().for_each(|line| client.ok(line));
        client.run("DEBUG DIGEST")
    };
    let other = "FT.CREATE other SCHEMA n NUMERIC";
    assert_eq!(digest(&[CREATE, other]), digest(&[other, CREATE]));
    assert_eq!(digest(&[CREATE, "FT.DROPINDEX i"]), digest(&[]));
    assert_ne!(digest(&[CREATE]), digest(&[]));
    assert_ne!(digest(&[CREATE]), digest(&[CREATE, "FT.ALIASADD a i"]));
}

#[test]
fn a_user_needs_access_to_every_key_of_the_prefixes() {
    let mut client = client();
    client.ok("FT.CREATE i PREFIX 2 d:a: d:b: SCHEMA t TAG");
    for (patterns, may_query, may_drop) in [
        ("~d:*", true, true),
        ("~d:a:* ~d:b*", true, true),
        ("~d:[ab]:*", true, true),
        ("%R~*", true, false),
        ("%W~*", false, false),
        ("~d:a:*", false, false),
        ("~d:?:", false, false),
        ("~*:", false, false),
        ("~d:a:1* ~d:b:*", false, false),
        ("~mine:* (~d:* +ttl +hget)", false, false),
        ("~d:a:* (~d:b:* +@all)", false, false),
        ("~mine:* (~d:* +@read)", true, false),
    ] {
        let user = {
            let rules = format!("on +@all {patterns}");
            let (own, selector) = rules.split_at(rules.find('(').unwrap_or(rules.len()));
            let mut rules = words(own.trim());
            rules.extend(Some(selector.as_bytes()).filter(|it| !it.is_empty()));
            User::with_rules(&rules)
        };
        let mut is_allowed = |line| match client.query(line, Some(&user), &|| Duration::ZERO) {
            Some(Reply::Error(text)) if text.starts_with("NOPERM") => false,
            reply => !reply.unwrap().is_error(),
        };
        for line in [
            "FT.SEARCH i *",
            "FT.AGGREGATE i *",
            "FT.INFO i",
            "FT.TAGVALS i t",
        ] {
            assert_eq!(is_allowed(line), may_query, "{patterns}: {line}");
        }
        for line in [
            "FT.DROPINDEX i DD",
            "FT.ALIASADD a i",
            "FT.CREATE j PREFIX 2 d:a: d:b: SCHEMA t TAG",
        ] {
            assert_eq!(is_allowed(line), may_drop, "{patterns}: {line}");
        }
    }
}

#[test]
fn only_a_drop_with_its_documents_is_dangerous() {
    for (rules, allowed) in [
        ("+@all -@dangerous", [true, false]),
        ("+@all -@dangerous +ft.dropindex", [true, true]),
        ("+@dangerous", [false, false]),
        ("+@search", [true, true]),
    ] {
        let user = User::with_rules(&words(&format!("on ~* {rules}")));
        let allows = |line| {
            user.check(lookup(&words(line)).unwrap(), &words(line))
                .is_ok()
        };
        assert_eq!(
            ["FT.DROPINDEX i", "FT.DROPINDEX i dd"].map(allows),
            allowed,
            "{rules}"
        );
        assert_eq!(allows("FT._DROPINDEXIFX i DD"), rules == "+@search");
    }
}

#[test]
fn a_refusal_names_dd_if_the_drop_is_allowed_without_it() {
    let args = words("FT.DROPINDEX i dd");
    for (rules, end) in [
        ("on ~* +@all -@dangerous", " with DD, which is @dangerous"),
        ("on ~* +@read", ""),
    ] {
        let denial = User::with_rules(&words(rules))
            .check(lookup(&args).unwrap(), &args)
            .unwrap_err();
        assert_eq!(
            denial.error(b"app", Redis::NEWEST),
            Reply::error(format!(
                "NOPERM User app has no permissions to run the 'ft.dropindex' command{end}"
            ))
        );
        assert_eq!(denial.parts(), ("command", &b"ft.dropindex"[..]));
    }
}

#[test]
fn a_first_page_reads_little_of_a_large_index() {
    let mut client = client();
    (0..2000).for_each(|n| client.ok(&format!("HSET d:{n} t all,t{n} x word")));
    client.ok(CREATE);
    client.settle();
    client.ok("FT.AGGREGATE i * LOAD 1 t");
    let all = client.read_bytes;
    for line in [
        "FT.AGGREGATE i * LOAD 1 t LIMIT 0 10",
        "FT.SEARCH i @t:{all}",
        "FT.SEARCH i (word)(@t:{t7})",
    ] {
        client.ok(line);
        assert!(
            5 * client.read_bytes < all,
            "{line}: {} of {all}",
            client.read_bytes
        );
    }
}
