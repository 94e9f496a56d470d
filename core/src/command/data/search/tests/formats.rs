//! What changes at `SEARCH_LEVEL`, and the fills during which an index answers.

use std::time::Duration;

use super::{CREATE, long_text};
use crate::command::test_client::TestClient;
use crate::level::{DOCUMENTS_LEVEL, REFILL_CONTROL_LEVEL, SEARCH_LEVEL};
use crate::resp::Reply;
use crate::search::{IndexBacklog, StepScope};

/// The first format has 20 matches for each, and the second none.
const OLD_RULES: [&str; 3] = ["ismissing(@n) DIALECT 2", "@t:{a}", "-@k:{x}"];

fn in_refill() -> TestClient {
    let mut client = TestClient::at_level(DOCUMENTS_LEVEL);
    client.ok("FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC INDEXMISSING $.t AS t TAG $.x AS x TEXT $.l[?(@.v!=1)].k AS k TAG");
    for number in 0..20 {
        let text = long_text(number);
        client.ok(&format!(
            r#"JSON.SET d:{number} $ {{"n":null,"t":"a\t","l":[{{"k":"x"}}],"x":"{text}"}}"#
        ));
    }
    assert_eq!(client.settle(), 0);
    client.level = SEARCH_LEVEL;
    assert!(client.step());
    client
}

#[test]
fn an_old_index_keeps_its_rules_until_its_refill_is_swapped_in() {
    let mut client = in_refill();
    client.ok("FT.ALIASADD alias i");
    client.ok("RENAME d:0 first");
    client.ok("RENAME d:19 last");
    client.reload_from_snapshot();
    assert_eq!(OLD_RULES.map(|query| client.total(query)), [20; 3]);
    client.ok("DEBUG CHECK-INDEX i");
    assert!(client.settle() >= 2);
    assert_eq!(OLD_RULES.map(|query| client.total(query)), [0; 3]);
    assert_eq!(client.total("*"), 20);
    client.ok("DEBUG CHECK-INDEX alias");
    client.reload_from_snapshot();
}

#[test]
fn a_refill_begins_again_after_an_alter_and_ends_with_a_drop() {
    let mut client = in_refill();
    client.ok("FT.ALTER i SCHEMA ADD $.l[0].k AS more TAG");
    client.settle();
    assert_eq!(
        [client.total("@more:{x}"), client.total(OLD_RULES[0])],
        [20, 0]
    );
    let mut client = in_refill();
    client.ok("FT.DROPINDEX i DD");
    client.settle();
    assert!(!client.databases().any_indexed());
    client.reload_from_snapshot();
}

#[test]
fn a_refill_can_be_left_out_and_discarded_and_then_begins_again() {
    let refill = |client: &mut TestClient| {
        let backlog = client.transact(|txn| IndexBacklog::read(&txn.view(), txn.level()));
        backlog.unwrap().refills.remove(0)
    };
    let mut client = in_refill();
    let begun = refill(&mut client);
    assert!(!client.step_within(StepScope::decode(3, client.level)));

    client.level = REFILL_CONTROL_LEVEL;
    client.ok("FT.CREATE other ON JSON SCHEMA $.x AS x TEXT");
    while client.step_within(StepScope::decode(2, client.level)) {}
    client.ok("DEBUG CHECK-INDEX other");
    assert_eq!(refill(&mut client).bytes_left, begun.bytes_left);

    assert!(client.step_within(StepScope::decode(3, client.level)));
    let discarded = refill(&mut client);
    assert!(!discarded.has_begun && discarded.bytes_left > begun.bytes_left);
    client.reload_from_snapshot();
    assert_eq!(OLD_RULES.map(|query| client.total(query)), [20; 3]);
    client.settle();
    assert_eq!(OLD_RULES.map(|query| client.total(query)), [0; 3]);
    client.ok("DEBUG CHECK-INDEX i");
}

#[test]
fn during_an_alter_only_queries_on_the_new_fields_wait() {
    let mut client = TestClient::with_long_documents(20, "9000000");
    client.ok(CREATE);
    client.settle();
    client.ok("FT.ALTER i SCHEMA ADD x AS y TEXT t AS u TAG SORTABLE");
    assert_eq!(
        [client.total("@t:{all}"), client.total("@x:w19x0")],
        [20, 1]
    );
    let grouped = "FT.AGGREGATE i * GROUPBY 1 @u REDUCE COUNT 0";
    let meanwhile = client.run(grouped);
    for line in [
        "FT.SEARCH i @u:{all}",
        "FT.SEARCH i w19x0",
        "FT.TAGVALS i u",
    ] {
        assert_eq!(client.query(line, None, &|| Duration::ZERO), None);
    }
    client.settle();
    assert_eq!(client.run(grouped), meanwhile);
}

#[test]
fn paths_and_restore_change_only_with_the_level() {
    let cbor = b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x05\x02\x81\x01\x00";
    let dump = crate::rdb::libraries::with_footer(cbor.to_vec());
    for (level, is_new) in [(DOCUMENTS_LEVEL, false), (SEARCH_LEVEL, true)] {
        let mut client = TestClient::at_level(level);
        client.ok(r#"JSON.SET j $ [{"v":1},{}]"#);
        assert_eq!(
            client.run("JSON.DEL j $[?(@.v!=1)]"),
            Reply::Int(is_new.into())
        );
        client.run_args(&[b"RESTORE", b"k", b"0", &dump]);
        assert_eq!(client.run("JSON.GET k") == Reply::bulk("[1]"), is_new);
    }
}

#[test]
fn scores_follow_lengths_of_any_size_through_changes() {
    let mut client = TestClient::at_level(SEARCH_LEVEL);
    client.ok("FT.CREATE i SCHEMA x TEXT");
    client.settle();
    for number in 0..300 {
        client.ok(&format!("HSET d:{number} x other"));
    }
    for (number, length) in [
        (0, 70_000),
        (126, 65_535),
        (127, 65_534),
        (298, 9),
        (299, 20),
        (299, 2),
    ] {
        client.ok(&format!(
            "HSET d:{number} x word{}",
            ",w".repeat(length - 1)
        ));
    }
    for number in 128..290 {
        client.ok(&format!("DEL d:{number}"));
    }
    client.ok("DEBUG CHECK-INDEX i");
    let keys = [299, 298, 127, 126, 0].map(|number| Reply::bulk(format!("d:{number}")));
    assert_eq!(
        client.run("FT.SEARCH i word NOCONTENT"),
        Reply::Array([&[Reply::Int(5)], &keys[..]].concat())
    );
}
