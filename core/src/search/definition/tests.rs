use super::*;
use crate::resp::Protocol;
use crate::search::arguments::testing::{assert_refused, with_args};
use crate::search::info::{Statistics, create_args, describe};

const EVERYTHING: &str = "on hash prefix 2 a: b: language German score 0.5 nohl maxtextfields \
    stopwords 2 Zu ab schema t text nostem weight 2.5 sortable unf withsuffixtrie \
    g as tags tag separator | casesensitive indexempty indexmissing n numeric sortable noindex \
    sortable as place geo v vector hnsw 12 dim 3 type float16 distance_metric ip m 8 \
    initial_cap 100 epsilon 0.01 indexmissing";

fn parse(line: &str) -> Result<Schema, Reply> {
    with_args(line, Schema::parse)
}

fn canonical(schema: &Schema) -> String {
    String::from_utf8(schema.to_args().join(&b' ')).unwrap()
}

fn info(schema: &Schema, protocol: Protocol) -> Reply {
    describe(b"index", schema, &Statistics::default(), protocol)
}

/// An array of simple strings, as Redis sends them.
fn simple(line: &str) -> Reply {
    Reply::Array(
        line.split(' ')
            .map(|word| Reply::simple(word.to_owned()))
            .collect(),
    )
}

#[test]
fn the_stored_form_is_pinned() {
    assert_eq!(
        canonical(&parse(EVERYTHING).unwrap()),
        "ON HASH PREFIX 2 a: b: LANGUAGE german SCORE 0.5 STOPWORDS 2 ab zu SCHEMA \
         t AS t TEXT WEIGHT 2.5 NOSTEM WITHSUFFIXTRIE SORTABLE UNF \
         g AS tags TAG SEPARATOR | CASESENSITIVE INDEXEMPTY INDEXMISSING \
         n AS n NUMERIC SORTABLE UNF NOINDEX sortable AS place GEO \
         v AS v VECTOR HNSW 14 TYPE FLOAT16 DIM 3 DISTANCE_METRIC IP M 8 EF_CONSTRUCTION 200 \
         EF_RUNTIME 10 EPSILON 0.01 INDEXMISSING"
    );
    assert_eq!(
        canonical(&parse("ON JSON SKIPINITIALSCAN SCHEMA $.a AS a TAG").unwrap()),
        "ON JSON PREFIX 1  LANGUAGE english SCORE 1 SKIPINITIALSCAN SCHEMA $.a AS a TAG"
    );
}

#[test]
fn schemas_survive_the_stored_form_and_ft_info() {
    for line in [
        EVERYTHING,
        "SCHEMA a TAG weight NUMERIC text TEXT SORTABLE tag AS as TAG",
        "ON JSON PREFIX 1 checkpoint: SCORE 1.0 SCHEMA $.thread_id AS thread_id TAG SEPARATOR , \
         $.checkpoint_ts AS checkpoint_ts NUMERIC $.prefix AS prefix TEXT WEIGHT 1",
        "ON HASH PREFIX 1 :m.Member: SCHEMA pk TAG SEPARATOR | bio TAG SEPARATOR | \
         bio AS bio_fts TEXT SORTABLE CASESENSITIVE NUMERIC",
        "ON JSON PREFIX 1 Album: STOPWORDS 0 SCHEMA $[\"genres\"][*] AS genres TAG \
         $.e AS e VECTOR FLAT 8 TYPE FLOAT32 DIM 1536 DISTANCE_METRIC COSINE BLOCK_SIZE 9",
    ] {
        let schema = parse(line).unwrap();
        let again = parse(&canonical(&schema)).unwrap();
        assert_eq!(format!("{again:?}"), format!("{schema:?}"));
        assert_eq!(
            create_args(&info(&schema, Protocol::Resp2)),
            Ok(schema.to_args())
        );
    }
}

