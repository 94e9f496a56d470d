//! The clauses that hold no other clause: tags, ranges, vectors and attributes.

use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use super::scanner::Scanner;
use super::{Nearest, Node, Pattern, Probe, ranges, terms};
use crate::resp::number::parse_double;
use crate::resp::{Reply, refusal};
use crate::search::arguments::{at_most, is, keyword, parse_count, shown, unsupported};
use crate::search::schema::{FieldKind, Schema};
use crate::search::text;

/// The most parts between brackets. A KNN clause with every option has 20.
const PARTS_MAX: usize = 32;

/// A field as a query names it.
pub(super) struct Name {
    text: Vec<u8>,
    offset: usize,
}

impl Name {
    pub(super) fn parse(scanner: &mut Scanner<'_>) -> Result<Name, Reply> {
        let offset = scanner.offset();
        scanner.accept("@");
        Ok(Name {
            text: scanner.word()?,
            offset,
        })
    }

    /// The field's number, or `None` if a clause on it matches nothing. That is so with NOINDEX,
    /// and in dialect 1 for an unknown field or another kind.
    pub(super) fn resolve(
        &self,
        scanner: &Scanner<'_>,
        schema: &Schema,
        kind: &str,
    ) -> Result<Option<usize>, Reply> {
        let problem = match schema.find(&self.text) {
            Some(field) if schema.fields[field].kind.name() == kind => {
                return Ok(schema.fields[field].is_indexed.then_some(field));
            }
            _ if scanner.is_legacy => return Ok(None),
            Some(_) => format!("Expected a {kind} field"),
            None => "Unknown field".to_owned(),
        };
        Err(scanner.error_at(&problem, self.offset))
    }
}

pub(super) fn empty_is_not_indexed() -> Reply {
    Reply::error("Use `INDEXEMPTY` in field creation in order to index and query for empty strings")
}

/// What follows `@field:{`.
pub(super) fn tags(scanner: &mut Scanner<'_>, schema: &Schema, name: &Name) -> Result<Node, Reply> {
    let field = name.resolve(scanner, schema, "TAG")?;
    let mut nodes = Vec::new();
    loop {
        let (written, as_words) = terms::tag(scanner)?;
        scanner.charge(1, 0)?;
        for mut pattern in [written].into_iter().chain(as_words) {
            let Some(field) = field else { break };
            let definition = &schema.fields[field];
            if pattern == Pattern::Exact(Vec::new()) && !definition.indexes_empty {
                return Err(empty_is_not_indexed());
            }
            if let FieldKind::Tag {
                is_case_sensitive: false,
                ..
            } = definition.kind
            {
                pattern = terms::folded(pattern);
            }
            nodes.push(Node::Tag { field, pattern });
        }
        if !scanner.accept_all(&["|"]) {
            break;
        }
    }
    scanner.expect("}")?;
    Ok(if nodes.len() == 1 {
        nodes.remove(0)
    } else {
        Node::Or(nodes)
    })
}

/// What follows `ismissing(`.
pub(super) fn missing(scanner: &mut Scanner<'_>, schema: &Schema) -> Result<Node, Reply> {
    scanner.require_dialect_2("ismissing")?;
    let name = Name::parse(scanner)?;
    scanner.expect(")")?;
    match schema.find(&name.text) {
        None => Err(scanner.error_at("Unknown field", name.offset)),
        Some(field) if !schema.fields[field].indexes_missing => refusal(format!(
            "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
            shown(&name.text)
        )),
        Some(field) if !schema.fields[field].is_indexed => {
            Err(unsupported("ismissing with NOINDEX"))
        }
        Some(field) => Ok(Node::Missing { field }),
    }
}

/// What follows `@field` if it is not a colon, such as `>= 5`.
pub(super) fn comparison(
    scanner: &mut Scanner<'_>,
    schema: &Schema,
    name: &Name,
) -> Result<Node, Reply> {
    let operators = ["==", "!=", ">=", "<=", ">", "<"];
    let Some(operator) = operators
        .into_iter()
        .find(|operator| scanner.accept_all(&[operator]))
    else {
        return Err(scanner.syntax_error());
    };
    scanner.require_dialect_2("a comparison")?;
    scanner.skip_spaces();
    let token = scanner.take_while(|byte| text::is_word_byte(byte) || b"$+-.".contains(&byte));
    let value = parse_double(&numeric(scanner, token)?).ok_or_else(|| scanner.syntax_error())?;
    let Some(field) = name.resolve(scanner, schema, "NUMERIC")? else {
        return Ok(Node::NOTHING);
    };
    let range = |min, max| Node::Range { field, min, max };
    let (below, above) = (
        range(Unbounded, Excluded(value)),
        range(Excluded(value), Unbounded),
    );
    Ok(match operator {
        "==" => range(Included(value), Included(value)),
        "!=" => Node::Or(vec![below, above]),
        ">=" => range(Included(value), Unbounded),
        "<=" => range(Unbounded, Included(value)),
        ">" => above,
        _ => below,
    })
}

