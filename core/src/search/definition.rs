//! A schema from the arguments of FT.CREATE and FT.ALTER, and back.
//!
//! Indexes store [`Schema::to_args`], so whatever it has written must always parse the same.

use bytes::Bytes;

use super::arguments::{
    Arguments, at_most, bad, is, keyword, shown, unknown, unsupported, unsupported_value,
};
use super::schema::{Element, FIELDS_MAX, Field, FieldKind, Format, Metric, Schema, VectorField};
use super::text::{Language, StopWords};
use crate::json::Path;
use crate::keyspace::Kind;
use crate::resp::number::format_double;
use crate::resp::{Reply, refusal};

/// Every write compares its key with every prefix.
const PREFIXES_MAX: usize = 1024;

/// The longest lists for natural languages have under 2,000 words.
const STOP_WORDS_MAX: usize = 8192;

/// Every member keeps a definition in memory, with its names, prefixes and stop words.
const DEFINITION_BYTES_MAX: usize = 1 << 20;

/// The largest embeddings have a quarter of this.
const DIMENSIONS_MAX: usize = 32_768;

/// HNSW's parameters by their names in FT.INFO, with the defaults that are reported.
const HNSW_PARAMETERS: [(&str, Option<&str>); 4] = [
    ("M", Some("16")),
    ("ef_construction", Some("200")),
    ("ef_runtime", Some("10")),
    ("epsilon", None),
];

impl Schema {
    /// Parses what follows the index's name in FT.CREATE.
    pub(crate) fn parse(args: &[&[u8]]) -> Result<Schema, Reply> {
        let mut schema = Schema {
            format: Format::Second,
            kind: Kind::Hash,
            prefixes: Vec::new(),
            language: Language::default(),
            stop_words: StopWords::default(),
            score: 1.0,
            skips_initial_scan: false,
            fields: Vec::new(),
        };
        check_size(args)?;
        let mut args = Arguments::new(args);
        while !args.accept("SCHEMA") {
            schema.parse_option(&mut args)?;
        }
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Bytes::new());
        }
        schema.with_fields(args)
    }

    /// Parses what follows SCHEMA ADD in FT.ALTER. An error leaves the schema as it was.
    pub(crate) fn add_fields(&mut self, args: &[&[u8]]) -> Result<(), Reply> {
        check_size(args)?;
        *self = self.clone().with_fields(Arguments::new(args))?;
        Ok(())
    }

    /// The canonical arguments, which [`Schema::parse`] reads back to an equal schema.
    pub(crate) fn to_args(&self) -> Vec<Bytes> {
        let mut args: Vec<Bytes> = vec!["ON".into(), self.key_type().into(), "PREFIX".into()];
        args.push(self.prefixes.len().to_string().into());
        args.extend(self.prefixes.iter().cloned());
        args.extend(["LANGUAGE".into(), self.language.name().into()]);
        args.extend(["SCORE".into(), format_double(self.score).into()]);
        if self.skips_initial_scan {
            args.push("SKIPINITIALSCAN".into());
        }
        if let Some(words) = self.stop_words.custom() {
            args.extend(["STOPWORDS".into(), words.len().to_string().into()]);
            args.extend(words.iter().cloned().map(Bytes::from));
        }
        args.push("SCHEMA".into());
        for field in &self.fields {
            write_field(field, &mut args);
        }
        args
    }

    fn parse_option(&mut self, args: &mut Arguments<'_>) -> Result<(), Reply> {
        let word = args.next().ok_or(Reply::error("No schema found"))?;
        match keyword(word).as_str() {
            "ON" => {
                self.kind = match keyword(args.value("ON")?).as_str() {
                    "HASH" => Kind::Hash,
                    "JSON" => Kind::Json,
                    _ => return refusal("Invalid rule type"),
                }
            }
            "PREFIX" => {
                let prefixes = args.list("PREFIX")?;
                at_most(prefixes.len(), PREFIXES_MAX, "prefixes")?;
                self.prefixes = prefixes
                    .iter()
                    .copied()
                    .map(Bytes::copy_from_slice)
                    .collect();
            }
            "LANGUAGE" => {
                let name = args.value("LANGUAGE")?;
                self.language =
                    Language::find(name).ok_or_else(|| unsupported_value("LANGUAGE", name))?;
            }
            "SCORE" => {
                self.score = args.number("SCORE")?;
                if !(0.0..=1.0).contains(&self.score) {
                    return refusal("Invalid score");
                }
            }
            "STOPWORDS" => {
                let words = args.list("STOPWORDS")?;
                at_most(words.len(), STOP_WORDS_MAX, "stop words")?;
                self.stop_words = StopWords::new(words);
            }
            "SKIPINITIALSCAN" => self.skips_initial_scan = true,
            // These only tune Redis's own data structures.
            "MAXTEXTFIELDS" | "NOHL" => {}
            "INDEXALL" if args.accept("ENABLE") || args.accept("DISABLE") => {}
            option @ ("FILTER" | "TEMPORARY" | "LANGUAGE_FIELD" | "SCORE_FIELD"
            | "PAYLOAD_FIELD" | "NOOFFSETS" | "NOFIELDS" | "NOFREQS") => {
                return Err(unsupported(&format!("the index option {option}")));
            }
            _ => return Err(unknown(word)),
        }
        Ok(())
    }

    fn with_fields(mut self, mut args: Arguments<'_>) -> Result<Schema, Reply> {
        if args.rest().is_empty() {
            return refusal("Fields arguments are missing");
        }
        while let Some(identifier) = args.next() {
            if self.fields.len() == FIELDS_MAX {
                return refusal(format!("Schema is limited to {FIELDS_MAX} fields"));
            }
            let field = parse_field(identifier, &mut args, self.kind == Kind::Json)?;
            if self.find(&field.name).is_some() {
                let name = shown(&field.name);
                return refusal(format!("Duplicate field in schema - {name}"));
            }
            self.fields.push(field);
        }
        // The canonical form can be the longer one, and must parse again.
        check_size(&self.to_args())?;
        Ok(self)
    }
}

