//! Reads zipmaps, the small hashes of Redis before 2.6.
//!
//! ```text
//! count u8 | (length | name | length | spare u8 | value | spare bytes)... | 0xff
//! ```

use super::input::{take, take_unsigned};
use super::{Error, Item, Result, Visitor, ensure};

/// As a length, four more bytes hold it. As the count, the fields were not counted.
const LARGE: u64 = 254;
const END: u8 = 0xff;

pub(super) fn decode(node: &[u8], visit: &mut Visitor<'_>) -> Result<()> {
    let rest = &mut node.strip_suffix(&[END]).ok_or(Error::Malformed)?;
    let (declared, mut count) = (take_unsigned(rest, 1)?, 0);
    while !rest.is_empty() {
        let name = length(rest).and_then(|len| take(rest, len))?;
        let (len, spare) = (length(rest)?, take_unsigned(rest, 1)?);
        visit(Item::Field(name, take(rest, len)?, None))?;
        take(rest, spare as usize)?;
        count += 1;
    }
    ensure(declared == count || declared >= LARGE)
}

fn length(rest: &mut &[u8]) -> Result<usize> {
    match take_unsigned(rest, 1)? {
        short @ ..LARGE => Ok(short as usize),
        LARGE => Ok(take_unsigned(rest, 4)? as usize),
        _ => Err(Error::Malformed),
    }
}
