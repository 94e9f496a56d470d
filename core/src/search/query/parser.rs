//! How clauses combine.
//!
//! | | dialect 1 | dialect 2 |
//! | --- | --- | --- |
//! | `a b \| c d` | `(a b) \| (c d)` | the same |
//! | `(a) (b) \| (c)` | `a (b \| c)` | `(a b) \| c` |
//! | `-a b -c` | `-(a b) -c` | `(-a) b (-c)` |
//! | `@f:a b \| c` | `@f:(a b \| c)` | `((@f:a) b) \| c` |

use super::clauses::{self, Name};
use super::scanner::Scanner;
use super::{Node, Pattern, Query, Syntax, terms};
use crate::resp::Reply;
use crate::search::arguments::{at_most, shown};
use crate::search::schema::{FieldKind, Schema};
use crate::search::text;

/// The deepest nesting of clauses. Parsing and evaluation recurse, and redis-om adds a level for
/// each condition.
pub(super) const DEPTH_MAX: usize = 128;

/// The most named distances. Each is computed for every match.
const DISTANCES_MAX: usize = 64;

/// `None` is a clause of stop words, which its parent leaves out.
type Parsed = Result<Option<Node>, Reply>;

impl Query {
    pub(crate) fn parse(text: &[u8], schema: &Schema, syntax: &Syntax<'_>) -> Result<Query, Reply> {
        let is_searched = |&number: &usize| {
            let field = &schema.fields[number];
            let names = syntax.text_fields.as_ref();
            matches!(field.kind, FieldKind::Text { .. })
                && field.is_indexed
                && names.is_none_or(|names| names.contains(&&field.name[..]))
        };
        let mut parser = Parser {
            scanner: Scanner::new(text, syntax)?,
            schema,
            syntax,
            fields: (0..schema.fields.len()).filter(is_searched).collect(),
            is_in_field: false,
            depth: 0,
        };
        let query = parser.query()?;
        check_distance_names(&query, schema)?;
        Ok(query)
    }
}

fn check_distance_names(query: &Query, schema: &Schema) -> Result<(), Reply> {
    let names = query.distance_names();
    at_most(names.len(), DISTANCES_MAX, "named distances")?;
    for (at, name) in names.iter().enumerate() {
        let refusal = |problem| Reply::error(format!("Property `{}` {problem}", shown(name)));
        if schema.find(name).is_some() {
            return Err(refusal("already exists in schema"));
        }
        if names[..at].contains(name) {
            return Err(refusal("specified more than once"));
        }
    }
    Ok(())
}

struct Parser<'a> {
    scanner: Scanner<'a>,
    schema: &'a Schema,
    syntax: &'a Syntax<'a>,
    /// The TEXT fields that a word at this place is looked up in.
    fields: Vec<usize>,
    is_in_field: bool,
    depth: usize,
}

