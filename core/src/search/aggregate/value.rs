//! The values in a row, and the count of the memory that they take.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::allowance;
use crate::resp::number::parse_double;
use crate::resp::{Reply, refusal};
use crate::search::number;

/// What is counted for a value besides its bytes: itself, and its share of a container.
pub(super) const VALUE_BYTES: usize = 80;

/// Ordered as numbers, texts, lists, and then absent values, which are all equal.
#[derive(Debug, Clone)]
pub(super) enum Value {
    /// A field that the document lacks. A reply leaves it out.
    Missing,
    Null,
    /// A stored number keeps its text, so that a reply loses none of its digits.
    Number(f64, Option<Bytes>),
    Text(Bytes),
    /// Never holds a list.
    List(Arc<[Value]>),
}

impl Value {
    pub(super) fn is_absent(&self) -> bool {
        matches!(self, Value::Missing | Value::Null)
    }

    pub(super) fn is_true(&self) -> bool {
        match self {
            Value::Missing | Value::Null => false,
            Value::Number(number, _) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(items) => !items.is_empty(),
        }
    }

    pub(super) fn number(&self) -> Option<f64> {
        match self {
            Value::Number(number, _) => Some(*number),
            Value::Text(text) => parse_double(text),
            _ => None,
        }
    }

    pub(super) fn text(&self) -> Option<Bytes> {
        match self {
            Value::Text(text) | Value::Number(_, Some(text)) => Some(text.clone()),
            Value::Number(number, None) => Some(number::text(*number).into()),
            _ => None,
        }
    }

    /// The items of a list, nothing for an absent value, or else the value itself.
    pub(super) fn items(&self) -> &[Value] {
        match self {
            Value::Missing | Value::Null => &[],
            Value::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        VALUE_BYTES
            + match self {
                Value::Text(text) | Value::Number(_, Some(text)) => text.len(),
                Value::List(items) => bytes_of(items),
                _ => 0,
            }
    }

    pub(super) fn to_reply(&self) -> Reply {
        match self {
            Value::List(items) => Reply::Array(items.iter().map(Value::to_reply).collect()),
            _ => self.text().into(),
        }
    }

    /// The order of a sort, in which absent values come last in both directions.
    pub(super) fn order(&self, other: &Value, descends: bool) -> Ordering {
        if descends && !self.is_absent() && !other.is_absent() {
            other.cmp(self)
        } else {
            self.cmp(other)
        }
    }

    /// Orders two values that round to the same double, such as ids of 64 bits.
    pub(super) fn order_of_digits(&self, other: &Value, rounded: f64) -> Ordering {
        self.digits(rounded).cmp(&other.digits(rounded))
    }

    /// The integer that a large double stands for; 0 if the double is exact.
    fn digits(&self, rounded: f64) -> i128 {
        match self {
            _ if rounded.abs() < number::EXACT_MAX => 0,
            Value::Text(text) | Value::Number(_, Some(text)) => String::from_utf8_lossy(text)
                .parse()
                .unwrap_or(rounded as i128),
            _ => rounded as i128,
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Value::Number(number, _) => u8::from(number.is_nan()),
            Value::Text(_) => 2,
            Value::List(_) => 3,
            Value::Missing | Value::Null => 4,
        }
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Value::Number(number, None)
    }
}

impl From<bool> for Value {
    fn from(is_true: bool) -> Self {
        f64::from(u8::from(is_true)).into()
    }
}

impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_rank = || self.rank().cmp(&other.rank());
        match (self, other) {
            (Value::Number(a, _), Value::Number(b, _)) => match a.partial_cmp(b) {
                Some(Ordering::Equal) => self.order_of_digits(other, *a),
                order => order.unwrap_or_else(by_rank),
            },
            (Value::Text(a), Value::Text(b)) => a.cmp(b),
            (Value::List(a), Value::List(b)) => a.cmp(b),
            _ => by_rank(),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

/// Equal values have equal hashes.
pub(super) fn hash_of(values: &[Value]) -> u64 {
    values.iter().fold(0, |seed, value| match value {
        Value::Text(text) => xxh3_64_with_seed(text, seed),
        // Adding zero removes the sign of -0.
        Value::Number(number, _) if !number.is_nan() => xxh3_64_with_seed(
            &value.digits(*number).to_le_bytes(),
            seed ^ (number + 0.0).to_bits(),
        ),
        _ => xxh3_64_with_seed(&[], seed),
    })
}

pub(super) fn bytes_of(values: &[Value]) -> usize {
    values.iter().map(Value::bytes).sum()
}

/// What flows through a pipeline.
#[derive(Debug, Default)]
pub(super) struct Row {
    /// By the plan's columns. Those that a later step sets are `Missing`.
    pub(super) values: Vec<Value>,
    /// What `LOAD *` found.
    pub(super) document: Vec<(Bytes, Bytes)>,
}

impl Row {
    pub(super) fn bytes(&self) -> usize {
        let fields = self
            .document
            .iter()
            .map(|(name, value)| VALUE_BYTES + name.len() + value.len());
        VALUE_BYTES + bytes_of(&self.values) + fields.sum::<usize>()
    }
}

/// Counts the work on values of this many bytes, and fails when the query's time is over.
pub(super) type Spend<'a> = &'a dyn Fn(usize) -> Result<(), Reply>;

/// The memory that a pipeline keeps.
pub(super) struct Budget {
    used: usize,
    max: usize,
}

impl Budget {
    pub(super) fn new(max: usize) -> Self {
        Self { used: 0, max }
    }

    /// Fails unless `bytes` more would fit.
    pub(super) fn check(&self, bytes: usize) -> Result<(), Reply> {
        if bytes > self.max - self.used {
            let max = self.max;
            return refusal(format!("ERR the aggregation needs more than {max} bytes"));
        }
        Ok(allowance::reserve(bytes)?)
    }

    pub(super) fn take(&mut self, bytes: usize) -> Result<(), Reply> {
        self.check(bytes)?;
        self.used += bytes;
        Ok(())
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.used -= bytes;
    }
}