/// The text of a number or a bound, in which a parameter may follow a `(` and a sign.
fn numeric(scanner: &mut Scanner<'_>, token: &[u8]) -> Result<Vec<u8>, Reply> {
    let Some(at) = memchr::memchr(b'$', token) else {
        return Ok(token.to_vec());
    };
    let (before, value) = (&token[..at], scanner.parameter(&token[at + 1..])?);
    Ok(match (before, value) {
        ([open @ .., b'-'], [b'-', value @ ..]) | ([open @ .., b'+'], value) => {
            [open, value].concat()
        }
        (_, [b'+', value @ ..]) | (_, value) => [before, value].concat(),
    })
}

/// The parts up to the closing bracket.
fn parts<'a>(scanner: &mut Scanner<'a>) -> Result<Vec<&'a [u8]>, Reply> {
    let mut parts = Vec::new();
    loop {
        scanner.take_while(|byte| byte.is_ascii_whitespace() || byte == b',');
        if scanner.accept("]") {
            return Ok(parts);
        }
        match scanner.take_until(b" \t\r\n,[]") {
            [] => return Err(scanner.syntax_error()),
            part => parts.push(part),
        }
        at_most(parts.len(), PARTS_MAX, "parts between brackets")?;
    }
}

/// What follows `@field:[`.
pub(super) fn brackets(
    scanner: &mut Scanner<'_>,
    schema: &Schema,
    name: &Name,
) -> Result<Node, Reply> {
    let parts = parts(scanner)?;
    let (kind, mut node) = match parts[..] {
        [operator, radius, vector] if is(operator, "VECTOR_RANGE") => {
            scanner.require_dialect_2("VECTOR_RANGE")?;
            let radius = parse_double(&numeric(scanner, radius)?).filter(|radius| *radius >= 0.0);
            let radius = radius.ok_or(Reply::error(
                "Error parsing vector similarity query: the radius must be a number from 0",
            ))?;
            let probe = probe(scanner, schema, name, vector)?;
            return Ok(Node::VectorRange { probe, radius });
        }
        [value] if !value.starts_with(b"(") => {
            let value = numeric(scanner, value)?;
            ("NUMERIC", ranges::range(0, &value, &value)?)
        }
        [min, max] => (
            "NUMERIC",
            ranges::range(0, &numeric(scanner, min)?, &numeric(scanner, max)?)?,
        ),
        [longitude, latitude, radius, unit] => {
            let (longitude, latitude) = (numeric(scanner, longitude)?, numeric(scanner, latitude)?);
            let (radius, unit) = (numeric(scanner, radius)?, scanner.resolve(unit)?);
            (
                "GEO",
                ranges::circle(0, [&longitude, &latitude, &radius, unit])?,
            )
        }
        _ => return Err(scanner.error_at("Syntax error", name.offset)),
    };
    // The clause is checked first, so that it is also checked where it matches nothing.
    match (&mut node, name.resolve(scanner, schema, kind)?) {
        (Node::Range { field, .. } | Node::Radius { field, .. }, Some(number)) => *field = number,
        _ => node = Node::NOTHING,
    }
    Ok(node)
}

fn probe(
    scanner: &mut Scanner<'_>,
    schema: &Schema,
    name: &Name,
    parameter: &[u8],
) -> Result<Probe, Reply> {
    let field = name.resolve(scanner, schema, "VECTOR")?;
    let found = field.map(|field| (field, &schema.fields[field].kind));
    let (Some((field, FieldKind::Vector(definition))), [b'$', parameter @ ..]) = (found, parameter)
    else {
        return Err(scanner.error_at("Syntax error", name.offset));
    };
    let vector = scanner.parameter(parameter)?;
    if vector.len() != definition.bytes() {
        return refusal(format!(
            "Error parsing vector similarity query: query vector blob size ({}) does not match \
             index's expected size ({}).",
            vector.len(),
            definition.bytes()
        ));
    }
    Ok(Probe {
        field,
        vector: Bytes::copy_from_slice(vector),
        distance_name: None,
        ef_runtime: None,
    })
}

