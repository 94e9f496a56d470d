//! The scores of terms that stand for many words.

use crate::command::test_client::TestClient;
use crate::level::{DOCUMENTS_LEVEL, SEARCH_LEVEL};
use crate::resp::Reply;

fn shop(level: u16) -> TestClient {
    let mut client = TestClient::at_level(level);
    client.ok("FT.CREATE i SCHEMA title TEXT WEIGHT 2 body TEXT note TEXT WEIGHT 0");
    client.settle();
    for place in ["a title", "b title", "c title", "d body"] {
        client.ok(&format!("HSET {place} shoes"));
    }
    client
}

#[test]
fn a_prefix_does_not_favour_the_field_in_which_its_word_is_rare() {
    let keys = ["a", "b", "c", "d"].map(Reply::bulk);
    assert_eq!(
        shop(SEARCH_LEVEL).run("FT.SEARCH i sho* NOCONTENT"),
        Reply::Array([&[Reply::Int(4)], &keys[..]].concat())
    );
}

#[test]
fn a_pattern_scores_as_the_words_that_it_stands_for() {
    for level in [DOCUMENTS_LEVEL, SEARCH_LEVEL] {
        let mut client = shop(level);
        client.ok("HSET both title shoes,shops body shoes,shoes");
        client.ok("HSET weightless note shoes");
        client.ok("HSET expired title shoes body shops");
        client.ok("HPEXPIRE expired 1 FIELDS 1 title");
        // `shops` is a frequent word only in both fields together.
        for number in 0..130 {
            client.ok(&format!("HSET {number} title shops body shops,other"));
        }
        client.now_ms += 10;
        for scorer in ["BM25STD", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX"] {
            let mut ranking = |query: &str| {
                let options = "VERBATIM NOCONTENT WITHSCORES LIMIT 0 200 DIALECT 2";
                match client.run(&format!("FT.SEARCH i {query} SCORER {scorer} {options}")) {
                    Reply::Array(parts) => parts,
                    other => panic!("{query}: {other:?}"),
                }
            };
            for (pattern, words) in [
                ("sho*", "shoes|shops"),
                ("*oes", "shoes"),
                ("*ho*", "shoes|shops"),
                ("w'sho?s'", "shoes|shops"),
                ("%shoes%", "shoes|shops"),
                ("@body:sho*", "@body:(shoes|shops)"),
            ] {
                for pair in ranking(pattern).into_iter().zip(ranking(words)) {
                    let is_same = match &pair {
                        (Reply::Double(got), Reply::Double(right)) => (got - right).abs() < 1e-5,
                        (got, right) => got == right,
                    };
                    assert!(is_same, "level {level}, {scorer}, {pattern}: {pair:?}");
                }
            }
        }
    }
}
