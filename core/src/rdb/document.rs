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
    decode(id, &read_text(input)?, level)
}

/// The text to store for the string of a module value with this id.
pub(super) fn decode(id: u64, string: &[u8], level: u16) -> Result<Vec<u8>> {
    if id == MODULE_ID | VERSION {
        return compact(string);
    }
    let text = json::cbor::to_text(string, level);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::test_client::TestClient;
    use crate::keyspace::Limits;
    use crate::level::NARROW_FLOATS_LEVEL;
    use crate::rdb::libraries::with_footer;
    use crate::rdb::{Item, Value};
    use crate::resp::Reply;

    /// Arrays of bfloat16, FP16 and FP32, with Redis's text and that of level 11.
    const ARRAYS: [(&[u8], &str, Option<&str>); 4] = [
        (
            b"\xda\0\x01\0\0\x44\xfa\x47\x80\x47",
            "[128000.0,65536.0]",
            None,
        ),
        (
            b"\xda\0\x01\0\0\x46\x9a\xbe\xa0\x3e\x01\0",
            "[-0.3,0.313,9e-41]",
            None,
        ),
        (
            b"\xd8\x54\x46\xcd\x34\xff\x7b\0\x80",
            "[0.3,65504.0,-0.0]",
            Some("[0.300048828125,65504.0,-0.0]"),
        ),
        (
            b"\xd8\x55\x48\x9a\x99\x99\x3e\0\x80\x80\x3f",
            "[0.3,1.0039062]",
            Some("[0.3,1.0039063]"),
        ),
    ];

    fn module_value(cbor: &[u8]) -> Vec<u8> {
        let id = (MODULE_ID | CBOR_VERSION).to_be_bytes();
        [&[7, 0x81][..], &id, &[5, cbor.len() as u8], cbor, &[0]].concat()
    }

    fn restored(cbor: &[u8], level: u16) -> Reply {
        let mut client = TestClient::at_level(level);
        match client.run_args(&[b"RESTORE", b"k", b"0", &with_footer(module_value(cbor))]) {
            Reply::Ok => client.run("JSON.GET k"),
            error => error,
        }
    }

    #[test]
    fn restore_shows_narrow_floats_as_redis_does() {
        for (cbor, text, _) in ARRAYS {
            assert_eq!(restored(cbor, NARROW_FLOATS_LEVEL), Reply::bulk(text));
        }
    }

    #[test]
    fn restore_at_level_11_keeps_its_digits_and_refuses_bfloat16() {
        for (cbor, _, text) in ARRAYS {
            let refusal = Reply::error(
                "ERR Bad data format: invalid document: the CBOR tag 65536 is not supported",
            );
            assert_eq!(
                restored(cbor, SEARCH_LEVEL),
                text.map_or(refusal, Reply::bulk)
            );
        }
    }

    #[test]
    fn an_import_shows_narrow_floats_as_redis_does_at_any_level() {
        for (cbor, text, _) in ARRAYS {
            for level in [SEARCH_LEVEL, NARROW_FLOATS_LEVEL] {
                let mut body = &module_value(cbor)[..];
                let value = Value::dumped(&mut body, 12, Limits::default()).unwrap();
                let mut imported = Vec::new();
                let misfit = value.at_level(level).read(|_, item| {
                    if let Item::Element(text) = item {
                        imported.extend_from_slice(text);
                    }
                    Ok(())
                });
                assert_eq!(misfit.unwrap(), None);
                assert_eq!(imported, text.as_bytes());
            }
        }
    }
}