impl Parser<'_> {
    fn query(&mut self) -> Result<Query, Reply> {
        self.scanner.skip_separators();
        let filter = if self.scanner.peek().is_some() {
            self.expression()?
        } else {
            None
        };
        let mut nearest = None;
        if self.scanner.accept_all(&["=>", "["]) {
            nearest = Some(clauses::nearest(&mut self.scanner, self.schema)?);
        }
        self.scanner.skip_spaces();
        if self.scanner.peek().is_some() {
            return Err(self.scanner.syntax_error());
        }
        // Stop words alone match nothing, and restrict nothing beside another clause.
        let filter = filter.unwrap_or(if nearest.is_some() {
            Node::All
        } else {
            Node::NOTHING
        });
        Ok(Query { filter, nearest })
    }

    fn expression(&mut self) -> Parsed {
        if self.scanner.is_legacy {
            self.intersection(Self::legacy_union, b"")
        } else {
            self.union(|parser| parser.intersection(Self::clause, b""), b"")
        }
    }

    fn legacy_union(&mut self) -> Parsed {
        self.union(Self::clause, b"")
    }

    /// Operands between bars, up to one that starts with any of `ends`.
    fn union(&mut self, operand: fn(&mut Self) -> Parsed, ends: &[u8]) -> Parsed {
        let mut nodes = Vec::new();
        loop {
            nodes.extend(operand(self)?);
            self.scanner.skip_separators();
            let Some(rest) = self.scanner.rest().strip_prefix(b"|") else {
                break;
            };
            if rest
                .trim_ascii_start()
                .first()
                .is_some_and(|byte| ends.contains(byte))
            {
                break;
            }
            self.scanner.take(1);
        }
        Ok(combine(nodes, Node::Or))
    }

    /// Operands side by side, up to one that starts with any of `ends`.
    fn intersection(&mut self, operand: fn(&mut Self) -> Parsed, ends: &[u8]) -> Parsed {
        let mut nodes = Vec::new();
        loop {
            nodes.extend(operand(self)?);
            self.scanner.skip_separators();
            let is_end = |byte| b"|)=".contains(&byte) || ends.contains(&byte);
            if self.scanner.peek().is_none_or(is_end) {
                return Ok(combine(nodes, Node::And));
            }
        }
    }

    fn clause(&mut self) -> Parsed {
        self.depth += 1;
        at_most(self.depth, DEPTH_MAX, "levels of nesting in a query")?;
        self.scanner.skip_separators();
        let node = match self.scanner.rest() {
            rest @ [b'-', ..] if terms::number_len(rest).is_none() => self.prefixed(Node::Not),
            [b'~', ..] => self.prefixed(Node::Optional),
            [b'(', ..] => self.group(),
            [b'@', ..] => self.field_clause(),
            _ => self.leaf(),
        }?;
        self.depth -= 1;
        clauses::with_attributes(&mut self.scanner, node)
    }

    fn prefixed(&mut self, wrap: fn(Box<Node>) -> Node) -> Parsed {
        self.scanner.take(1);
        self.scanner.charge(1, 0)?;
        let operand = if self.scanner.is_legacy {
            self.intersection(Self::legacy_union, b"-~")
        } else {
            self.clause()
        };
        Ok(operand?.map(Box::new).map(wrap))
    }

    fn group(&mut self) -> Parsed {
        self.scanner.take(1);
        let node = self.expression()?;
        self.scanner.expect(")")?;
        Ok(node)
    }

    fn field_clause(&mut self) -> Parsed {
        if self.is_in_field && !self.scanner.is_legacy {
            return Err(self.scanner.syntax_error());
        }
        let (scanner, schema) = (&mut self.scanner, self.schema);
        let mut name = Name::parse(scanner)?;
        if scanner.accept_all(&[":", "{"]) {
            return clauses::tags(scanner, schema, &name).map(Some);
        }
        scanner.charge(1, 0)?;
        if scanner.accept_all(&[":", "["]) {
            return clauses::brackets(scanner, schema, &name).map(Some);
        }
        if !matches!(scanner.rest().trim_ascii_start(), [b':' | b'|', ..]) {
            return clauses::comparison(scanner, schema, &name).map(Some);
        }
        let mut named = Vec::new();
        loop {
            named.extend(name.resolve(scanner, schema, "TEXT")?);
            if !scanner.accept_all(&["|"]) {
                break;
            }
            scanner.charge(1, 0)?;
            scanner.skip_spaces();
            name = Name::parse(scanner)?;
        }
        scanner.expect(":")?;
        self.within(&named)
    }

    /// The clause after the names of TEXT fields.
    fn within(&mut self, named: &[usize]) -> Parsed {
        let inner = self
            .fields
            .iter()
            .copied()
            .filter(|field| named.contains(field))
            .collect();
        let outer = std::mem::replace(&mut self.fields, inner);
        let was_in_field = std::mem::replace(&mut self.is_in_field, true);
        let node = if self.scanner.is_legacy {
            self.union(Self::clause, b"@")
        } else {
            self.clause()
        };
        self.fields = outer;
        self.is_in_field = was_in_field;
        node
    }

    fn leaf(&mut self) -> Parsed {
        if self.scanner.is_at_quote() {
            return self.phrase();
        }
        if self.scanner.accept_all(&["ismissing", "("]) {
            self.scanner.charge(1, 0)?;
            self.scanner.skip_spaces();
            return clauses::missing(&mut self.scanner, self.schema).map(Some);
        }
        if let [b'*', rest @ ..] = self.scanner.rest()
            && !rest
                .first()
                .is_some_and(|&byte| text::starts_word(byte) || byte == b'$')
            && !self.is_in_field
        {
            self.scanner.take(1);
            self.scanner.charge(1, 0)?;
            return Ok(Some(Node::All));
        }
        let mut nodes = Vec::new();
        loop {
            match terms::word(&mut self.scanner)? {
                Pattern::Stemmed(word) if self.is_stop_word(&word) => {}
                Pattern::Stemmed(word) if self.syntax.is_verbatim => {
                    nodes.push(self.word(Pattern::Exact(word))?);
                }
                pattern => nodes.push(self.word(pattern)?),
            }
            // In dialect 1, words side by side are one clause.
            if !self.scanner.is_legacy {
                break;
            }
            self.scanner.skip_separators();
            if !self.scanner.peek().is_some_and(text::starts_word) {
                break;
            }
        }
        Ok(combine(nodes, Node::And))
    }

    fn phrase(&mut self) -> Parsed {
        let offset = self.scanner.offset() + 1;
        let quoted = self.scanner.quoted()?;
        if quoted.is_empty() {
            return self.word(Pattern::Exact(Vec::new())).map(Some);
        }
        // The documentation of dialect 2 puts a wildcard pattern in double quotes.
        if let [b'w', b'\'', pattern @ .., b'\''] = quoted
            && !self.scanner.is_legacy
        {
            let pattern = terms::wildcard_of(self.scanner.resolve(pattern)?)?;
            return self.word(terms::folded(pattern)).map(Some);
        }
        let mut count = 0;
        text::words(quoted, |_| count += 1);
        self.scanner.charge(count * self.fields.len().max(1), 0)?;
        let mut words = Vec::new();
        text::words(quoted, |word| {
            if !self.is_stop_word(word) {
                words.push(word.to_vec());
            }
        });
        let fields = self.fields.clone();
        Ok(match words.len() {
            // Leaving it out would widen a query that asks for an exact value.
            0 => return Err(self.scanner.error_at("Syntax error", offset)),
            _ if fields.is_empty() => Some(Node::NOTHING),
            1 => Some(Node::Word {
                fields,
                pattern: Pattern::Exact(words.remove(0)),
            }),
            _ => Some(Node::Phrase { fields, words }),
        })
    }

    fn word(&mut self, pattern: Pattern) -> Result<Node, Reply> {
        self.scanner.charge(self.fields.len().max(1), 0)?;
        let mut fields = self.fields.clone();
        if fields.is_empty() {
            return Ok(Node::NOTHING);
        }
        if pattern == Pattern::Exact(Vec::new()) {
            fields.retain(|&field| self.schema.fields[field].indexes_empty);
            if fields.is_empty() {
                return Err(clauses::empty_is_not_indexed());
            }
        }
        Ok(Node::Word { fields, pattern })
    }

    fn is_stop_word(&self, word: &[u8]) -> bool {
        !self.syntax.keeps_stop_words && self.schema.stop_words.contains(word)
    }
}

fn combine(mut nodes: Vec<Node>, join: fn(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 {
        Some(join(nodes))
    } else {
        nodes.pop()
    }
}