/// What follows `=>[`.
pub(super) fn nearest(scanner: &mut Scanner<'_>, schema: &Schema) -> Result<Nearest, Reply> {
    scanner.require_dialect_2("KNN")?;
    let offset = scanner.offset();
    let parts = parts(scanner)?;
    let (count, field, vector, options) = match &parts[..] {
        [knn, count, [b'@', field @ ..], vector, options @ ..]
            if is(knn, "KNN") && options.len() % 2 == 0 =>
        {
            (
                *count,
                text::unescape(field),
                *vector,
                options.as_chunks::<2>().0,
            )
        }
        _ => return Err(scanner.error_at("Syntax error", offset)),
    };
    let count = parse_count(scanner.resolve(count)?).ok_or(Reply::error(
        "Error parsing vector similarity query: KNN needs a count that is not negative",
    ))?;
    let default_name = [b"__", &field[..], b"_score"].concat();
    let offset = offset + memchr::memchr(b'@', scanner.since(offset)).unwrap_or(0);
    let mut probe = probe(
        scanner,
        schema,
        &Name {
            text: field,
            offset,
        },
        vector,
    )?;
    for [option, value] in options {
        let value = scanner.resolve(value)?;
        let option = if is(option, "AS") {
            b"YIELD_DISTANCE_AS"
        } else {
            *option
        };
        set_vector_option(&mut probe, option, value)?;
    }
    while scanner.accept_all(&["=>", "{"]) {
        while let Some((name, value)) = attribute(scanner)? {
            set_vector_option(&mut probe, name, value)?;
        }
    }
    probe.distance_name.get_or_insert(default_name.into());
    Ok(Nearest { count, probe })
}

fn set_vector_option(probe: &mut Probe, name: &[u8], value: &[u8]) -> Result<(), Reply> {
    match keyword(name).as_str() {
        "YIELD_DISTANCE_AS" if probe.distance_name.is_some() => {
            return refusal("Distance field was specified twice for vector query");
        }
        "YIELD_DISTANCE_AS" => probe.distance_name = Some(text::unescape(value).into()),
        "EF_RUNTIME" => probe.ef_runtime = parse_count(value),
        // These tune Redis's own data structures.
        "EPSILON"
        | "HYBRID_POLICY"
        | "BATCH_SIZE"
        | "SHARD_K_RATIO"
        | "SEARCH_WINDOW_SIZE"
        | "USE_SEARCH_HISTORY"
        | "SEARCH_BUFFER_CAPACITY" => {}
        _ => return Err(invalid_attribute(name)),
    }
    Ok(())
}

fn invalid_attribute(name: &[u8]) -> Reply {
    Reply::error(format!("Invalid attribute {}", shown(name)))
}

/// The next name and value after `=>{`, or `None` after the closing brace.
fn attribute<'a>(scanner: &mut Scanner<'a>) -> Result<Option<(&'a [u8], &'a [u8])>, Reply> {
    if scanner.accept_all(&["}"]) {
        return Ok(None);
    }
    scanner.expect("$")?;
    let name = scanner.take_while(text::is_word_byte);
    scanner.expect(":")?;
    scanner.skip_spaces();
    let value = scanner.take_until(b" \t\r\n;}");
    if value.is_empty() {
        return Err(scanner.syntax_error());
    }
    scanner.accept_all(&[";"]);
    Ok(Some((name, scanner.resolve(value)?)))
}

/// Applies the lists of attributes that follow a clause, if any do.
pub(super) fn with_attributes(
    scanner: &mut Scanner<'_>,
    mut node: Option<Node>,
) -> Result<Option<Node>, Reply> {
    let mut weight = None;
    while scanner.accept_all(&["=>", "{"]) {
        while let Some((name, value)) = attribute(scanner)? {
            match (keyword(name).as_str(), &mut node) {
                ("WEIGHT", _) => {
                    let number = parse_double(value).filter(|w| w.is_finite() && *w >= 0.0);
                    let invalid = || format!("Invalid value ({}) for `weight`", shown(value));
                    weight = Some(number.ok_or_else(|| Reply::error(invalid()))?);
                }
                ("INORDER" | "PHONETIC", _) if is(value, "false") => {}
                (name @ ("SLOP" | "INORDER" | "PHONETIC"), _) => return Err(unsupported(name)),
                (_, Some(Node::VectorRange { probe, .. })) => {
                    set_vector_option(probe, name, value)?
                }
                _ => return Err(invalid_attribute(name)),
            }
        }
    }
    Ok(match weight {
        Some(weight) => node.map(|node| Node::Weighted(weight, Box::new(node))),
        None => node,
    })
}
