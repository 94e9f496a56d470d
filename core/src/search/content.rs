//! The hash or JSON document at a key, and the values that a field or a request selects in it.

use std::borrow::Cow;
use std::cell::OnceCell;

use bytes::Bytes;

use super::number;
use super::schema::{Field, FieldKind, Format, Schema};
use crate::json::{self, Evaluator, Path, Value};
use crate::keyspace::types::hash::Hash;
use crate::keyspace::{Failure, Kind, View};
use crate::resp::number::parse_double;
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
    /// Without its nulls.
    Json(Vec<&'c Value>),
    Missing,
    /// The path has exceeded its limit of work, or of selected values.
    TooCostly,
}

/// A value of a document, as a request sees it.
#[derive(Debug)]
pub(crate) enum Loaded {
    Null,
    Text(Bytes),
    /// With the text that shows it.
    Number(f64, Bytes),
}

impl Loaded {
    /// It is shown as in Redis, unless that would lose digits of the stored text.
    pub(super) fn number(value: f64, stored: Bytes) -> Self {
        let text = number::text(value);
        let is_whole =
            value.abs() < number::EXACT_MAX && parse_double(text.as_bytes()) == Some(value);
        Loaded::Number(value, if is_whole { text.into() } else { stored })
    }

    pub(super) fn into_text(self) -> Option<Bytes> {
        match self {
            Loaded::Null => None,
            Loaded::Text(text) | Loaded::Number(_, text) => Some(text),
        }
    }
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

    pub(super) fn select(&self, field: &Field, format: Format) -> Result<Selected<'_>, Failure> {
        self.select_with(field, format, &mut Evaluator::at_level(format.level()))
    }

    /// As [`Self::select`], within the work that `evaluator` has left.
    pub(super) fn select_with(
        &self,
        field: &Field,
        format: Format,
        evaluator: &mut Evaluator,
    ) -> Result<Selected<'_>, Failure> {
        let mut selected = self.select_by(&field.identifier, field.path.as_ref(), evaluator)?;
        if let Selected::Json(values) = &mut selected {
            values.retain(|value| **value != Value::Null);
            if values.is_empty() && format == Format::First {
                return Ok(Selected::Missing);
            }
        }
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
        let Ok(values) = path.select_with(root, evaluator) else {
            return Ok(Selected::TooCostly);
        };
        Ok(if values.is_empty() {
            Selected::Missing
        } else {
            Selected::Json(values)
        })
    }

    /// The value of a field of the schema, a field of the hash, or a path. With `as_array`, which is
    /// dialect 3, a path gives the array of all its matches instead of the first.
    pub(super) fn load(
        &self,
        name: &[u8],
        schema: &Schema,
        as_array: bool,
    ) -> Result<Option<Loaded>, Failure> {
        let evaluator = &mut Evaluator::at_level(schema.format.level());
        let field = schema.find(name).map(|field| &schema.fields[field]);
        let selected = match (field, self) {
            (Some(field), _) => {
                self.select_by(&field.identifier, field.path.as_ref(), evaluator)?
            }
            (None, Content::Json(text, _)) if name == b"$" => {
                return Ok(Some(Loaded::Text(root(text, as_array))));
            }
            (None, Content::Json(..)) => {
                self.select_by(name, Path::parse(name).ok().as_ref(), evaluator)?
            }
            (None, Content::Hash(_)) => self.select_by(name, None, evaluator)?,
        };
        Ok(match selected {
            Selected::Raw(text) => {
                let field = field.or_else(|| schema.fields.iter().find(|it| it.identifier == name));
                let numeric = field.filter(|field| matches!(field.kind, FieldKind::Numeric));
                Some(match numeric.and_then(|_| parse_double(&text)) {
                    Some(value) => Loaded::number(value, text),
                    None => Loaded::Text(text),
                })
            }
            Selected::Json(values) if as_array => array_of(&values)?.map(Loaded::Text),
            Selected::Json(values) => Some(match (values[0], values[0].as_f64()) {
                (Value::Null, _) => Loaded::Null,
                (Value::String(text), _) => Loaded::Text(Bytes::copy_from_slice(text.as_bytes())),
                (Value::Bool(flag), _) => {
                    Loaded::Text(Bytes::from_static(if *flag { b"1" } else { b"0" }))
                }
                (stored, Some(value)) => Loaded::number(value, stored.to_text().into()),
                (other, None) => Loaded::Text(other.to_text().into()),
            }),
            Selected::Missing | Selected::TooCostly => None,
        })
    }

    /// All fields of a hash, or the whole document under the name `$`.
    pub(super) fn load_all(&self, as_array: bool) -> Result<Vec<(Bytes, Bytes)>, Failure> {
        match self {
            Content::Json(text, _) => Ok(vec![(Bytes::from_static(b"$"), root(text, as_array))]),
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

fn root(text: &Bytes, as_array: bool) -> Bytes {
    if as_array {
        [b"[", &text[..], b"]"].concat().into()
    } else {
        text.clone()
    }
}

/// `None` if it would be longer than a document, which only a path with repeats can make it.
fn array_of(values: &[&Value]) -> Result<Option<Bytes>, Failure> {
    let mut text = Vec::new();
    for value in values {
        text.push(if text.is_empty() { b'[' } else { b',' });
        text.extend(value.to_text());
        allowance::reserve(0).map_err(storage::Error::from)?;
        if text.len() > json::TEXT_BYTES_MAX {
            return Ok(None);
        }
    }
    text.push(b']');
    Ok(Some(text.into()))
}