fn check_size(args: &[impl AsRef<[u8]>]) -> Result<(), Reply> {
    let bytes = args.iter().map(|arg| arg.as_ref().len()).sum();
    at_most(
        bytes,
        DEFINITION_BYTES_MAX,
        "bytes in an index's definition",
    )
}

fn parse_field(identifier: &[u8], args: &mut Arguments<'_>, is_json: bool) -> Result<Field, Reply> {
    // AS marks the start of a field in the canonical form, so it cannot be an identifier.
    if is(identifier, "AS") {
        return Err(unsupported("a field with the identifier AS"));
    }
    let name = if args.accept("AS") {
        args.value("AS")?
    } else {
        identifier
    };
    let invalid = |what| Reply::error(format!("Invalid {what} for field `{}`", shown(name)));
    let Some(kind) = args.next() else {
        return refusal(format!("Field `{}` does not have a type", shown(name)));
    };
    let kind = match keyword(kind).as_str() {
        "TAG" => FieldKind::Tag {
            separator: (!is_json).then_some(b','),
            is_case_sensitive: false,
        },
        "TEXT" => FieldKind::Text {
            weight: 1.0,
            is_stemmed: true,
        },
        "NUMERIC" => FieldKind::Numeric,
        "GEO" => FieldKind::Geo,
        "VECTOR" => FieldKind::Vector(parse_vector(args)?),
        "GEOSHAPE" => return Err(unsupported("GEOSHAPE")),
        _ => return Err(invalid("field type")),
    };
    let path = is_json.then(|| Path::parse(identifier)).transpose();
    let mut field = Field {
        identifier: Bytes::copy_from_slice(identifier),
        path: path.map_err(|_| invalid("JSONPath"))?,
        name: Bytes::copy_from_slice(name),
        kind,
        is_sortable: false,
        is_unnormalized: false,
        is_indexed: true,
        indexes_empty: false,
        indexes_missing: false,
        has_suffix_trie: false,
    };
    while parse_field_option(&mut field, args)? {}
    // Redis normalizes neither numbers nor the values of JSON, and FT.INFO shows that.
    if field.is_sortable && (is_json || matches!(field.kind, FieldKind::Numeric)) {
        field.is_unnormalized = true;
    }
    Ok(field)
}

/// Returns false at the start of the next field.
fn parse_field_option(field: &mut Field, args: &mut Arguments<'_>) -> Result<bool, Reply> {
    if args.rest().get(1).is_some_and(|word| is(word, "AS")) {
        return Ok(false);
    }
    let has_terms = matches!(field.kind, FieldKind::Tag { .. } | FieldKind::Text { .. });
    let is_vector = matches!(field.kind, FieldKind::Vector(_));
    match &mut field.kind {
        FieldKind::Tag { separator, .. } if args.accept("SEPARATOR") => {
            *separator = match args.value("SEPARATOR")? {
                [byte] => Some(*byte),
                // FT.INFO reports the default of JSON like this, and clients send it back.
                [] if field.path.is_some() => None,
                _ => return refusal("Tag separator must be a single character"),
            }
        }
        FieldKind::Tag {
            is_case_sensitive, ..
        } if args.accept("CASESENSITIVE") => {
            *is_case_sensitive = true;
        }
        FieldKind::Text { weight, .. } if args.accept("WEIGHT") => {
            *weight = args.number("WEIGHT")?;
            if !weight.is_finite() || *weight < 0.0 {
                return Err(bad("WEIGHT", "Value is outside acceptable bounds"));
            }
        }
        FieldKind::Text { is_stemmed, .. } if args.accept("NOSTEM") => *is_stemmed = false,
        FieldKind::Text { .. } if args.accept("PHONETIC") => return Err(unsupported("PHONETIC")),
        _ if has_terms && args.accept("WITHSUFFIXTRIE") => field.has_suffix_trie = true,
        _ if has_terms && args.accept("INDEXEMPTY") => field.indexes_empty = true,
        _ if args.accept("INDEXMISSING") => field.indexes_missing = true,
        _ if !is_vector && args.accept("SORTABLE") => field.is_sortable = true,
        _ if field.is_sortable && args.accept("UNF") => field.is_unnormalized = true,
        _ if !is_vector && args.accept("NOINDEX") => field.is_indexed = false,
        _ => return Ok(false),
    }
    Ok(true)
}

