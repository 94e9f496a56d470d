//! The fuzz target of the query parser.

use super::{Node, Query, Syntax};
use crate::search::schema::{FieldKind, Schema};

/// A schema with every kind of field.
pub(in crate::search) fn schema() -> Schema {
    let definition = "SCHEMA title TEXT body TEXT INDEXEMPTY tag TAG INDEXEMPTY INDEXMISSING \
                      id TAG CASESENSITIVE n NUMERIC place GEO hidden TEXT SORTABLE NOINDEX \
                      v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
    let args: Vec<_> = definition.split(' ').map(str::as_bytes).collect();
    Schema::parse(&args).expect("the definition is valid")
}

pub(super) fn syntax(dialect: u8) -> Syntax<'static> {
    let parameters = [
        ("vec", "abcd"),
        ("k", "3"),
        ("neg", "-2"),
        ("word", "A-b"),
        ("empty", ""),
    ];
    let parameters = parameters.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    Syntax {
        dialect,
        parameters: parameters.into(),
        ..Syntax::default()
    }
}

/// Parses `data` in both dialects, and checks what a tree promises.
pub fn fuzz_queries(data: &[u8]) {
    let schema = schema();
    for dialect in [1, 2] {
        if let Ok(query) = Query::parse(data, &schema, &syntax(dialect)) {
            check(&query.filter, &schema, &data[..data.len().min(64)]);
        }
    }
}

fn check(node: &Node, schema: &Schema, word: &[u8]) {
    let has_kind = |field: &usize, kind| {
        schema.fields[*field].is_indexed && schema.fields[*field].kind.name() == kind
    };
    let are_texts = |all: &[usize]| !all.is_empty() && all.iter().all(|one| has_kind(one, "TEXT"));
    if let Node::Word { pattern, .. } | Node::Tag { pattern, .. } = node {
        let matches = pattern.matches(word, |_| Ok::<_, ()>(()));
        assert!(matches == Ok(false) || word.starts_with(pattern.prefix()));
    }
    match node {
        Node::All => {}
        Node::And(nodes) | Node::Or(nodes) => {
            assert!(!nodes.is_empty() || *node == Node::NOTHING);
            nodes.iter().for_each(|node| check(node, schema, word));
        }
        Node::Not(node) | Node::Optional(node) | Node::Weighted(_, node) => {
            check(node, schema, word)
        }
        Node::Word { fields, .. } => assert!(are_texts(fields)),
        Node::Phrase { fields, words } => assert!(are_texts(fields) && !words.is_empty()),
        Node::Tag { field, .. } => assert!(has_kind(field, "TAG")),
        Node::Range { field, .. } => assert!(has_kind(field, "NUMERIC")),
        Node::Radius { field, .. } => assert!(has_kind(field, "GEO")),
        Node::Missing { field } => assert!(schema.fields[*field].indexes_missing),
        Node::VectorRange { probe, .. } => assert!(matches!(
            &schema.fields[probe.field].kind,
            FieldKind::Vector(field) if field.bytes() == probe.vector.len()
        )),
    }
}
