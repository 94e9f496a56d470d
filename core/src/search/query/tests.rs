use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::fuzz::{fuzz_queries, schema, syntax};
use super::parser::DEPTH_MAX;
use super::scanner::TERMS_MAX;
use super::*;
use crate::resp::Reply;
use crate::search::arguments::testing::assert_refused;

fn parse(dialect: u8, text: &str) -> Result<Query, Reply> {
    Query::parse(text.as_bytes(), &schema(), &syntax(dialect))
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn show_pattern(pattern: &Pattern) -> String {
    match pattern {
        Pattern::Stemmed(text) => lossy(text),
        Pattern::Exact(text) => format!("'{}'", lossy(text)),
        Pattern::Prefix(text) => format!("{}..", lossy(text)),
        Pattern::Suffix(text) => format!("..{}", lossy(text)),
        Pattern::Infix(text) => format!("..{}..", lossy(text)),
        Pattern::Wildcard(text) => format!("like/{}", lossy(text)),
        Pattern::Fuzzy(text, edits) => format!("{}%{edits}", lossy(text)),
    }
}

/// A short form of a tree. A word in both TEXT fields has no field's number.
fn show(node: &Node) -> String {
    let all = |nodes: &[Node], glue| nodes.iter().map(show).collect::<Vec<_>>().join(glue);
    let place = |fields: &[usize]| match fields {
        [field] => format!("{field}:"),
        _ => String::new(),
    };
    match node {
        Node::All => "*".to_owned(),
        Node::And(nodes) => format!("({})", all(nodes, " ")),
        Node::Or(nodes) => format!("({})", all(nodes, "|")),
        Node::Not(node) => format!("!{}", show(node)),
        Node::Optional(node) => format!("~{}", show(node)),
        Node::Weighted(weight, node) => format!("{}^{weight}", show(node)),
        Node::Word { fields, pattern } => place(fields) + &show_pattern(pattern),
        Node::Phrase { fields, words } => {
            format!("{}<{}>", place(fields), lossy(&words.join(&b' ')))
        }
        Node::Tag { field, pattern } => format!("{field}:{}", show_pattern(pattern)),
        Node::Range { min, max, .. } => {
            let end = |bound: &Bound<f64>| match bound {
                Bound::Included(number) => format!("{number}"),
                Bound::Excluded(number) => format!("({number}"),
                Bound::Unbounded => "_".to_owned(),
            };
            format!("[{} {}]", end(min), end(max))
        }
        Node::Radius {
            longitude,
            latitude,
            radius_m,
            ..
        } => {
            format!("[{longitude} {latitude} {radius_m}]")
        }
        Node::Missing { field } => format!("{field}:missing"),
        Node::VectorRange { probe, radius } => {
            format!(
                "{}<={radius}",
                lossy(probe.distance_name.as_deref().unwrap_or(b"_"))
            )
        }
    }
}

fn shown(dialect: u8, text: &str) -> String {
    let query = parse(dialect, text).unwrap_or_else(|error| panic!("{text}: {error:?}"));
    let nearest = query.nearest.map(|Nearest { count, probe }| {
        format!(" knn {count} {}", lossy(&probe.distance_name.unwrap()))
    });
    show(&query.filter) + &nearest.unwrap_or_default()
}

const IN_BOTH: &[(&str, &str)] = &[
    ("", "()"),
    ("*", "*"),
    ("The", "()"),
    ("Hello, the world!", "(hello world)"),
    ("x -the ~y", "(x ~y)"),
    ("x y | z w", "((x y)|(z w))"),
    (r"x\-y x.y", "(x-y x y)"),
    ("-20 3.14", "(-20 3.14)"),
    ("x-y", "(x !y)"),
    ("x* | *y | *z* | %%Word%%", "(x..|..y|..z..|word%2)"),
    (r#""King of Kings""#, "<king kings>"),
    ("@title|body:x", "x"),
    ("@title:x | @body:y", "(0:x|1:y)"),
    ("@title:x @body:y", "(0:x 1:y)"),
    ("@hidden:x*", "()"),
    (r#"@body:"""#, "1:''"),
    (
        "@tag:{ New York | to be|x\\  }",
        "(2:'new york'|2:'to be'|2:'x ')",
    ),
    (
        r"@id:{A\-b\|c|C:\dir|A*|*B|*C*}",
        r"(3:'A-b|c'|3:'C:\dir'|3:A..|3:..B|3:..C..)",
    ),
    ("@n:[(1 +inf] @n:[-inf (1e3]", "([(1 inf] [-inf (1000])"),
    ("@place:[-122.4 37.7 5 km]", "[-122.4 37.7 5000]"),
    ("(x y) => { $weight: 2.0; $inorder: false; }", "(x y)^2"),
    // LangGraph.
    (
        r#"(@title:("a\.b") @tag:{k\-1|k2})"#,
        "(0:'a.b' (2:'k-1'|2:'k2'))",
    ),
    (r"(@title:users\.1 @tag:{k})", "(0:users.1 2:'k')"),
    (r"@title:users\.\%* @title:*\.b", "(0:users.%.. 0:...b)"),
    (
        "((@tag:{t} @tag:{__empty__}) (-@tag:{x}))",
        "((2:'t' 2:'__empty__') !2:'x')",
    ),
    // redis-om.
    (
        "((@tag:{x}) -(@n:[1 1]))| (@tag:{y}@tag:{z})",
        "((2:'x' ![1 1])|(2:'y' 2:'z'))",
    ),
    ("-((@n:[1 1]) | (@n:[2 2]))", "!([1 1]|[2 2])"),
    // RedisVL and LlamaIndex.
    (
        "@body:(x=>{$weight:2} | y) => { $weight: 0.5 } AND @tag:{x}",
        "((1:x^2|1:y)^0.5 2:'x')",
    ),
    (r#"(@title:"x" & @n:[(1 inf])"#, "(0:'x' [(1 inf])"),
];

const IN_DIALECT_2: &[(&str, &str)] = &[
    ("@title:($word | $k*)", "(0:a-b|0:3..)"),
    (
        r#"@tag:{$word|$empty|"it's-A|b"|w'X?*'}"#,
        "(2:'a-b'|2:''|2:'it's-a|b'|2:like/x?*)",
    ),
    (r#"w'X*y' "w'z?'""#, "(like/x*y like/z?)"),
    ("-@body:''", "!1:''"),
    ("john's dog's", "(john s dog s)"),
    ("@n:[($neg -$neg] @n:[4]", "([(-2 2] [4 4])"),
    ("@n==1 @n >= $k @n<-1.5", "([1 1] [3 _] [_ (-1.5])"),
    ("@n!=1 @n>2 @n<=3", "(([_ (1]|[(1 _]) [(2 _] [_ 3])"),
    ("@place:[$k $neg $k m]", "[3 -2 3]"),
    ("-ismissing(@tag)", "!2:missing"),
    ("*=>[KNN 2 @v $vec]", "* knn 2 __v_score"),
    ("(*) => [ knn $k @v $vec as d ]", "* knn 3 d"),
    (
        "*=>[KNN 2 @v $vec]=>{$yield_distance_as: d; $EF_RUNTIME: 9}",
        "* knn 2 d",
    ),
    (
        "(@tag:{x})=>[KNN 5 @v $vec HYBRID_POLICY BATCHES BATCH_SIZE 9 EF_RUNTIME $k AS d]",
        "2:'x' knn 5 d",
    ),
    (
        "(~@body:(x | y) AND @tag:{z})=>[KNN 1 @v $vec AS d]",
        "(~(1:x|1:y) 2:'z') knn 1 d",
    ),
    ("(~@body:(the))=>[KNN 1 @v $vec AS d]", "* knn 1 d"),
    (
        "(@v:[VECTOR_RANGE $k $vec]=>{$YIELD_DISTANCE_AS: d; $EPSILON: 0.1} @tag:{x})",
        "(d<=3 2:'x')",
    ),
];

#[test]
fn both_dialects_agree_on_most_queries() {
    for (text, tree) in IN_BOTH {
        assert_eq!(shown(1, text), *tree, "{text}");
        assert_eq!(shown(2, text), *tree, "{text}");
    }
}

#[test]
fn dialect_2_adds_parameters_comparisons_and_vectors() {
    for (text, tree) in IN_DIALECT_2 {
        assert_eq!(shown(2, text), *tree, "{text}");
    }
}

#[test]
fn the_dialects_differ_in_precedence() {
    for (text, first, second) in [
        ("-x y", "!(x y)", "(!x y)"),
        ("-x -y", "(!x !y)", "(!x !y)"),
        ("~x y", "~(x y)", "(~x y)"),
        ("@title:x y", "(0:x 0:y)", "(0:x y)"),
        ("@title:x|y", "(0:x|0:y)", "(0:x|y)"),
        (r#"x y | "z" w"#, "(((x y)|'z') w)", "((x y)|('z' w))"),
        ("(@title:'x y')", "(0:x 0:y)", "0:<x y>"),
    ] {
        assert_eq!(
            (&*shown(1, text), &*shown(2, text)),
            (first, second),
            "{text}"
        );
    }
}

#[test]
fn a_wrong_field_matches_nothing_in_dialect_1_and_fails_in_dialect_2() {
    for (text, part) in [
        ("@other:x", "Unknown field at offset 0 near other"),
        ("@title:{x}", "Expected a TAG field"),
        ("@tag:[1 2]", "Expected a NUMERIC field"),
        ("@n:x", "Expected a TEXT field"),
    ] {
        assert_eq!(shown(1, text), "()");
        assert_refused(parse(2, text), part);
    }
}

#[test]
fn malformed_and_unsupported_queries_are_refused() {
    for text in [
        "(x",
        "x)",
        "()",
        "x |",
        "| x",
        "-",
        "\"x",
        "@title",
        "@title:",
        "@title:*",
        "@$.a:x",
        "@tag:{}",
        "@tag:{x",
        "@tag:{x|}",
        "@tag:{x*y}",
        "@n:[]",
        "@n:[1 2 3]",
        "%x",
        "x:y",
        "%%%%x%%%%",
        "@title:(@n:[0 1])",
        "(*=>[KNN 1 @v $vec])",
        "*=>[KNN 1 @v vec]",
        "x=>y",
    ] {
        assert_refused(parse(2, text), "Syntax error");
    }
    for (text, part) in [
        ("$other", "No such parameter `other`"),
        ("@n:[x 1]", "Bad lower range: x"),
        ("@n:[1 nan]", "Bad upper range"),
        ("@place:[0 91 1 m]", "lat/lon"),
        ("@title:''", "Use `INDEXEMPTY` in field creation"),
        ("@id:{$empty}", "Use `INDEXEMPTY` in field creation"),
        ("ismissing(@title)", "INDEXMISSING"),
        ("(x y)=>{$slop: 1}", "SLOP is not supported"),
        ("(x y)=>{$inorder: true}", "INORDER is not supported"),
        ("x=>{$yield_distance_as: d}", "Invalid attribute"),
        ("*=>[KNN -1 @v $vec]", "count"),
        (
            "*=>[KNN 1 @v $k]",
            "blob size (1) does not match index's expected size (4)",
        ),
        ("*=>[KNN 1 @v $vec AS n]", "already exists in schema"),
        ("*=>[KNN 1 @n $vec]", "Expected a VECTOR field"),
    ] {
        assert_refused(parse(2, text), part);
    }
    for text in ["$word", "*=>[KNN 1 @v $vec]", "@n>1", "ismissing(@tag)"] {
        assert_refused(parse(1, text), "needs DIALECT 2");
    }
}

#[test]
fn depth_terms_and_size_are_limited() {
    let nested = |depth| "(".repeat(depth) + "x" + &")".repeat(depth);
    let tags = |count: usize| format!("@tag:{{x{}}}", "|x".repeat(count - 1));
    for dialect in [1, 2] {
        assert_eq!(shown(dialect, &nested(DEPTH_MAX - 1)), "x");
        assert!(parse(dialect, &tags(TERMS_MAX)).is_ok());
        assert_refused(parse(dialect, &nested(DEPTH_MAX)), "nesting");
        assert_refused(parse(dialect, &"-~".repeat(100_000)), "nesting");
        assert_refused(parse(dialect, &tags(TERMS_MAX + 1)), "terms");
        assert_refused(parse(dialect, &"x".repeat(5 << 20)), "bytes");
    }
    let big = vec![b'x'; 1 << 20];
    let syntax = Syntax {
        parameters: vec![(b"p", &big)],
        ..syntax(2)
    };
    assert_refused(
        Query::parse(b"@id:{$p|$p|$p|$p|$p}", &schema(), &syntax),
        "parameters",
    );
}

#[test]
fn mutated_queries_never_panic() {
    let seeds: Vec<_> = IN_BOTH
        .iter()
        .chain(IN_DIALECT_2)
        .map(|(text, _)| text.as_bytes())
        .collect();
    let mut random = StdRng::seed_from_u64(1);
    let mut up_to = |end: usize| random.next_u32() as usize % (end + 1);
    for _ in 0..10_000 {
        let mut text = seeds[up_to(seeds.len() - 1)].to_vec();
        for _ in 0..=up_to(2) {
            let (other, at) = (seeds[up_to(seeds.len() - 1)], up_to(text.len()));
            let piece = &other[up_to(other.len())..];
            match up_to(3) {
                0 => text.truncate(at),
                1 => text.insert(at, up_to(255) as u8),
                _ => _ = text.splice(at..at, piece[..up_to(piece.len())].iter().copied()),
            }
        }
        fuzz_queries(&text);
    }
}
