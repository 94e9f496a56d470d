//! The arguments of FT.SEARCH, and those that FT.AGGREGATE shares.

use bytes::Bytes;

use super::arguments::{
    Arguments, at_most, bad, is, keyword, shown, unknown, unsupported, unsupported_value,
};
use super::highlight::Highlighting;
use super::query::{Node, Query, Syntax, ranges};
use super::schema::{FIELDS_MAX, Schema};
use super::text::Language;
use crate::json::Path;
use crate::keyspace::Kind;
use crate::resp::{Reply, refusal};

/// The largest offset and the largest count of LIMIT, as in Redis.
pub(crate) const RESULTS_MAX: usize = 1_000_000;

/// The most fields that a request loads from each document.
pub(super) const RETURNED_MAX: usize = 4 * FIELDS_MAX;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SearchRequest {
    /// Includes FILTER and GEOFILTER.
    pub(crate) query: Query,
    /// INKEYS.
    pub(crate) keys: Option<Vec<Bytes>>,
    /// `None` returns everything.
    pub(crate) returned: Option<Vec<Returned>>,
    /// False with NOCONTENT or RETURN 0.
    pub(crate) has_content: bool,
    pub(crate) has_scores: bool,
    pub(crate) has_sort_keys: bool,
    /// The name of a field or of a distance, and whether the order descends.
    pub(crate) sort: Option<(Bytes, bool)>,
    pub(crate) offset: usize,
    pub(crate) limit: usize,
    /// `None` if the request names none.
    pub(crate) scorer: Option<Scorer>,
    pub(crate) highlighting: Highlighting,
    /// From dialect 3 on, a path shows the array of its matches.
    pub(crate) shows_arrays: bool,
    /// Stems the words of the query, in place of the index's language.
    pub(crate) language: Option<Language>,
    /// Zero asks for no limit.
    pub(crate) timeout_ms: Option<u64>,
}

/// One field of RETURN or LOAD.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Returned {
    /// The name of a distance or of a field of the schema, or else a hash field or a path.
    pub(crate) identifier: Bytes,
    /// Its name in the reply.
    pub(crate) name: Bytes,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Scorer {
    #[default]
    Bm25Std,
    Bm25,
    TfIdf,
    /// Divides by the document's length, not by the count of its most frequent word.
    TfIdfDocNorm,
    /// The weighted counts of the words. A union takes the best of its operands.
    DisMax,
    /// The index's SCORE, whatever the query.
    DocScore,
}

impl SearchRequest {
    /// Parses the arguments from the query on.
    pub(crate) fn parse(args: &[&[u8]], schema: &Schema) -> Result<SearchRequest, Reply> {
        let mut args = Arguments::new(args);
        let text = args.value("the query")?;
        let mut shared = SharedOptions::default();
        let (mut filters, mut highlighting) = (Vec::new(), Highlighting::default());
        let (mut keys, mut returned, mut sort) = (None, None, None);
        let (mut has_content, mut has_scores, mut has_sort_keys) = (true, false, false);
        let (mut offset, mut limit) = (0, 10);
        while let Some(word) = args.next() {
            match keyword(word).as_str() {
                "HIGHLIGHT" => highlighting.parse_highlight(&mut args)?,
                "SUMMARIZE" => highlighting.parse_summarize(&mut args)?,
                "NOCONTENT" => has_content = false,
                "WITHSCORES" => has_scores = true,
                "WITHSORTKEYS" => has_sort_keys = true,
                "LIMIT" => (offset, limit) = parse_limit(&mut args)?,
                "RETURN" => {
                    returned = Some(parse_returned(args.list("RETURN")?, "RETURN", schema)?)
                }
                "INKEYS" => {
                    let list = args.list("INKEYS")?.iter().copied();
                    keys = Some(list.map(Bytes::copy_from_slice).collect());
                }
                "SORTBY" if sort.is_some() => {
                    return refusal("Multiple SORTBY steps are not allowed");
                }
                "SORTBY" => sort = Some((args.value("SORTBY")?, parse_direction(&mut args))),
                option @ ("FILTER" | "GEOFILTER") => {
                    filters.push(parse_filter(option, &mut args, schema)?);
                    at_most(filters.len(), FIELDS_MAX, "filters")?;
                }
                _ => shared.parse(word, &mut args)?,
            }
        }
        let shows_arrays = shared.shows_arrays(schema);
        // Tags or a cut would break JSON text.
        if highlighting.is_asked_for()
            && has_content
            && schema.kind == Kind::Json
            && (returned.is_none() || shows_arrays)
        {
            return refusal(
                "ERR on JSON, HIGHLIGHT and SUMMARIZE need RETURN and a dialect below 3",
            );
        }
        let mut query = Query::parse(text, schema, &shared.syntax)?;
        if !filters.is_empty() {
            filters.insert(0, query.filter);
            query.filter = Node::And(filters);
        }
        let sort = match sort {
            Some((name, descends)) => Some((sort_name(name, &query, schema)?, descends)),
            None => None,
        };
        Ok(SearchRequest {
            query,
            keys,
            has_content: has_content && !returned.as_ref().is_some_and(Vec::is_empty),
            returned,
            has_scores,
            has_sort_keys,
            sort,
            offset,
            limit,
            scorer: shared.scorer,
            highlighting,
            shows_arrays,
            language: shared.language,
            timeout_ms: shared.timeout_ms,
        })
    }
}

