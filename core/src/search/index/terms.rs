//! The keys of an index's trees. They are stored, so they never change.
//!
//! A posting's key is a *term* and a document's number. A term starts with its field's number:
//!
//! ```text
//! word or tag   field u16 | escaped bytes | 0
//! number        field u16 | ordered f64
//! position      field u16 | latitude, ordered f64 | longitude, ordered f64
//! missing       field u16 with its first bit set
//! ```
//!
//! Numbers are big-endian, so keys sort bytewise. The bytes 0 and 1 are escaped as `1 1` and `1 2`,
//! which keeps the order of words and their prefixes.

use std::borrow::Cow;

use crate::keyspace::Failure;
use crate::keyspace::collection::damaged;

/// A document's number takes 48 bits.
pub(in crate::search) const NUMBER_BYTES: usize = 6;
const FIELD_BYTES: usize = 2;
const MISSING: u8 = 0x80;

pub(in crate::search) fn number_bytes(number: u64) -> [u8; NUMBER_BYTES] {
    let [_, _, bytes @ ..] = number.to_be_bytes();
    bytes
}

/// The document's number that starts at `at` in `key`.
#[inline]
pub(in crate::search) fn number_at(key: &[u8], at: usize) -> Result<u64, Failure> {
    let bytes = key.get(at..).and_then(<[u8]>::first_chunk);
    let [a, b, c, d, e, f] = *bytes.ok_or_else(damaged)?;
    Ok(u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
}

pub(in crate::search) fn with_number(prefix: &[u8], number: u64) -> Vec<u8> {
    [prefix, &number_bytes(number)].concat()
}

/// The term and the document of a posting.
#[inline]
pub(in crate::search) fn split_posting(key: &[u8]) -> Result<(&[u8], u64), Failure> {
    let at = key.len().checked_sub(NUMBER_BYTES).ok_or_else(damaged)?;
    Ok((&key[..at], number_at(key, at)?))
}

/// What all keys of a field start with.
pub(in crate::search) fn of_field(field: usize) -> [u8; FIELD_BYTES] {
    (field as u16).to_be_bytes()
}

/// The field of a term; `None` for the term of a missing field.
pub(in crate::search) fn field_of(term: &[u8]) -> Option<usize> {
    let bytes = *term.first_chunk().filter(|bytes| bytes[0] & MISSING == 0)?;
    Some(u16::from_be_bytes(bytes).into())
}

/// What the terms of all words that begin with `start` begin with.
pub(in crate::search) fn of_prefix(field: usize, start: &[u8]) -> Vec<u8> {
    let mut term = Vec::with_capacity(FIELD_BYTES + start.len() + 1);
    term.extend(of_field(field));
    for &byte in start {
        if byte <= 1 {
            term.extend([1, byte + 1]);
        } else {
            term.push(byte);
        }
    }
    term
}

pub(in crate::search) fn of_word(field: usize, word: &[u8]) -> Vec<u8> {
    let mut term = of_prefix(field, word);
    term.push(0);
    term
}

/// The word or tag of a term.
pub(in crate::search) fn word_of(term: &[u8]) -> Cow<'_, [u8]> {
    let escaped = term.get(FIELD_BYTES..term.len() - 1).unwrap_or_default();
    if !escaped.contains(&1) {
        return escaped.into();
    }
    let (mut word, mut bytes) = (Vec::new(), escaped.iter().copied());
    while let Some(byte) = bytes.next() {
        let is_escape = byte == 1;
        word.push(if is_escape {
            u8::from(bytes.next() == Some(2))
        } else {
            byte
        });
    }
    word.into()
}

/// A key of the tree of words: the term of the stem, and then the word.
pub(in crate::search) fn of_stemmed(field: usize, stem: &[u8], word: &[u8]) -> Vec<u8> {
    let mut key = of_word(field, stem);
    key.extend_from_slice(word);
    key
}

/// The word in a key of the tree of words.
pub(in crate::search) fn stemmed_word(key: &[u8]) -> Result<&[u8], Failure> {
    let rest = key.get(FIELD_BYTES..).ok_or_else(damaged)?;
    Ok(&rest[memchr::memchr(0, rest).ok_or_else(damaged)? + 1..])
}

pub(in crate::search) fn of_number(field: usize, value: f64) -> Vec<u8> {
    [&of_field(field)[..], &ordered(value)].concat()
}

pub(in crate::search) fn of_position(field: usize, longitude: f64, latitude: f64) -> Vec<u8> {
    [
        &of_field(field)[..],
        &ordered(latitude),
        &ordered(longitude),
    ]
    .concat()
}

/// The longitude and the latitude.
pub(in crate::search) fn position_of(term: &[u8]) -> Option<(f64, f64)> {
    let (latitude, longitude) = term.get(FIELD_BYTES..)?.split_first_chunk()?;
    Some((unordered(*longitude.first_chunk()?), unordered(*latitude)))
}

pub(in crate::search) fn of_missing(field: usize) -> Vec<u8> {
    let [high, low] = of_field(field);
    vec![high | MISSING, low]
}

/// The smallest key above all that start with `prefix`, whose first byte is not 0xff.
pub(in crate::search) fn after(prefix: &[u8]) -> Vec<u8> {
    let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) else {
        return vec![u8::MAX; NUMBER_BYTES + 1];
    };
    let mut key = prefix[..=last].to_vec();
    key[last] += 1;
    key
}

fn ordered(value: f64) -> [u8; 8] {
    // The sum makes -0 equal to 0.
    let bits = (value + 0.0).to_bits();
    let flipped = if bits >> 63 == 1 {
        !bits
    } else {
        bits | 1 << 63
    };
    flipped.to_be_bytes()
}

fn unordered(bytes: [u8; 8]) -> f64 {
    let bits = u64::from_be_bytes(bytes);
    f64::from_bits(if bits >> 63 == 1 {
        bits & !(1 << 63)
    } else {
        !bits
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_never_change() {
        assert_eq!(of_word(258, b"a\0\x01b"), b"\x01\x02a\x01\x01\x01\x02b\0");
        assert_eq!(of_number(1, 1.0), b"\0\x01\xbf\xf0\0\0\0\0\0\0");
        assert_eq!(of_missing(1), b"\x80\x01");
        assert_eq!(of_stemmed(0, b"run", b"runs"), b"\0\0run\0runs");
        assert_eq!(with_number(b"t", 258), b"t\0\0\0\0\x01\x02");
    }

    #[test]
    fn terms_keep_the_order_and_the_value() {
        let words: [&[u8]; 6] = [b"", b"\0", b"\0\0", b"\x01", b"a", b"a\0"];
        assert!(words.map(|word| of_word(0, word)).is_sorted());
        assert!(
            words
                .iter()
                .all(|word| *word_of(&of_word(0, word)) == **word)
        );
        let numbers = [
            f64::NEG_INFINITY,
            -2.5,
            -1e-300,
            0.0,
            1e-300,
            7.0,
            f64::INFINITY,
        ];
        assert!(numbers.map(|number| of_number(0, number)).is_sorted());
        assert_eq!(of_number(0, -0.0), of_number(0, 0.0));
        assert_eq!(position_of(&of_position(3, -1.5, 2.5)), Some((-1.5, 2.5)));
    }
}
