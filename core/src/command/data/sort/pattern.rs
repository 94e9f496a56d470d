//! The patterns of BY and GET, which derive a value from each element.

use bytes::Bytes;
use memchr::{memchr, memmem};

use crate::keyspace::types::hash::Hash;
use crate::keyspace::{self, Failure, KEY_BYTES_MAX, View};

#[derive(Debug, Default, Clone, Copy)]
pub(super) enum Pattern<'a> {
    /// The element itself.
    #[default]
    Element,
    /// A pattern without `*`, which yields nothing.
    Constant,
    /// `prefix*suffix` names a string, and `prefix*suffix->field` a field of a hash.
    Key {
        prefix: &'a [u8],
        suffix: &'a [u8],
        field: Option<&'a [u8]>,
    },
}

impl<'a> Pattern<'a> {
    pub(super) fn parse(arg: &'a [u8]) -> Self {
        let Some(star) = memchr(b'*', arg) else {
            return Pattern::Constant;
        };
        let rest = &arg[star + 1..];
        let arrow = memmem::find(rest, b"->").filter(|at| at + 2 < rest.len());
        Pattern::Key {
            prefix: &arg[..star],
            suffix: &rest[..arrow.unwrap_or(rest.len())],
            field: arrow.map(|at| &rest[at + 2..]),
        }
    }

    /// Whether every key that it names is in `slot`. That takes a hash tag before the `*`.
    pub(super) fn stays_in(self, slot: u16) -> bool {
        let Pattern::Key { prefix, .. } = self else {
            return true;
        };
        let tag = memchr(b'{', prefix).and_then(|open| memchr(b'}', &prefix[open..]));
        tag.is_some_and(|end| end > 1) && keyspace::slot(prefix) == slot
    }

    /// The value for `element`. A key of another type counts as absent.
    pub(super) fn value(self, view: &View<'_>, element: &Bytes) -> Result<Option<Bytes>, Failure> {
        let (parts, field) = match self {
            Pattern::Element => return Ok(Some(element.clone())),
            Pattern::Constant => return Ok(None),
            Pattern::Key {
                prefix,
                suffix,
                field,
            } => ([prefix, element, suffix], field),
        };
        // No such key exists, and a huge pattern must not be copied for every element.
        if parts.iter().map(|part| part.len()).sum::<usize>() > KEY_BYTES_MAX {
            return Ok(None);
        }
        let key = parts.concat();
        let value = match field {
            None => view.get_string(&key),
            Some(name) => {
                Hash::open(view, &key).and_then(|hash| Ok(hash.get(name)?.map(|field| field.value)))
            }
        };
        match value {
            Err(Failure::WrongType) => Ok(None),
            value => value,
        }
    }
}