#[test]
fn bad_and_unsupported_definitions_are_refused_by_name() {
    let vector = |rest| format!("SCHEMA v VECTOR {rest}");
    for (line, part) in [
        ("ON HASH", "No schema found"),
        ("SCHEMA", "Fields arguments are missing"),
        ("PREFIX 9 a SCHEMA a TAG", "PREFIX"),
        ("FILTER @a>1 SCHEMA a TAG", "FILTER is not supported"),
        ("TEMPORARY 5 SCHEMA a TAG", "TEMPORARY is not supported"),
        ("LANGUAGE chinese SCHEMA a TAG", "chinese is not supported"),
        ("SCORE 2 SCHEMA a TAG", "Invalid score"),
        ("SCHEMA a", "does not have a type"),
        ("SCHEMA a TAG a TEXT", "Duplicate field in schema - a"),
        ("SCHEMA a TAG SEPARATOR ab", "single character"),
        ("SCHEMA a TEXT PHONETIC dm:en", "PHONETIC is not supported"),
        ("SCHEMA a GEOSHAPE", "GEOSHAPE is not supported"),
        ("ON JSON SCHEMA $.[ TAG", "Invalid JSONPath"),
        (&vector("SVS-VAMANA 0"), "SVS-VAMANA is not supported"),
        (&vector("FLAT 2 TYPE INT8"), "INT8 is not supported"),
        (&vector("FLAT 2 DIM 0"), "DIM"),
        (&vector("FLAT 2 M 4"), "`M`"),
        (&vector("FLAT 4 TYPE FLOAT32 DIM 2"), "DISTANCE_METRIC"),
    ] {
        assert_refused(parse(line), part);
    }
    let fields: String = (0..=FIELDS_MAX).map(|n| format!(" f{n} TAG")).collect();
    assert_refused(parse(&format!("SCHEMA{fields}")), "limited to 1024");
}

#[test]
fn fields_are_added_all_or_none() {
    let mut schema = parse("SCHEMA a TAG").unwrap();
    assert_refused(
        with_args("b TEXT a GEO", |args| schema.add_fields(args)),
        "Duplicate",
    );
    assert_eq!(schema.fields.len(), 1);
    with_args("b TEXT c GEO", |args| schema.add_fields(args)).unwrap();
    assert_eq!(schema.find(b"c"), Some(2));
}

#[test]
fn ft_info_has_the_positions_and_flags_that_clients_read() {
    let schema = parse("SCHEMA t TEXT SORTABLE").unwrap();
    let entries = |protocol| match info(&schema, protocol) {
        Reply::Map(entries) => entries,
        other => panic!("{other:?}"),
    };
    let (flat, nested) = (entries(Protocol::Resp2), entries(Protocol::Resp3));
    assert!(flat.len() >= 21);
    assert_eq!(flat[4].0, Reply::bulk("num_docs"));
    let pairs = [
        ("identifier", Reply::bulk("t")),
        ("attribute", Reply::bulk("t")),
        ("type", Reply::bulk("TEXT")),
        ("WEIGHT", Reply::Double(1.0)),
    ];
    let flag = Reply::bulk("SORTABLE");
    let words = pairs
        .clone()
        .into_iter()
        .flat_map(|(name, value)| [Reply::bulk(name), value]);
    assert_eq!(
        flat[3].1,
        Reply::Array(vec![Reply::Array(words.chain([flag.clone()]).collect())])
    );
    let field = Reply::fields(
        pairs
            .into_iter()
            .chain([("flags", Reply::Array(vec![flag]))]),
    );
    assert_eq!(nested[3].1, Reply::Array(vec![field]));
}

#[test]
fn the_info_of_redis_becomes_a_definition_or_a_reason() {
    let import = |definition: &str, field: &str| {
        let info = Reply::Array(vec![
            Reply::simple("index_definition"),
            simple(definition),
            Reply::simple("attributes"),
            Reply::Array(vec![simple(&format!(
                "identifier $.a attribute a type {field}"
            ))]),
        ]);
        create_args(&info).map(|args| String::from_utf8(args.join(&b' ')).unwrap())
    };
    let json = "key_type JSON default_score 1 score_field __score indexes_all false";
    let vector = "VECTOR algorithm FLAT data_type FLOAT32 dim 4 distance_metric L2";
    let created = import(json, vector).unwrap();
    assert!(created.ends_with("$.a AS a VECTOR FLAT 6 TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2"));
    assert!(
        import(json, "VECTOR")
            .unwrap_err()
            .contains("parameters of a vector")
    );
    assert!(
        import(json, "GEOSHAPE coord_system FLAT")
            .unwrap_err()
            .contains("GEOSHAPE")
    );
    assert!(
        import("key_type JSON filter @a>1", "TAG")
            .unwrap_err()
            .contains("FILTER")
    );
    assert!(create_args(&Reply::Null).is_err());
}