/// The options of both FT.SEARCH and FT.AGGREGATE.
pub(super) struct SharedOptions<'a> {
    pub(super) syntax: Syntax<'a>,
    pub(super) scorer: Option<Scorer>,
    pub(super) language: Option<Language>,
    pub(super) timeout_ms: Option<u64>,
}

impl Default for SharedOptions<'_> {
    fn default() -> Self {
        let syntax = Syntax {
            dialect: 1,
            ..Syntax::default()
        };
        Self {
            syntax,
            scorer: None,
            language: None,
            timeout_ms: None,
        }
    }
}

impl<'a> SharedOptions<'a> {
    pub(super) fn shows_arrays(&self, schema: &Schema) -> bool {
        self.syntax.dialect >= 3 && schema.kind == Kind::Json
    }

    /// Parses the option that starts with `word`, or refuses it.
    pub(super) fn parse(&mut self, word: &[u8], args: &mut Arguments<'a>) -> Result<(), Reply> {
        match keyword(word).as_str() {
            "VERBATIM" => self.syntax.is_verbatim = true,
            "NOSTOPWORDS" => self.syntax.keeps_stop_words = true,
            "TIMEOUT" => self.timeout_ms = Some(args.count("TIMEOUT")? as u64),
            "PARAMS" => self.parse_parameters(args.list("PARAMS")?)?,
            "INFIELDS" => {
                let names = args.list("INFIELDS")?;
                at_most(names.len(), FIELDS_MAX, "fields in INFIELDS")?;
                self.syntax.text_fields = (!names.is_empty()).then(|| names.to_vec());
            }
            "DIALECT" => match args.count("DIALECT")? {
                dialect @ 1..=4 => self.syntax.dialect = dialect as u8,
                dialect => return Err(unsupported(&format!("DIALECT {dialect}"))),
            },
            "SCORER" => {
                let name = args.value("SCORER")?;
                self.scorer = Some(match keyword(name).as_str() {
                    "BM25STD" => Scorer::Bm25Std,
                    "BM25" => Scorer::Bm25,
                    "TFIDF" => Scorer::TfIdf,
                    "TFIDF.DOCNORM" => Scorer::TfIdfDocNorm,
                    "DISMAX" => Scorer::DisMax,
                    "DOCSCORE" => Scorer::DocScore,
                    _ => return Err(unsupported_value("SCORER", name)),
                });
            }
            "LANGUAGE" => {
                let name = args.value("LANGUAGE")?;
                self.language =
                    Some(Language::find(name).ok_or_else(|| unsupported_value("LANGUAGE", name))?);
            }
            "FORMAT" => match args.value("FORMAT")? {
                format if is(format, "STRING") => {}
                format => return Err(unsupported_value("FORMAT", format)),
            },
            // Totals are always exact, which both allow.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "SLOP" if args.accept("-1") => {}
            option @ ("HIGHLIGHT" | "SUMMARIZE" | "SLOP" | "INORDER" | "EXPANDER" | "PAYLOAD"
            | "WITHPAYLOADS" | "EXPLAINSCORE" | "WITHCURSOR" | "WITHSCHEMA") => {
                return Err(unsupported(option));
            }
            _ => return Err(unknown(word)),
        }
        Ok(())
    }

