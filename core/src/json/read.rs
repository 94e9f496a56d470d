//! Reads JSON text into a tree.

use std::fmt;

use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use super::{DEPTH_MAX, Excess, TEXT_BYTES_MAX, VALUES_MAX, Value};
use crate::allowance;
use crate::work::Work;

/// Why a text is not a document. Syntax errors have a line and a column, as in Redis.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ParseError {
    #[error(transparent)]
    Syntax(#[from] serde_json::Error),
    #[error(transparent)]
    Excess(#[from] Excess),
}

/// Up to this many names are compared in pairs, and more are sorted.
const FEW_NAMES: usize = 16;

/// A read checks its memory after this many values.
const VALUES_PER_CHECK: usize = 1024;

/// Parses a document. Of members with one name, the first keeps its place and gets the last value.
pub(crate) fn parse(text: &[u8]) -> Result<Value, ParseError> {
    fn whole<'t>(
        mut input: serde_json::Deserializer<impl serde_json::de::Read<'t>>,
    ) -> Result<Value, ParseError> {
        // Its own limit is one level short of Redis's. `Shape` counts instead.
        input.disable_recursion_limit();
        let value = Tree(Shape::default()).deserialize(&mut input)?;
        input.end()?;
        Ok(value)
    }
    if text.len() > TEXT_BYTES_MAX {
        return Err(Excess::Bytes.into());
    }
    Work::Parsed.count(text.len());
    // One check of the whole text is faster than one for each string.
    match std::str::from_utf8(text) {
        Ok(text) => whole(serde_json::Deserializer::from_str(text)),
        Err(_) => whole(serde_json::Deserializer::from_slice(text)),
    }
}

/// Enforces the limits while a text is read.
#[derive(Default)]
struct Shape {
    depth: usize,
    values: usize,
}

impl Shape {
    fn count<E: de::Error>(&mut self) -> Result<(), E> {
        self.values += 1;
        if self.values > VALUES_MAX {
            return Err(E::custom(Excess::Values));
        }
        if self.values.is_multiple_of(VALUES_PER_CHECK) {
            allowance::reserve(0).map_err(E::custom)?;
        }
        Ok(())
    }

    fn enter<E: de::Error>(&mut self) -> Result<(), E> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(E::custom(Excess::Depth));
        }
        Ok(())
    }

    fn leave(&mut self) {
        self.depth -= 1;
    }
}

struct Tree(Shape);

impl<'t> DeserializeSeed<'t> for &mut Tree {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'t>>(self, input: D) -> Result<Value, D::Error> {
        self.0.count()?;
        input.deserialize_any(self)
    }
}

impl<'t> Visitor<'t> for &mut Tree {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, truth: bool) -> Result<Value, E> {
        Ok(Value::Bool(truth))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Int(number))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(number.try_into().map_or(Value::UInt(number), Value::Int))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Float(number))
    }

    fn visit_str<E>(self, string: &str) -> Result<Value, E> {
        Ok(Value::String(string.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'t>>(self, mut input: A) -> Result<Value, A::Error> {
        self.0.enter()?;
        let mut elements = Vec::new();
        while let Some(element) = input.next_element_seed(&mut *self)? {
            push_tightly(&mut elements, element);
        }
        self.0.leave();
        Ok(Value::Array(elements))
    }

    fn visit_map<A: MapAccess<'t>>(self, mut input: A) -> Result<Value, A::Error> {
        self.0.enter()?;
        let mut members = Vec::new();
        while let Some(name) = input.next_key::<String>()? {
            push_tightly(&mut members, (name, input.next_value_seed(&mut *self)?));
        }
        self.0.leave();
        if has_repeats(&members, |(name, _)| name.as_bytes()) {
            merge_repeats(&mut members);
        }
        Ok(Value::Object(members))
    }
}

/// A vector starts with room for four, which would quadruple a document of nested single values.
fn push_tightly<T>(items: &mut Vec<T>, item: T) {
    if items.is_empty() {
        items.reserve_exact(1);
    }
    items.push(item);
}

pub(super) fn has_repeats<'a, T>(items: &'a [T], name: impl Fn(&'a T) -> &'a [u8]) -> bool {
    if items.len() <= FEW_NAMES {
        let repeats = |at: usize| items[..at].iter().any(|old| name(old) == name(&items[at]));
        return (1..items.len()).any(repeats);
    }
    let mut names: Vec<&[u8]> = items.iter().map(name).collect();
    names.sort_unstable_by_key(|name| (name.len(), *name));
    names.windows(2).any(|pair| pair[0] == pair[1])
}

fn merge_repeats(members: &mut Vec<(String, Value)>) {
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_by_key(|at| &members[*at].0);
    let mut is_kept = vec![true; members.len()];
    let mut first = order[0];
    for &at in &order[1..] {
        if members[at].0 == members[first].0 {
            members.swap(first, at);
            is_kept[at] = false;
        } else {
            first = at;
        }
    }
    let mut is_kept = is_kept.into_iter();
    members.retain(|_| is_kept.next() == Some(true));
}
