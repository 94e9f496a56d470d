//! The reply of FT.INFO, and FT.CREATE's arguments from such a reply.

use bytes::Bytes;

use super::schema::{Field, FieldKind, Schema};
use super::text::Language;
use crate::resp::number::{format_double, parse_int};
use crate::resp::{Protocol, Reply};

/// The figures of an index.
#[derive(Debug, Clone, Default)]
pub(crate) struct Statistics {
    pub(crate) documents: u64,
    pub(crate) max_document_number: u64,
    pub(crate) terms: u64,
    pub(crate) records: u64,
    pub(crate) failures: u64,
    /// The key and the reason.
    pub(crate) last_failure: Option<(Bytes, Bytes)>,
    pub(crate) is_filling: bool,
    /// From 0 to 1.
    pub(crate) filled: f64,
}

/// The reply of FT.INFO.
///
/// node-redis 4 reads it by position, so the order is that of RediSearch 2.4. Redis's sizes are of
/// memory that an index owns. Here it owns none, and they are zero.
pub(crate) fn describe(
    name: &[u8],
    schema: &Schema,
    statistics: &Statistics,
    protocol: Protocol,
) -> Reply {
    let int = |count: u64| Reply::Int(i64::try_from(count).unwrap_or(i64::MAX));
    let zeros = |names: &[&'static str]| Reply::fields(names.iter().map(|&name| (name, int(0))));
    let fields = schema
        .fields
        .iter()
        .map(|field| describe_field(field, protocol));
    let records_per_document = statistics.records as f64 / statistics.documents.max(1) as f64;
    let mut info = vec![
        ("index_name", Reply::bulk_from(name)),
        ("index_options", Reply::Array(Vec::new())),
        ("index_definition", describe_definition(schema)),
        ("attributes", Reply::Array(fields.collect())),
        ("num_docs", int(statistics.documents)),
        ("max_doc_id", int(statistics.max_document_number)),
        ("num_terms", int(statistics.terms)),
        ("num_records", int(statistics.records)),
        ("inverted_sz_mb", Reply::Double(0.0)),
        ("vector_index_sz_mb", Reply::Double(0.0)),
        ("total_inverted_index_blocks", int(0)),
        ("offset_vectors_sz_mb", Reply::Double(0.0)),
        ("doc_table_size_mb", Reply::Double(0.0)),
        ("sortable_values_size_mb", Reply::Double(0.0)),
        ("key_table_size_mb", Reply::Double(0.0)),
        ("records_per_doc_avg", Reply::Double(records_per_document)),
        ("bytes_per_record_avg", Reply::Double(0.0)),
        ("offsets_per_term_avg", Reply::Double(0.0)),
        ("offset_bits_per_record_avg", Reply::Double(0.0)),
        ("hash_indexing_failures", int(statistics.failures)),
        ("indexing", int(statistics.is_filling.into())),
        ("percent_indexed", Reply::Double(statistics.filled)),
        (
            "gc_stats",
            zeros(&["bytes_collected", "total_ms_run", "total_cycles"]),
        ),
        (
            "cursor_stats",
            zeros(&[
                "global_idle",
                "global_total",
                "index_capacity",
                "index_total",
            ]),
        ),
    ];
    if let Some(words) = schema.stop_words.custom() {
        info.push((
            "stopwords_list",
            Reply::Array(words.iter().map(Reply::bulk_from).collect()),
        ));
    }
    let none = ("N/A".into(), "N/A".into());
    let (key, reason) = statistics.last_failure.clone().unwrap_or(none);
    let errors = [
        ("indexing failures", int(statistics.failures)),
        ("last indexing error", Reply::Bulk(reason)),
        ("last indexing error key", Reply::Bulk(key)),
    ];
    info.push(("cleaning", int(0)));
    info.push(("Index Errors", Reply::fields(errors)));
    info.push(("index_format", int(schema.format as u64)));
    Reply::fields(info)
}

fn describe_definition(schema: &Schema) -> Reply {
    let prefixes = schema.prefixes.iter().cloned().map(Reply::Bulk);
    let mut definition = vec![
        ("key_type", Reply::bulk(schema.key_type())),
        ("prefixes", Reply::Array(prefixes.collect())),
    ];
    if schema.language != Language::default() {
        definition.push(("default_language", Reply::bulk(schema.language.name())));
    }
    definition.push(("default_score", Reply::Double(schema.score)));
    Reply::fields(definition)
}

fn describe_field(field: &Field, protocol: Protocol) -> Reply {
    let mut pairs = vec![
        ("identifier", Reply::Bulk(field.identifier.clone())),
        ("attribute", Reply::Bulk(field.name.clone())),
        ("type", Reply::bulk(field.kind.name())),
    ];
    match &field.kind {
        FieldKind::Tag { separator, .. } => {
            pairs.push(("SEPARATOR", Reply::bulk_from(separator.as_slice())));
        }
        FieldKind::Text { weight, .. } => pairs.push(("WEIGHT", Reply::Double(*weight))),
        FieldKind::Vector(vector) => {
            pairs.extend([
                ("algorithm", Reply::bulk(vector.algorithm)),
                ("data_type", Reply::bulk(vector.element.name())),
                ("dim", Reply::Int(vector.dimensions as i64)),
                ("distance_metric", Reply::bulk(vector.metric.name())),
            ]);
            for (name, value) in &vector.parameters {
                pairs.push((
                    name,
                    parse_int(value).map_or(Reply::Bulk(value.clone()), Reply::Int),
                ));
            }
        }
        FieldKind::Numeric | FieldKind::Geo => {}
    }
    let flags = field.flags().map(Reply::bulk);
    if protocol == Protocol::Resp3 {
        pairs.push(("flags", Reply::Array(flags.collect())));
        return Reply::fields(pairs);
    }
    let flat = pairs
        .into_iter()
        .flat_map(|(name, value)| [Reply::bulk(name), value]);
    Reply::Array(flat.chain(flags).collect())
}

/// The arguments of FT.CREATE after the name, from FT.INFO's reply in RESP2.
///
/// Fails with the reason if the reply is malformed, or if kvd would refuse the index.
pub fn create_args(info: &Reply) -> Result<Vec<Bytes>, String> {
    let mut args = Vec::new();
    let mut fields = Vec::new();
    for (name, value) in pairs(info)? {
        match &name[..] {
            b"index_options" => args.extend(texts(value)?),
            b"index_definition" => push_definition(value, &mut args)?,
            b"stopwords_list" => push_list("STOPWORDS", texts(value)?, &mut args),
            b"attributes" => {
                for field in items(value)? {
                    push_field(&texts(field)?, &mut fields)?;
                }
            }
            _ => {}
        }
    }
    args.push("SCHEMA".into());
    args.extend(fields);
    match Schema::parse(&args.iter().map(|arg| &arg[..]).collect::<Vec<_>>()) {
        Ok(schema) => Ok(schema.to_args()),
        Err(Reply::Error(reason)) => Err(reason.trim_start_matches("ERR ").to_owned()),
        Err(_) => Err(malformed()),
    }
}

fn push_definition(definition: &Reply, args: &mut Vec<Bytes>) -> Result<(), String> {
    for (name, value) in pairs(definition)? {
        let option = match &name[..] {
            b"prefixes" => {
                push_list("PREFIX", texts(value)?, args);
                continue;
            }
            b"key_type" => "ON",
            b"default_language" => "LANGUAGE",
            b"default_score" => "SCORE",
            b"filter" => "FILTER",
            // Some versions report these fields under their default names, though nobody set them.
            b"language_field" if text(value)? != "__language" => "LANGUAGE_FIELD",
            b"score_field" if text(value)? != "__score" => "SCORE_FIELD",
            b"payload_field" if text(value)? != "__payload" => "PAYLOAD_FIELD",
            _ => continue,
        };
        args.extend([option.into(), text(value)?]);
    }
    Ok(())
}

fn push_field(words: &[Bytes], args: &mut Vec<Bytes>) -> Result<(), String> {
    let [_, identifier, _, name, _, kind, options @ ..] = words else {
        return Err(malformed());
    };
    args.extend([identifier.clone(), "AS".into(), name.clone(), kind.clone()]);
    if kind != "VECTOR" {
        args.extend_from_slice(options);
        return Ok(());
    }
    let (pairs, flags) = options.as_chunks::<2>();
    let mut algorithm = None;
    let mut parameters = Vec::new();
    for [name, value] in pairs {
        match &name[..] {
            b"algorithm" => algorithm = Some(value.clone()),
            b"data_type" => parameters.extend(["TYPE".into(), value.clone()]),
            _ => parameters.extend([name.clone(), value.clone()]),
        }
    }
    let algorithm = algorithm.ok_or("FT.INFO does not report the parameters of a vector field")?;
    push_list(algorithm, parameters, args);
    args.extend_from_slice(flags);
    Ok(())
}

fn push_list(option: impl Into<Bytes>, list: Vec<Bytes>, args: &mut Vec<Bytes>) {
    args.extend([option.into(), list.len().to_string().into()]);
    args.extend(list);
}

fn malformed() -> String {
    "unexpected reply to FT.INFO".to_owned()
}

fn items(reply: &Reply) -> Result<&[Reply], String> {
    match reply {
        Reply::Array(items) => Ok(items),
        _ => Err(malformed()),
    }
}

fn pairs(reply: &Reply) -> Result<Vec<(Bytes, &Reply)>, String> {
    if let Reply::Map(pairs) = reply {
        return pairs
            .iter()
            .map(|(name, value)| Ok((text(name)?, value)))
            .collect();
    }
    let pairs = items(reply)?.as_chunks::<2>().0.iter();
    pairs
        .map(|[name, value]| Ok((text(name)?, value)))
        .collect()
}

fn texts(reply: &Reply) -> Result<Vec<Bytes>, String> {
    items(reply)?.iter().map(text).collect()
}

fn text(reply: &Reply) -> Result<Bytes, String> {
    match reply {
        Reply::Bulk(bytes) => Ok(bytes.clone()),
        Reply::Simple(text) => Ok(text.to_string().into()),
        Reply::Ok => Ok("OK".into()),
        Reply::Int(number) => Ok(number.to_string().into()),
        Reply::Double(number) => Ok(format_double(*number).into()),
        _ => Err(malformed()),
    }
}
