//! Reads a value of any size for an import, and skips one that kvd cannot store.

use std::cell::OnceCell;
use std::io::Read;
use std::rc::Rc;

use super::file::ModuleData;
use super::format::{ARRAY, MODULE, OPAQUE_MODULE, VALKEY_VERSION};
use super::load::{check_name, stored_bytes};
use super::{Encoding, Error, Input, Item, Result, STRING, decode, document};
use crate::keyspace::{Kind, Limits};
use crate::level::{DOCUMENTS_LEVEL, FEATURE_LEVEL};

/// By how much one item or transaction of an import may exceed the limit on values. The rest of the
/// room in a log entry is for the batch around it.
pub const ITEM_ROOM_BYTES: u64 = 256 << 10;

/// A value that has not been read yet.
pub struct Value<'r> {
    pub(super) input: Input<'r>,
    pub(super) number: u8,
    pub(super) version: u16,
    pub(super) takes_documents: bool,
}

impl<'r> Value<'r> {
    /// The value in the body of a DUMP payload.
    pub fn dumped(body: &'r mut dyn Read, version: u16, limits: Limits) -> Result<Self> {
        let mut input = Input::importing(body, limits);
        let [number] = input.array()?;
        Ok(Value {
            input,
            number,
            version,
            takes_documents: true,
        })
    }

    /// The same value, for a cluster at this feature level instead of the newest.
    #[must_use]
    pub fn at_level(mut self, level: u16) -> Self {
        self.takes_documents = level >= DOCUMENTS_LEVEL;
        self
    }

    /// After [`Self::read`], the result describes a flaw of the value that was corrected.
    pub fn warning(&mut self) -> Rc<OnceCell<String>> {
        self.input.warning.insert(Rc::default()).clone()
    }

    /// Visits the items; a string or document is one [`Item::Element`]. If the value does not fit into kvd, it is
    /// still read to its end, and the reason is returned.
    pub fn read(
        mut self,
        mut visit: impl FnMut(Kind, Item<'_>) -> Result<()>,
    ) -> Result<Option<String>> {
        let (input, mut misfit) = (&mut self.input, None);
        let (bounds, limit) = (input.bounds, input.bounds.string_bytes_max);
        let too_long = |what| format!("{what} is longer than {limit} bytes (--max-entry-bytes)");
        let has_skipped = input.has_skipped.clone();
        match self.number {
            MODULE => {
                let id = input.length()?;
                if !document::is_document(id) || !self.takes_documents {
                    skip_fields(input)?;
                    let module = module_name(id);
                    return Ok(Some(format!("the module type {module} is not supported")));
                }
                // Both the text and its digest are then those that the cluster will have. It receives
                // only the text, so its own level does not matter.
                match document::decode(id, &document::read_text(input)?, FEATURE_LEVEL) {
                    _ if has_skipped.get() => {}
                    Ok(text) if text.len() as u64 > limit => misfit = Some(too_long("a value")),
                    Ok(text) => visit(Kind::Json, Item::Element(&text))?,
                    Err(error) => misfit = Some(error.to_string()),
                }
            }
            OPAQUE_MODULE => {
                let module = module_name(input.length()?);
                return Err(Error::Unsupported(format!(
                    "the module type {module} is not supported, and its old format cannot be skipped"
                )));
            }
            ARRAY if self.version < VALKEY_VERSION => {
                skip_array(input)?;
                return Ok(Some("the array type is not supported".into()));
            }
            STRING => visit(Kind::String, Item::Element(&input.string()?))?,
            number => {
                let encoding = Encoding::of(number, self.version, input.level)?;
                decode::items(input, encoding, &mut |item| {
                    match (check_name(&item), stored_bytes(&item, &bounds)) {
                        _ if misfit.is_some() || has_skipped.get() => {}
                        (Err(error), _) => misfit = Some(error.to_string()),
                        (_, Ok(bytes)) if bytes as u64 <= limit + ITEM_ROOM_BYTES => {
                            visit(encoding.kind, item)?
                        }
                        _ => misfit = Some(too_long("an element")),
                    }
                    Ok(())
                })?;
            }
        }
        Ok(misfit.or(has_skipped.get().then(|| too_long("a value"))))
    }
}

/// Skips the tagged fields that a module has saved outside keys.
pub(super) fn skip_module(input: &mut Input<'_>) -> Result<ModuleData> {
    let name = module_name(input.length()?);
    // The first field says whether the data precedes the keys, and is never 0.
    let is_empty = skip_fields(input)? <= 1;
    Ok(ModuleData { name, is_empty })
}

/// Returns the number of fields other than an integer 0.
fn skip_fields(input: &mut Input<'_>) -> Result<u64> {
    let mut count = 0;
    loop {
        match input.length()? {
            0 => return Ok(count),
            1 | 2 => {
                if input.length()? == 0 {
                    continue;
                }
            }
            3 => _ = input.array::<4>()?,
            4 => _ = input.array::<8>()?,
            5 => _ = input.string()?,
            _ => return Err(Error::Malformed),
        }
        count += 1;
    }
}

/// A module's id is nine characters of six bits, then a version.
fn module_name(id: u64) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    String::from_iter((1..=9).map(|nth| char::from(ALPHABET[(id >> (64 - 6 * nth)) as usize % 64])))
}

/// An array of Redis 8.8 is `count | 0, or 1 and a cursor | (index | tag | element)...`.
fn skip_array(input: &mut Input<'_>) -> Result<()> {
    let count = input.length()?;
    if input.length()? == 1 {
        input.length()?;
    }
    (0..count).try_for_each(|_| match (input.length()?, input.length()?) {
        (_, 0 | 3) => input.string().map(drop),
        (_, 1 | 2) => input.fixed().map(drop),
        _ => Err(Error::Malformed),
    })
}
