//! Tests of reading, writing and changing values.

use std::borrow::Cow;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::compact::scan;
use super::{DEPTH_MAX, VALUES_MAX, Value, compact, merge, parse};

/// The stored form or the error, which both ways of reading must agree on.
fn stored(text: &str) -> String {
    let [direct, by_tree] = [
        compact(text.as_bytes()).map(Vec::from),
        parse(text.as_bytes()).map(|value| value.to_text()),
    ]
    .map(|result| match result {
        Ok(text) => String::from_utf8(text).unwrap(),
        Err(error) => error.to_string(),
    });
    assert!(direct == by_tree, "{text:.200}");
    direct
}

#[test]
fn stored_text_and_errors_are_pinned() {
    for (text, expected) in [
        (
            "[1e2, 1E16, 1e15, -0]",
            "[100.0,1e16,1000000000000000.0,-0.0]",
        ),
        ("[0.00001, 0.0000012, 5e-324]", "[0.00001,1.2e-6,5e-324]"),
        ("18446744073709551615", "18446744073709551615"),
        ("18446744073709551616", "1.8446744073709552e19"),
        (r#""\u00e9\/\u0001\n\"""#, r#""é/\u0001\n\"""#),
        (r#"{"a":1,"b":{ },"\u0061":2,"a":3}"#, r#"{"a":3,"b":{}}"#),
        ("1e999", "number out of range at line 1 column 5"),
        ("[1,]", "trailing comma at line 1 column 4"),
        ("1 1", "trailing characters at line 1 column 3"),
        ("x", "expected value at line 1 column 1"),
    ] {
        assert_eq!(stored(text), expected);
    }
    assert!(compact(b"\"\xff\"").is_err());
}

#[test]
fn nesting_and_values_end_at_their_limits() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    assert_eq!(stored(&nested(DEPTH_MAX)), nested(DEPTH_MAX));
    assert!(stored(&nested(DEPTH_MAX + 1)).starts_with("recursion limit exceeded"));
    let many = format!("[{}0]", "0,".repeat(VALUES_MAX - 1));
    assert!(
        compact(many.as_bytes())
            .unwrap_err()
            .to_string()
            .contains("values")
    );
}

#[test]
fn a_large_object_is_read_and_merged_without_comparing_all_pairs() {
    let members: String = (0..100_000).map(|n| format!("\"{n}\":{n},")).collect();
    let text = stored(&format!("{{{members}\"0\":7}}"));
    assert!(text.starts_with(r#"{"0":7,"1":1,"#) && text.ends_with(":99999}"));
    let patch = parse(text.as_bytes()).unwrap();
    let mut target = patch.clone();
    merge(&mut target, &patch);
    assert!(target == patch);
}

fn values() -> impl Strategy<Value = Value> {
    let scalar = prop_oneof![
        Just(Value::Null),
        any::<i64>().prop_map(Value::Int),
        any::<u64>().prop_map(|bits| Value::UInt(bits | 1 << 63)),
        any::<u64>().prop_map(|bits| Value::Float(f64::from_bits(bits & !(1 << 52)))),
        "[\0-\u{ff}😀]{0,6}".prop_map(Value::String),
    ];
    scalar.prop_recursive(4, 32, 6, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Value::Array),
            prop::collection::btree_map("[a\",]{0,2}", inner, 0..6)
                .prop_map(|members| Value::Object(members.into_iter().rev().collect())),
        ]
    })
}

#[test]
fn compact_text_is_not_copied_and_white_space_needs_no_tree() {
    let text = r#"{"a":[1,-2.5,0.0,true,null,{}],"b":"é\n\"x\" and more than eight bytes"}"#;
    assert!(matches!(scan(text.as_bytes()), Some(Cow::Borrowed(_))));
    let spaced = r#" { "a" : [ 1e2 , "\u00e9" ] } "#.as_bytes();
    assert_eq!(scan(spaced).unwrap(), r#"{"a":[100.0,"é"]}"#.as_bytes());
}

#[test]
fn a_very_long_float_is_stored_as_it_is_parsed() {
    assert_eq!(stored(&format!("0.{}1e700001", "0".repeat(700_000))), "1.0");
    stored(&format!("9007199254740993{}e-800", "0".repeat(800)));
}

/// Pieces of texts, which are joined at random. Most such texts are invalid.
const PIECES: &str =
    r#"([\[\]{},: \n\x01"\\-]|"[ab]":|"\\u0061":|null|tru|true|0|12|\.5|e|"[a-z]{0,9}"){0,8}"#;

/// Numbers around the limits of those that are stored as they came.
const NUMBERS: &str =
    r"-?(0|[0-9]{1,3}|[0-9]{13,21})(\.0{0,7}([0-9]{0,2}|[0-9]{9,17}))?([eE][+-]?[0-9]{0,3})?";

const STRINGS: &str = r#""([a-z é\x7f]{1,9}|\\["\\/bfnrtx]|\\u00[0-9a-f]{2}|\\ud83d(\\ude00|\\u0041)?|\\uDE0|\x1f){0,4}"?"#;

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), cases: 2000, ..Config::default() })]

    #[test]
    fn the_scan_agrees_with_the_tree(pieces in PIECES, number in NUMBERS, string in STRINGS) {
        for text in [&pieces, &number, &string] {
            stored(text);
            stored(&format!("[{text}]"));
            stored(&format!(r#"{{"a":{text}}}"#));
            stored(&format!(r#"{{ {text}:1,"\u0062":2,{text}:3}}"#));
        }
        stored(&format!("{{{pieces}1}}"));
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

    #[test]
    fn any_value_survives_its_text(value in values()) {
        let text = value.to_text();
        prop_assert_eq!(parse(&text).unwrap(), value);
        prop_assert_eq!(scan(&text).unwrap(), &text[..]);
    }
}