fn parse_vector(args: &mut Arguments<'_>) -> Result<VectorField, Reply> {
    let name = args.value("vector similarity algorithm")?;
    let Some(algorithm) = ["FLAT", "HNSW"].into_iter().find(|known| is(name, known)) else {
        return Err(unsupported_value("the vector algorithm", name));
    };
    let mut args = Arguments::new(args.list("vector similarity number of parameters")?);
    let (mut element, mut dimensions, mut metric) = (None, None, None);
    let mut tuning = HNSW_PARAMETERS.map(|(name, default)| (name, default.map(Bytes::from)));
    while let Some(word) = args.next() {
        let option = format!("vector similarity {algorithm} index `{}`", shown(word));
        match keyword(word).as_str() {
            "TYPE" => {
                let name = args.value(&option)?;
                let found = Element::ALL
                    .into_iter()
                    .find(|known| is(name, known.name()));
                element = Some(found.ok_or_else(|| unsupported_value("the vector type", name))?);
            }
            "DISTANCE_METRIC" => {
                let name = args.value(&option)?;
                let found = Metric::ALL.into_iter().find(|known| is(name, known.name()));
                metric = Some(found.ok_or_else(|| bad(&option, "Unknown argument"))?);
            }
            "DIM" => match args.count(&option)? {
                count @ 1..=DIMENSIONS_MAX => dimensions = Some(count),
                _ => return Err(bad(&option, &format!("must be from 1 to {DIMENSIONS_MAX}"))),
            },
            "INITIAL_CAP" | "BLOCK_SIZE" => _ = args.count(&option)?,
            _ => match tuning.iter_mut().find(|(name, _)| is(word, name)) {
                Some((name, value)) if algorithm == "HNSW" => {
                    let text = match *name {
                        "epsilon" => format_double(args.number(&option)?),
                        _ => args.count(&option)?.to_string(),
                    };
                    *value = Some(text.into());
                }
                _ => return Err(bad(&option, "Unknown argument")),
            },
        }
    }
    let missing = |name| {
        Reply::error(format!(
            "Missing mandatory parameter: cannot create {algorithm} index without specifying \
             {name} argument"
        ))
    };
    let reported = tuning.into_iter().filter(|_| algorithm == "HNSW");
    Ok(VectorField {
        element: element.ok_or_else(|| missing("TYPE"))?,
        dimensions: dimensions.ok_or_else(|| missing("DIM"))?,
        metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
        algorithm,
        parameters: reported
            .filter_map(|(name, value)| Some((name, value?)))
            .collect(),
    })
}

fn write_field(field: &Field, args: &mut Vec<Bytes>) {
    args.extend([field.identifier.clone(), "AS".into(), field.name.clone()]);
    args.push(field.kind.name().into());
    match &field.kind {
        FieldKind::Tag {
            separator: Some(separator),
            ..
        } => {
            args.extend(["SEPARATOR".into(), vec![*separator].into()]);
        }
        FieldKind::Text { weight, .. } => {
            args.extend(["WEIGHT".into(), format_double(*weight).into()]);
        }
        FieldKind::Vector(vector) => {
            let count = 6 + 2 * vector.parameters.len();
            args.extend([vector.algorithm.into(), count.to_string().into()]);
            args.extend(["TYPE".into(), vector.element.name().into()]);
            args.extend(["DIM".into(), vector.dimensions.to_string().into()]);
            args.extend(["DISTANCE_METRIC".into(), vector.metric.name().into()]);
            for (name, value) in &vector.parameters {
                args.extend([name.to_ascii_uppercase().into(), value.clone()]);
            }
        }
        _ => {}
    }
    args.extend(field.flags().map(Bytes::from));
}

#[cfg(test)]
mod tests;
