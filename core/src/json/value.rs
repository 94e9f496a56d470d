//! A parsed JSON value.

use std::cmp::Ordering;

use super::{DEPTH_MAX, Excess, VALUES_MAX, Writer};

/// A JSON value. `==` also compares the order of members, and tells `1` from `1.0`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    Null,
    Bool(bool),
    Int(i64),
    /// An integer above `i64::MAX`.
    UInt(u64),
    /// Always finite.
    Float(f64),
    String(String),
    Array(Vec<Value>),
    /// Members in the order of their insertion, with distinct names.
    Object(Vec<(String, Value)>),
}

impl Value {
    /// `None` if it does not fit into 64 bits.
    pub(crate) fn integer(number: i128) -> Option<Value> {
        let signed = number.try_into().map(Value::Int);
        signed.or_else(|_| number.try_into().map(Value::UInt)).ok()
    }

    /// Compact text, as it is stored.
    pub(crate) fn to_text(&self) -> Vec<u8> {
        let mut writer = Writer::unlimited();
        writer.value(self).expect("no text reaches the limit");
        writer.finish()
    }

    /// The name that JSON.TYPE reports.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Int(_) | Value::UInt(_) => "integer",
            Value::Float(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        }
    }

    pub(crate) fn as_integer(&self) -> Option<i128> {
        match *self {
            Value::Int(number) => Some(number.into()),
            Value::UInt(number) => Some(number.into()),
            _ => None,
        }
    }

    /// Any number, rounded to the nearest float.
    pub(crate) fn as_f64(&self) -> Option<f64> {
        match *self {
            Value::Int(number) => Some(number as f64),
            Value::UInt(number) => Some(number as f64),
            Value::Float(number) => Some(number),
            _ => None,
        }
    }

    /// The order of two numbers or of two strings.
    pub(super) fn order(&self, other: &Value) -> Option<Ordering> {
        if let (Value::String(left), Value::String(right)) = (self, other) {
            return Some(left.cmp(right));
        }
        match (self.as_integer(), other.as_integer()) {
            (Some(left), Some(right)) => Some(left.cmp(&right)),
            _ => self.as_f64()?.partial_cmp(&other.as_f64()?),
        }
    }

    /// The elements of an array, or the values of an object's members.
    pub(crate) fn children(&self) -> impl Iterator<Item = &Value> {
        let (elements, members): (&[Value], &[(String, Value)]) = match self {
            Value::Array(elements) => (elements, &[]),
            Value::Object(members) => (&[], members),
            _ => (&[], &[]),
        };
        elements
            .iter()
            .chain(members.iter().map(|(_, value)| value))
    }

    /// The number of values, including this one.
    pub(crate) fn count(&self) -> usize {
        1 + self.children().map(Value::count).sum::<usize>()
    }

    /// Checks that a changed document can be parsed again.
    pub(crate) fn check_shape(&self) -> Result<(), Excess> {
        if self.is_deeper_than(DEPTH_MAX) {
            return Err(Excess::Depth);
        }
        if self.count() > VALUES_MAX {
            return Err(Excess::Values);
        }
        Ok(())
    }

    pub(crate) fn is_deeper_than(&self, levels: usize) -> bool {
        matches!(self, Value::Array(_) | Value::Object(_))
            && (levels == 0
                || self
                    .children()
                    .any(|child| child.is_deeper_than(levels - 1)))
    }
}
