//! Tests of parsing and evaluating paths.

use super::{Path, PathError};
use crate::json::{Value, parse};

fn select(path: &str, document: &str) -> Result<String, PathError> {
    let document = parse(document.as_bytes()).unwrap();
    let matches = Path::parse(path.as_bytes())?.select(&document)?;
    let text = Value::Array(matches.into_iter().cloned().collect()).to_text();
    Ok(String::from_utf8(text).unwrap())
}

#[test]
fn both_kinds_of_path_select_in_document_order() {
    let document = r#"{"n":{"a":"Xy"},"a":[1,2.0,3,4],"c d":null,"$e":5}"#;
    for (path, expected) in [
        ("$..a", r#"[[1,2.0,3,4],"Xy"]"#),
        ("n.a", r#"["Xy"]"#),
        ("['n'][\"\\u0061\"]", r#"["Xy"]"#),
        (".*.a", r#"["Xy"]"#),
        ("$e", "[5]"),
        ("$.prod:name", "[]"),
        ("$.['c d', 'none']", "[null]"),
        ("$.a[-1,0,9,-9]", "[4,1]"),
        ("$.a[1:]", "[2.0,3,4]"),
        ("$.a[-9:-1:2]", "[1,3]"),
        ("$.a[3:1]", "[]"),
        ("$.a[?(@==2||@>3&&@<=$.$e)]", "[2.0,4]"),
        ("$.a[?!(@ != 1)]", "[1]"),
        ("$[?(@.a)].a", r#"["Xy"]"#),
        ("$[?(@.none == 1)]", "[]"),
        (r#"$..[?(@ =~ "(?i)^x\w")]"#, r#"["Xy"]"#),
    ] {
        assert_eq!(select(path, document).unwrap(), expected, "{path}");
    }
}

#[test]
fn malformed_paths_are_refused() {
    for path in [
        "", "$.", "$..", "$[", "$[]", "$['a]", "$[::0]", "$.a b", "$[?(1)]", "$[?(@<)]",
    ] {
        let error = select(path, "1").unwrap_err();
        assert!(matches!(error, PathError::Syntax { .. }), "{path}");
    }
}

#[test]
fn costly_paths_end_at_a_limit() {
    let deep = "[".repeat(128) + &"]".repeat(128);
    let long = format!("[\"{}\"]", "a".repeat(100_000));
    for (path, document, error) in [
        ("a".repeat(70_000), "1", PathError::TooLong),
        (format!("$[?{}", "(".repeat(99)), "1", PathError::TooDeep),
        (
            "$".to_owned() + &"[0,0]".repeat(30),
            &deep,
            PathError::TooManyMatches,
        ),
        (
            "$[?(@ =~ 'a{1000}{1000}')]".into(),
            &long,
            PathError::Pattern,
        ),
        (
            "$[?(@ =~ 'a{1000}b')]".into(),
            &long,
            PathError::TooMuchWork,
        ),
    ] {
        assert_eq!(select(&path, document), Err(error));
    }
}
