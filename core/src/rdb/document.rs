//! JSON documents, which Redis serializes as a value of the module type `ReJSON-RL`.
//!
//! ```text
//! module id | 5 | the text, or in version 4 its CBOR, as a string | 0
//! ```

use super::{Error, Input, Output, Result, ensure};
use crate::json;
use crate::level::SEARCH_LEVEL;

/// `ReJSON-RL` in the upper 54 bits, and a version in the lower ten.
const MODULE_ID: u64 = 0x45e2_5238_df91_2c00;

/// Every Redis 8 reads the first, and writes the second from 8.8 on.
const VERSION: u64 = 3;
const CBOR_VERSION: u64 = 4;

/// The tags of a module's fields.
const STRING_FIELD: u64 = 5;
const END: u64 = 0;

/// Whether a module value with this id is a document that kvd can read.
pub(super) fn is_document(id: u64) -> bool {
    id == MODULE_ID | VERSION || id == MODULE_ID | CBOR_VERSION
}

/// Reads what follows the id, and returns the string as the source wrote it.
pub(super) fn read_text(input: &mut Input<'_>) -> Result<Vec<u8>> {
    ensure(input.length()? == STRING_FIELD)?;
    let text = input.string()?;
    ensure(input.length()? == END)?;
    Ok(text)
}

/// Reads a module value after its type number, and returns the text to store.
pub(crate) fn read(input: &mut Input<'_>, level: u16) -> Result<Vec<u8>> {
    let id = input.length()?;
    if !is_document(id) || id != MODULE_ID | VERSION && level < SEARCH_LEVEL {
        return Err(Error::Unsupported("module values are not supported".into()));
    }
    decode(id, &read_text(input)?)
}

/// The text to store for the string of a module value with this id.
pub(super) fn decode(id: u64, string: &[u8]) -> Result<Vec<u8>> {
    if id == MODULE_ID | VERSION {
        return compact(string);
    }
    let text = json::cbor::to_text(string);
    compact(&text.map_err(|error| Error::Unsupported(format!("invalid document: {error}")))?)
}

/// The text to store for a document from outside.
pub(crate) fn compact(text: &[u8]) -> Result<Vec<u8>> {
    let invalid = |error| Error::Unsupported(format!("invalid document: {error}"));
    json::compact(text).map(Vec::from).map_err(invalid)
}

/// Writes what follows the type number and the key.
pub(super) fn write(text: &[u8], out: &mut Output<'_>) -> Result<()> {
    out.length(MODULE_ID | VERSION)?;
    out.length(STRING_FIELD)?;
    out.string(text)?;
    out.length(END)
}
