//! Reads a document from CBOR (RFC 8949), with its typed arrays (RFC 8746).

use ciborium_ll::{Decoder, Header, simple};

use super::narrow;
use super::{DEPTH_MAX, Excess, TEXT_BYTES_MAX, Value};
use crate::level::NARROW_FLOATS_LEVEL;
use crate::work::Work;

/// Redis's own tag for little-endian bfloat16, which the RFC lacks.
const BFLOAT16_TAG: u64 = 65536;

/// The RFC's tag for little-endian FP16, whose elements have the same size and order.
const FLOAT16_TAG: u64 = 84;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CborError {
    #[error("its CBOR is malformed, or is not JSON")]
    Malformed,
    #[error("the CBOR tag {0} is not supported")]
    Tag(u64),
    #[error(transparent)]
    Excess(#[from] Excess),
}

type Result<T = ()> = std::result::Result<T, CborError>;

/// The text may still have too many values, or a name twice.
pub(crate) fn to_text(cbor: &[u8], level: u16) -> Result<Vec<u8>> {
    Work::Parsed.count(cbor.len());
    let mut reader = Transcoder {
        rest: cbor,
        level,
        text: Vec::new(),
    };
    let header = reader.header()?;
    reader.value(header, 0)?;
    reader
        .rest
        .is_empty()
        .then_some(reader.text)
        .ok_or(CborError::Malformed)
}

struct Transcoder<'a> {
    rest: &'a [u8],
    level: u16,
    text: Vec<u8>,
}

impl<'a> Transcoder<'a> {
    fn header(&mut self) -> Result<Header> {
        Decoder::from(&mut self.rest)
            .pull()
            .map_err(|_| CborError::Malformed)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..len).ok_or(CborError::Malformed)
    }

    fn put(&mut self, text: &[u8]) -> Result {
        if self.text.len() + text.len() > TEXT_BYTES_MAX {
            return Err(Excess::Bytes.into());
        }
        self.text.extend_from_slice(text);
        Ok(())
    }

    fn value(&mut self, header: Header, depth: usize) -> Result {
        let scalar = match header {
            Header::Array(_) | Header::Map(_) if depth == DEPTH_MAX => {
                return Err(Excess::Depth.into());
            }
            Header::Array(len) => return self.container(len, false, depth + 1),
            Header::Map(len) => return self.container(len, true, depth + 1),
            Header::Tag(tag) => return self.typed_array(tag),
            Header::Positive(number) => Value::integer(number.into()),
            Header::Negative(number) => Value::integer(-1 - i128::from(number)),
            Header::Float(number) => number.is_finite().then_some(Value::Float(number)),
            Header::Simple(simple::NULL) => Some(Value::Null),
            Header::Simple(flag @ (simple::FALSE | simple::TRUE)) => {
                Some(Value::Bool(flag == simple::TRUE))
            }
            Header::Text(Some(len)) => String::from_utf8(self.take(len)?.to_vec())
                .ok()
                .map(Value::String),
            _ => None,
        };
        self.put(&scalar.ok_or(CborError::Malformed)?.to_text())
    }

    fn container(&mut self, len: Option<usize>, is_map: bool, depth: usize) -> Result {
        self.put(if is_map { b"{" } else { b"[" })?;
        for n in 0..len.unwrap_or(usize::MAX) {
            let mut header = self.header()?;
            if header == Header::Break && len.is_none() {
                break;
            }
            self.put(if n > 0 { b"," } else { b"" })?;
            if is_map {
                let Header::Text(_) = header else {
                    return Err(CborError::Malformed);
                };
                self.value(header, depth)?;
                self.put(b":")?;
                header = self.header()?;
            }
            self.value(header, depth)?;
        }
        self.put(if is_map { b"}" } else { b"]" })
    }

    /// The low bits of the tag are: float, signed, little-endian, and two for the size.
    fn typed_array(&mut self, tag: u64) -> Result {
        let follows_redis = self.level >= NARROW_FLOATS_LEVEL;
        let is_bfloat16 = follows_redis && tag == BFLOAT16_TAG;
        let layout = if is_bfloat16 { FLOAT16_TAG } else { tag };
        let (64..=82 | 84..=86, Header::Bytes(Some(len))) = (layout, self.header()?) else {
            return Err(CborError::Tag(tag));
        };
        let [is_float, is_signed, is_little] = [16, 8, 4].map(|bit| layout & bit != 0);
        let size = 1_usize << ((layout & 3) + u64::from(is_float));
        if !len.is_multiple_of(size) {
            return Err(CborError::Malformed);
        }
        self.put(b"[")?;
        for (n, bytes) in self.take(len)?.chunks(size).enumerate() {
            let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
            let bits = if is_little {
                bytes.iter().rfold(0, append)
            } else {
                bytes.iter().fold(0, append)
            };
            let ones = u64::MAX >> (64 - 8 * size);
            let header = match (is_float, size) {
                (false, _) if is_signed && bits > ones / 2 => Header::Negative(bits ^ ones),
                (false, _) => Header::Positive(bits),
                (true, 2) if is_bfloat16 => {
                    Header::Float(narrow::shown_half(bits as u16, narrow::bfloat16))
                }
                (true, 2) if follows_redis => {
                    Header::Float(narrow::shown_half(bits as u16, narrow::float16))
                }
                (true, 4) if follows_redis => {
                    Header::Float(narrow::shown_single(f32::from_bits(bits as u32)))
                }
                (true, 2) => Header::Float(narrow::float16(bits as u16)),
                // Its shortest digits are those that the client wrote.
                (true, 4) => Header::Float(
                    f32::from_bits(bits as u32)
                        .to_string()
                        .parse()
                        .unwrap_or(f64::NAN),
                ),
                (true, _) => Header::Float(f64::from_bits(bits)),
            };
            self.put(if n > 0 { b"," } else { b"" })?;
            self.value(header, 0)?;
        }
        self.put(b"]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_text(cbor: &[u8]) -> Result<Vec<u8>> {
        super::to_text(cbor, NARROW_FLOATS_LEVEL)
    }

    #[test]
    fn values_and_typed_arrays_become_text_and_no_part_of_them_does() {
        for (cbor, text) in [
            (
                &b"\xa2\x61a\x83\x01\x21\xf9\x3e\x00\x61\"\x9f\xf5\xf6\xff"[..],
                r#"{"a":[1,-2,1.5],"\"":[true,null]}"#,
            ),
            (b"\xd8\x4d\x44\xfe\xff\x00\x01", "[-2,256]"),
            (b"\xd8\x55\x44\xcd\xcc\xcc\x3d", "[0.1]"),
            (b"\xd8\x50\x42\x3c\x00", "[1.0]"),
            (b"\xda\0\x01\0\0\x42\x80\x3f", "[1.0]"),
        ] {
            assert_eq!(to_text(cbor).unwrap(), text.as_bytes());
            assert!((0..cbor.len()).all(|len| to_text(&cbor[..len]).is_err()));
        }
        assert_eq!(to_text(&[0x81; 9999]), Err(Excess::Depth.into()));
        assert_eq!(to_text(b"\xc2\x40"), Err(CborError::Tag(2)));
    }
}