    fn parse_parameters(&mut self, list: &[&'a [u8]]) -> Result<(), Reply> {
        let parameters = &mut self.syntax.parameters;
        if !parameters.is_empty() {
            return refusal("Multiple PARAMS are not allowed. Parameters can be defined only once");
        }
        let (pairs, []) = list.as_chunks::<2>() else {
            return refusal("Parameters must be specified in PARAM VALUE pairs");
        };
        parameters.extend(pairs.iter().map(|&[name, value]| (name, value)));
        parameters.sort_unstable_by_key(|&(name, _)| name);
        match parameters.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some(pair) => refusal(format!("Duplicate parameter `{}`", shown(pair[0].0))),
            None => Ok(()),
        }
    }
}

/// The offset and the count.
pub(super) fn parse_limit(args: &mut Arguments<'_>) -> Result<(usize, usize), Reply> {
    let (offset, count) = (args.count("LIMIT")?, args.count("LIMIT")?);
    for (name, value) in [("LIMIT", count), ("OFFSET", offset)] {
        if value > RESULTS_MAX {
            return refusal(format!("{name} exceeds maximum of {RESULTS_MAX}"));
        }
    }
    Ok((offset, count))
}

/// Takes an ASC or a DESC, and returns whether the order descends.
pub(super) fn parse_direction(args: &mut Arguments<'_>) -> bool {
    !args.accept("ASC") && args.accept("DESC")
}

/// Of fields with one name, the first is kept.
pub(super) fn parse_returned(
    list: &[&[u8]],
    option: &str,
    schema: &Schema,
) -> Result<Vec<Returned>, Reply> {
    let mut args = Arguments::new(list);
    let mut fields = Vec::new();
    let mut names = std::collections::BTreeSet::new();
    while let Some(identifier) = args.next() {
        let identifier = without_at(identifier);
        let is_path = schema.kind == Kind::Json && !Path::is_legacy_text(identifier);
        if is_path && let Err(error) = Path::parse(identifier) {
            return Err(bad(option, &error.to_string()));
        }
        let mut name = identifier;
        if args.accept("AS") {
            let missing = || format!("{option} path AS name - must be accompanied with NAME");
            name = args.next().ok_or_else(|| Reply::error(missing()))?;
        }
        if names.insert(name) {
            let [identifier, name] = [identifier, name].map(Bytes::copy_from_slice);
            fields.push(Returned { identifier, name });
            at_most(fields.len(), RETURNED_MAX, "fields to load")?;
        }
    }
    Ok(fields)
}

