//! The query language, and the tree that a query is parsed into.
//!
//! Parameters are substituted and fields are resolved to their numbers, so a tree needs no further
//! checks. Words are as the tokenizer gives them. Tags are folded unless their field is case-sensitive.

mod clauses;
pub(super) mod fuzz;
mod parser;
mod pattern;
pub(super) mod ranges;
mod scanner;
mod terms;
#[cfg(test)]
mod tests;

use std::ops::Bound;

use bytes::Bytes;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Query {
    pub(crate) filter: Node,
    pub(crate) nearest: Option<Nearest>,
}

/// A set of documents. A field in it is indexed, and is of the node's kind.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Node {
    All,
    /// At least one node.
    And(Vec<Node>),
    /// Without nodes it matches nothing, like a query of stop words.
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches every document, and raises the score of those that its node matches.
    Optional(Box<Node>),
    Weighted(f64, Box<Node>),
    /// A word in any of these TEXT fields. The empty word stands for an empty value.
    Word {
        fields: Vec<usize>,
        pattern: Pattern,
    },
    /// Consecutive words in one of these TEXT fields, without the stop words. At least one.
    Phrase {
        fields: Vec<usize>,
        words: Vec<Vec<u8>>,
    },
    /// The empty tag stands for an empty value.
    Tag {
        field: usize,
        pattern: Pattern,
    },
    Range {
        field: usize,
        min: Bound<f64>,
        max: Bound<f64>,
    },
    Radius {
        field: usize,
        longitude: f64,
        latitude: f64,
        radius_m: f64,
    },
    /// Its field has INDEXMISSING.
    Missing {
        field: usize,
    },
    VectorRange {
        probe: Probe,
        radius: f64,
    },
}

/// The words or tags that a term stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    /// The word, and those with its stem in fields without NOSTEM. Never a tag.
    Stemmed(Vec<u8>),
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    /// `w'...'`: `*` and `?` are wildcards, and a backslash escapes.
    Wildcard(Vec<u8>),
    /// Within this Levenshtein distance. Never a tag.
    Fuzzy(Vec<u8>, u8),
}

/// The vector that distances are measured from.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Probe {
    pub(crate) field: usize,
    /// Has the field's size.
    pub(crate) vector: Bytes,
    /// The name of the distance in results. A KNN clause always has one: `__FIELD_score` by default.
    pub(crate) distance_name: Option<Bytes>,
    /// The fewest candidates that an approximate search ranks exactly.
    pub(crate) ef_runtime: Option<usize>,
}

/// The KNN clause.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Nearest {
    pub(crate) count: usize,
    pub(crate) probe: Probe,
}

/// What the parser needs besides the text and the schema.
#[derive(Debug, Clone, Default)]
pub(crate) struct Syntax<'a> {
    /// From 1 to 4. Those from 2 on have one syntax.
    pub(crate) dialect: u8,
    pub(crate) parameters: Vec<(&'a [u8], &'a [u8])>,
    /// VERBATIM: no word is `Stemmed`.
    pub(crate) is_verbatim: bool,
    /// NOSTOPWORDS.
    pub(crate) keeps_stop_words: bool,
    /// INFIELDS: the names of the only TEXT fields that words are looked up in.
    pub(crate) text_fields: Option<Vec<&'a [u8]>>,
}

impl Query {
    /// The names under which results show distances.
    pub(crate) fn distance_names(&self) -> Vec<&Bytes> {
        let nearest = self.nearest.iter();
        let mut names: Vec<_> = nearest.flat_map(|knn| &knn.probe.distance_name).collect();
        for node in self.filter.nodes(true) {
            if let Node::VectorRange { probe, .. } = node {
                names.extend(&probe.distance_name);
            }
        }
        names
    }

    /// The highest number of a field that it looks into.
    pub(crate) fn last_field(&self) -> usize {
        let named = self.filter.nodes(true).filter_map(|node| match node {
            Node::Word { fields, .. } | Node::Phrase { fields, .. } => fields.iter().max().copied(),
            Node::Tag { field, .. }
            | Node::Range { field, .. }
            | Node::Radius { field, .. }
            | Node::Missing { field } => Some(*field),
            Node::VectorRange { probe, .. } => Some(probe.field),
            _ => None,
        });
        named
            .chain(self.nearest.iter().map(|knn| knn.probe.field))
            .max()
            .unwrap_or(0)
    }

    /// Whether it has words, or a clause that is there only for the scores.
    pub(crate) fn asks_for_ranking(&self) -> bool {
        self.filter.nodes(false).any(|node| {
            matches!(
                node,
                Node::Word { .. } | Node::Phrase { .. } | Node::Optional(_) | Node::Weighted(..)
            )
        })
    }
}

impl Node {
    /// Matches no document.
    pub(crate) const NOTHING: Node = Node::Or(Vec::new());

    /// This node and those below it, in the order of the text.
    pub(crate) fn nodes(&self, with_negated: bool) -> impl Iterator<Item = &Node> {
        let mut pending = vec![self];
        std::iter::from_fn(move || {
            let node = pending.pop()?;
            match node {
                Node::And(nodes) | Node::Or(nodes) => pending.extend(nodes.iter().rev()),
                Node::Not(inner) if with_negated => pending.push(inner),
                Node::Optional(inner) | Node::Weighted(_, inner) => pending.push(inner),
                _ => {}
            }
            Some(node)
        })
    }
}
