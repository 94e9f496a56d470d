//! What FT.CREATE defines: the keys that an index covers, and its fields.

use bytes::Bytes;

use super::text::{Language, StopWords};
use crate::json::Path;
use crate::keyspace::Kind;
use crate::level::{DOCUMENTS_LEVEL, SEARCH_LEVEL};

/// The most fields of an index. A field's number must fit 15 bits.
pub(crate) const FIELDS_MAX: usize = 1024;

#[derive(Debug, Clone)]
pub(crate) struct Schema {
    /// The catalog stores it beside the arguments.
    pub(crate) format: Format,
    /// `Hash` or `Json`.
    pub(crate) kind: Kind,
    /// At least one. The empty prefix covers every key.
    pub(crate) prefixes: Vec<Bytes>,
    pub(crate) language: Language,
    pub(crate) stop_words: StopWords,
    /// The factor of every document's score.
    pub(crate) score: f64,
    pub(crate) skips_initial_scan: bool,
    /// A field's position is its number in the stored index, so FT.ALTER only appends.
    pub(crate) fields: Vec<Field>,
}

/// The rules by which an index reads documents, and the layout of its trees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    First = 1,
    /// It adds the positions of words and the codes of vectors. A null is not missing, a length counts
    /// weights, and a JSON tag keeps its spaces.
    Second = 2,
}

impl Format {
    /// The format of new indexes.
    pub(crate) fn at_level(level: u16) -> Self {
        if level < SEARCH_LEVEL {
            Format::First
        } else {
            Format::Second
        }
    }

    /// The feature level whose rules for paths it keeps.
    pub(crate) fn level(self) -> u16 {
        match self {
            Format::First => DOCUMENTS_LEVEL,
            Format::Second => SEARCH_LEVEL,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Field {
    /// The field of a hash, or the text of a path.
    pub(crate) identifier: Bytes,
    /// The parsed identifier, in an index of JSON documents.
    pub(crate) path: Option<Path>,
    /// Its name in queries: what follows AS, or else the identifier.
    pub(crate) name: Bytes,
    pub(crate) kind: FieldKind,
    pub(crate) is_sortable: bool,
    /// UNF: it sorts by its bytes, without folding their case.
    pub(crate) is_unnormalized: bool,
    /// False with NOINDEX.
    pub(crate) is_indexed: bool,
    pub(crate) indexes_empty: bool,
    pub(crate) indexes_missing: bool,
    /// Only reported.
    pub(crate) has_suffix_trie: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum FieldKind {
    Tag {
        /// A JSON string is one tag, unless the schema names a separator.
        separator: Option<u8>,
        is_case_sensitive: bool,
    },
    Text {
        weight: f64,
        /// False with NOSTEM.
        is_stemmed: bool,
    },
    Numeric,
    Geo,
    Vector(VectorField),
}

#[derive(Debug, Clone)]
pub(crate) struct VectorField {
    pub(crate) element: Element,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
    /// `FLAT` or `HNSW`. The latter allows approximate answers.
    pub(crate) algorithm: &'static str,
    /// The algorithm's parameters, by their names in FT.INFO. Only `ef_runtime` has an effect.
    pub(crate) parameters: Vec<(&'static str, Bytes)>,
}

/// The type of a vector's numbers, which are little-endian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Element {
    Float32,
    Float64,
    Float16,
    BFloat16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    Cosine,
    L2,
    InnerProduct,
}

impl Schema {
    pub(crate) fn in_format(&self, format: Format) -> Schema {
        Schema {
            format,
            ..self.clone()
        }
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// What follows ON.
    pub(crate) fn key_type(&self) -> &'static str {
        if self.kind == Kind::Json {
            "JSON"
        } else {
            "HASH"
        }
    }

    /// The number of the field with this name.
    pub(crate) fn find(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }
}

impl Element {
    pub(crate) const ALL: [Self; 4] = [Self::Float32, Self::Float64, Self::Float16, Self::BFloat16];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Element::Float32 => "FLOAT32",
            Element::Float64 => "FLOAT64",
            Element::Float16 => "FLOAT16",
            Element::BFloat16 => "BFLOAT16",
        }
    }

    pub(crate) fn bytes(self) -> usize {
        match self {
            Element::Float16 | Element::BFloat16 => 2,
            Element::Float32 => 4,
            Element::Float64 => 8,
        }
    }
}

impl VectorField {
    /// The size of one vector.
    pub(crate) fn bytes(&self) -> usize {
        self.dimensions * self.element.bytes()
    }
}

impl Field {
    /// Its options without a value, as FT.CREATE and FT.INFO name them.
    pub(crate) fn flags(&self) -> impl Iterator<Item = &'static str> {
        let flags = [
            (
                "CASESENSITIVE",
                matches!(
                    self.kind,
                    FieldKind::Tag {
                        is_case_sensitive: true,
                        ..
                    }
                ),
            ),
            (
                "NOSTEM",
                matches!(
                    self.kind,
                    FieldKind::Text {
                        is_stemmed: false,
                        ..
                    }
                ),
            ),
            ("WITHSUFFIXTRIE", self.has_suffix_trie),
            ("INDEXEMPTY", self.indexes_empty),
            ("INDEXMISSING", self.indexes_missing),
            ("SORTABLE", self.is_sortable),
            ("UNF", self.is_unnormalized),
            ("NOINDEX", !self.is_indexed),
        ];
        flags
            .into_iter()
            .filter_map(|(name, is_set)| is_set.then_some(name))
    }
}

impl FieldKind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Vector(_) => "VECTOR",
        }
    }
}

impl Metric {
    pub(crate) const ALL: [Self; 3] = [Self::Cosine, Self::L2, Self::InnerProduct];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Metric::Cosine => "COSINE",
            Metric::L2 => "L2",
            Metric::InnerProduct => "IP",
        }
    }
}