pub(super) fn without_at(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

pub(super) fn unknown_property(name: &[u8]) -> Reply {
    Reply::error(format!(
        "Property `{}` not loaded nor in schema",
        shown(name)
    ))
}

fn sort_name(name: &[u8], query: &Query, schema: &Schema) -> Result<Bytes, Reply> {
    let distances = query.distance_names();
    let is_known = |name: &&[u8]| {
        schema.find(name).is_some() || distances.iter().any(|known| known[..] == **name)
    };
    let found = [name, without_at(name)].into_iter().find(is_known);
    found
        .map(Bytes::copy_from_slice)
        .ok_or_else(|| unknown_property(name))
}

fn parse_filter(option: &str, args: &mut Arguments<'_>, schema: &Schema) -> Result<Node, Reply> {
    let name = args.value(option)?;
    let kind = if option == "FILTER" { "NUMERIC" } else { "GEO" };
    let Some(field) = schema
        .find(name)
        .filter(|&field| schema.fields[field].kind.name() == kind)
    else {
        return Err(bad(
            option,
            &format!("`{}` is not a {kind} field", shown(name)),
        ));
    };
    let mut next = || args.value(option);
    let node = if option == "FILTER" {
        ranges::range(field, next()?, next()?)?
    } else {
        ranges::circle(field, [next()?, next()?, next()?, next()?])?
    };
    Ok(if schema.fields[field].is_indexed {
        node
    } else {
        Node::NOTHING
    })
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use super::*;
    use crate::search::arguments::testing::{assert_refused, with_args};
    use crate::search::query::{Pattern, fuzz};

    fn parse(line: &str) -> Result<SearchRequest, Reply> {
        with_args(line, |args| SearchRequest::parse(args, &fuzz::schema()))
    }

    #[test]
    fn a_bare_query_has_the_defaults_of_redis() {
        let request = parse("*").unwrap();
        assert_eq!(
            (request.offset, request.limit, request.scorer),
            (0, 10, None)
        );
        assert!(request.has_content && !request.has_scores && request.returned.is_none());
        assert!(!parse("* RETURN 0").unwrap().has_content);
        assert!(!parse("* nocontent").unwrap().has_content);
    }

    #[test]
    fn a_vector_query_of_redisvl_is_understood() {
        let request = parse(
            "*=>[KNN·3·@v·$vector·AS·d] SCORER TFIDF WITHSCORES TIMEOUT 50 RETURN 5 d $.a AS a d \
             SORTBY d DESC DIALECT 2 LIMIT 1 3 params 2 vector abcd INKEYS 1 k",
        )
        .unwrap();
        let returned = |identifier: &'static str, name: &'static str| Returned {
            identifier: identifier.into(),
            name: name.into(),
        };
        assert_eq!(
            request.returned,
            Some(vec![returned("d", "d"), returned("$.a", "a")])
        );
        assert_eq!(request.sort, Some(("d".into(), true)));
        assert_eq!(request.keys, Some(vec!["k".into()]));
        assert_eq!(
            (request.offset, request.limit, request.timeout_ms),
            (1, 3, Some(50))
        );
        assert!(request.has_scores && request.scorer == Some(Scorer::TfIdf));
        assert_eq!(request.query.nearest.unwrap().probe.vector, "abcd");
    }

    #[test]
    fn options_shape_the_query() {
        let line =
            "the VERBATIM NOSTOPWORDS INFIELDS 1 body FILTER n (1 2 GEOFILTER place 1 2 3 km";
        let expected = vec![
            Node::Word {
                fields: vec![1],
                pattern: Pattern::Exact("the".into()),
            },
            Node::Range {
                field: 4,
                min: Bound::Excluded(1.0),
                max: Bound::Included(2.0),
            },
            Node::Radius {
                field: 5,
                longitude: 1.0,
                latitude: 2.0,
                radius_m: 3000.0,
            },
        ];
        assert_eq!(parse(line).unwrap().query.filter, Node::And(expected));
    }

    #[test]
    fn bad_and_unsupported_options_are_refused_by_name() {
        for option in [
            "SLOP",
            "INORDER",
            "WITHPAYLOADS",
            "DIALECT 5",
            "SCORER HAMMING",
            "LANGUAGE chinese",
            "FORMAT EXPAND",
        ] {
            assert_refused(parse(&format!("* {option}")), &format!("ERR {option} "));
        }
        for (line, part) in [
            ("* OTHER", "Unknown argument `OTHER`"),
            (
                "* SORTBY other",
                "Property `other` not loaded nor in schema",
            ),
            ("* LIMIT 0 -1", "LIMIT"),
            ("* LIMIT 0 1000001", "LIMIT exceeds maximum of 1000000"),
            ("* RETURN 9223372036854775807 a", "RETURN"),
            ("* RETURN 2 a AS", "must be accompanied with NAME"),
            ("* PARAMS 1 a", "pairs"),
            ("* PARAMS 4 a 1 a 2", "Duplicate parameter `a`"),
            ("* FILTER tag 1 2", "not a NUMERIC field"),
            ("* TIMEOUT soon", "TIMEOUT"),
        ] {
            assert_refused(parse(line), part);
        }
    }
}
