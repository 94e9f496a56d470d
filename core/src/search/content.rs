//! The hash or JSON document at a key, and the values that a field or a request selects in it.

use std::borrow::Cow;
use std::cell::OnceCell;

use bytes::Bytes;

use super::schema::{Field, FieldKind, Schema};
use crate::json::{self, Evaluator, Path, Value};
use crate::keyspace::types::hash::Hash;
use crate::keyspace::{Failure, Kind, View};
use crate::{allowance, storage};

/// A path may select one value many times. A field's values may be this many times as large as their
/// document, which no path without such repeats reaches.
const SELECTED_FACTOR_MAX: usize = 4;

pub(super) enum Content<'a> {
    Hash(Box<Hash<'a>>),
    /// It is parsed only if a path needs that.
    Json(Bytes, OnceCell<Value>),
}

/// What a field selects in a document.
pub(super) enum Selected<'c> {
    /// The value of a hash's field.
    Raw(Bytes),
    /// At least one value, and no null.
    Json(Vec<&'c Value>),
    Missing,
    /// The path has exceeded its limit of work, or of selected values.
    TooCostly,
}

impl<'a> Content<'a> {
    /// `None` unless `key` exists and is of this type.
    pub(super) fn open(view: &View<'a>, key: &[u8], kind: Kind) -> Result<Option<Self>, Failure> {
        let opened = if kind == Kind::Json {
            let text = view.document(key, Bytes::copy_from_slice);
            text.map(|text| Some(Content::Json(text?, OnceCell::new())))
        } else {
            let hash = Hash::open(view, key);
            hash.map(|hash| hash.index().exists().then(|| Content::Hash(Box::new(hash))))
        };
        match opened {
            Err(Failure::WrongType) => Ok(None),
            other => other,
        }
    }

    pub(super) fn select(&self, field: &Field) -> Result<Selected<'_>, Failure> {
        self.select_with(field, &mut Evaluator::default())
    }

    /// As [`Self::select`], within the work that `evaluator` has left.
    pub(super) fn select_with(
        &self,
        field: &Field,
        evaluator: &mut Evaluator,
    ) -> Result<Selected<'_>, Failure> {
        let selected = self.select_by(&field.identifier, field.path.as_ref(), evaluator)?;
        Ok(match self {
            Content::Json(text, _) if selected.exceeds(SELECTED_FACTOR_MAX * text.len()) => {
                Selected::TooCostly
            }
            _ => selected,
        })
    }

    fn select_by(
        &self,
        name: &[u8],
        path: Option<&Path>,
        evaluator: &mut Evaluator,
    ) -> Result<Selected<'_>, Failure> {
        let (text, parsed, path) = match (self, path) {
            (Content::Hash(hash), _) => {
                let field = hash.get(name)?;
                return Ok(field.map_or(Selected::Missing, |field| Selected::Raw(field.value)));
            }
            (Content::Json(..), None) => return Ok(Selected::Missing),
            (Content::Json(text, parsed), Some(path)) => (text, parsed, path),
        };
        let root = match parsed.get() {
            Some(root) => root,
            None => {
                let root = json::parse(text);
                // A stopped read ends the parse too, which is no damage.
                allowance::reserve(0).map_err(storage::Error::from)?;
                let root = root.map_err(|_| Failure::corrupt("a JSON document is damaged"))?;
                parsed.get_or_init(|| root)
            }
        };
        let Ok(mut values) = path.select_with(root, evaluator) else {
            return Ok(Selected::TooCostly);
        };
        values.retain(|value| **value != Value::Null);
        Ok(if values.is_empty() {
            Selected::Missing
        } else {
            Selected::Json(values)
        })
    }

    /// The value that a reply shows for a field of the schema, a field of the hash, or a path.
    pub(super) fn load(&self, name: &[u8], schema: &Schema) -> Result<Option<Bytes>, Failure> {
        let evaluator = &mut Evaluator::default();
        let selected = match (schema.find(name), self) {
            (Some(field), _) => self.select(&schema.fields[field])?,
            (None, Content::Json(text, _)) if name == b"$" => return Ok(Some(text.clone())),
            (None, Content::Json(..)) => {
                self.select_by(name, Path::parse(name).ok().as_ref(), evaluator)?
            }
            (None, Content::Hash(_)) => self.select_by(name, None, evaluator)?,
        };
        Ok(match selected {
            Selected::Raw(value) => Some(value),
            // Up to dialect 2, Redis shows only the first value of a path.
            Selected::Json(values) => Some(match values[0] {
                Value::String(text) => Bytes::copy_from_slice(text.as_bytes()),
                Value::Bool(flag) => Bytes::from_static(if *flag { b"1" } else { b"0" }),
                other => other.to_text().into(),
            }),
            Selected::Missing | Selected::TooCostly => None,
        })
    }

    /// All fields of a hash, or the whole document under the name `$`.
    pub(super) fn load_all(&self) -> Result<Vec<(Bytes, Bytes)>, Failure> {
        match self {
            Content::Json(text, _) => Ok(vec![(Bytes::from_static(b"$"), text.clone())]),
            Content::Hash(hash) => {
                let fields = hash.fields(0..u64::MAX);
                fields
                    .map(|field| field.map(|(name, field)| (name, field.value)))
                    .collect()
            }
        }
    }
}

impl Selected<'_> {
    /// Its elements and bytes.
    pub(super) fn size(&self) -> usize {
        self.size_beyond(usize::MAX)
    }

    fn exceeds(&self, max: usize) -> bool {
        self.size_beyond(max) > max
    }

    /// Stops counting once it has passed `max`.
    fn size_beyond(&self, max: usize) -> usize {
        let values = match self {
            Selected::Raw(value) => return value.len(),
            Selected::Json(values) => values,
            Selected::Missing | Selected::TooCostly => return 0,
        };
        let size = |value: &Value| match value {
            Value::String(text) => 1 + text.len(),
            Value::Array(elements) => 1 + elements.len(),
            _ => 1,
        };
        let mut total = 0;
        for value in values.iter().flat_map(|value| elements(value)) {
            total += size(value);
            if total > max {
                break;
            }
        }
        total
    }

    /// The JSON values, with each array replaced by its elements, and without nulls.
    pub(super) fn scalars(&self) -> impl Iterator<Item = &Value> {
        let values = match self {
            Selected::Json(values) => &values[..],
            _ => &[],
        };
        let all = values.iter().flat_map(|value| elements(value));
        all.filter(|value| **value != Value::Null)
    }

    /// The values as the texts of a field of this kind; `None` if one is of another type.
    pub(super) fn texts(&self, kind: &FieldKind) -> Option<Vec<Cow<'_, [u8]>>> {
        if let Selected::Raw(value) = self {
            return Some(vec![value[..].into()]);
        }
        let texts = self.scalars().map(|value| match (value, kind) {
            (Value::String(text), _) => Some(text.as_bytes().into()),
            (Value::Bool(_), FieldKind::Tag { .. }) => Some(value.to_text().into()),
            _ => None,
        });
        texts.collect()
    }
}

/// The elements of an array, or else the value itself.
fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Array(elements) => elements,
        single => std::slice::from_ref(single),
    }
}
