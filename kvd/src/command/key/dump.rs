//! DUMP and RESTORE, in Redis's RDB serialization format.
//!
//! ```text
//! 0 u8 (a string) | string | version u16 | CRC-64 of all before
//! ```
//!
//! Lengths are big-endian, other numbers little-endian. A string is length-prefixed, an integer or
//! LZF-compressed (read only). Strings are the same in every RDB version, so any is accepted.

use crc::{CRC_64_REDIS, Crc, Table};

use crate::command::args::{error, integer, is_word, syntax_error};
use crate::command::flag_sets::{COSTLY, GROWS};
use crate::command::{Call, Failure, Flags, Group, Spec};
use crate::keyspace::{self, Expire, Txn, View, What};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &[
    Spec::read("dump", 2, dump)
        .keys(1, 1, 1)
        .flags(COSTLY)
        .complexity("O(N) with N bytes of value")
        .docs(
            Group::Generic,
            "2.6.0",
            "key",
            "Serializes a key's value for RESTORE in kvd or Redis",
        ),
    Spec::write("restore", -4, restore)
        .keys(1, 1, 1)
        .flags(GROWS.with(Flags::DANGEROUS))
        .check(check_restore)
        .complexity("O(N) with N bytes of value")
        .docs(
            Group::Generic,
            "2.6.0",
            "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
            "Creates a key from a string serialized by DUMP in kvd or Redis",
        ),
];

type Answer = Result<Reply, Failure>;

/// The type of a string.
const STRING: u8 = 0;

/// The type of a library of functions.
const LIBRARY: u8 = 245;

/// The RDB version of Redis 7.0.
const VERSION: u16 = 10;

/// The version and the checksum.
const FOOTER_BYTES: usize = 2 + 8;

fn dump(call: &Call<'_>, view: &View<'_>) -> Answer {
    let mut payload = None;
    view.string(call.args[1], |value| payload = Some(encode(value)))?;
    Ok(payload.map_or(Reply::Null, Reply::bulk))
}

/// The options of RESTORE.
#[derive(Debug, Default)]
struct Options {
    replace: bool,
    absolute: bool,
}

impl Options {
    fn parse(args: &[&[u8]]) -> Result<Options, Reply> {
        let (mut options, mut used) = (Options::default(), None);
        let mut rest = &args[4..];
        while let [option, after @ ..] = rest {
            rest = after;
            let mut access = ["IDLETIME", "FREQ"].into_iter();
            let access = access.find(|word| is_word(option, word));
            if is_word(option, "REPLACE") {
                options.replace = true;
            } else if is_word(option, "ABSTTL") {
                options.absolute = true;
            } else if let (Some(word), [value, after @ ..]) = (access, after)
                && used.is_none_or(|used| used == word)
            {
                // Validated and ignored: kvd keeps no access statistics.
                (rest, used) = (after, Some(word));
                let value = integer(value)?;
                if word == "IDLETIME" && value < 0 {
                    return error("ERR Invalid IDLETIME value, must be >= 0");
                }
                if word == "FREQ" && !(0..=255).contains(&value) {
                    return error("ERR Invalid FREQ value, must be >= 0 and <= 255");
                }
            } else {
                return Err(syntax_error());
            }
        }
        Ok(options)
    }
}

fn check_restore(args: &[&[u8]]) -> Result<(), Reply> {
    Options::parse(args).map(|_| ())
}

fn restore(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let options = Options::parse(call.args)?;
    let (key, ttl, payload) = (call.args[1], call.args[2], call.args[3]);
    if !options.replace && txn.view().exists(key)? {
        return Err(Reply::error("BUSYKEY Target key name already exists.").into());
    }
    let Ok(ttl_ms) = u64::try_from(integer(ttl)?) else {
        return Err(Reply::error("ERR Invalid TTL value, must be >= 0").into());
    };
    let Some(body) = checked(payload) else {
        let text = "ERR DUMP payload version or checksum are wrong";
        return Err(Reply::error(text).into());
    };
    let limit = txn.limits().value_bytes_max;
    let value = match decode(body, limit) {
        Ok(value) => value,
        Err(DecodeError::TooLong) => {
            let what = What::Value;
            return Err(keyspace::Failure::TooLarge { what, limit }.into());
        }
        Err(DecodeError::OtherType) => {
            let text = "ERR Bad data format: only strings can be restored";
            return Err(Reply::error(text).into());
        }
        Err(DecodeError::Malformed) => return Err(Reply::error("ERR Bad data format").into()),
    };
    let now_ms = txn.replicated_ms();
    let expire = match ttl_ms {
        0 => Expire::Clear,
        at if options.absolute && at <= now_ms => {
            // An expiry in the past deletes the key.
            if txn.delete(key)? {
                txn.tell("del", key);
            }
            return Ok(Reply::Ok);
        }
        at if options.absolute => Expire::At(at),
        after => Expire::At(now_ms.saturating_add(after).min(i64::MAX as u64)),
    };
    txn.set_string(key, &value, expire)?;
    txn.tell("restore", key);
    Ok(Reply::Ok)
}

fn encode(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + 9 + value.len() + FOOTER_BYTES);
    out.push(STRING);
    put_string(&mut out, value);
    with_footer(out)
}

/// The payload of FUNCTION DUMP: the code of each library, as a string of the type [`LIBRARY`].
pub(crate) fn encode_libraries(codes: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = Vec::new();
    for code in codes {
        out.push(LIBRARY);
        put_string(&mut out, code.as_ref());
    }
    with_footer(out)
}

/// The code of each library, within `room` bytes in total.
pub(crate) fn decode_libraries(payload: &[u8], mut room: u64) -> Result<Vec<Vec<u8>>, Reply> {
    let Some(mut rest) = checked(payload) else {
        return error("ERR DUMP payload version or checksum are wrong");
    };
    let mut codes = Vec::new();
    while let Some(kind) = rest.split_off_first() {
        if *kind != LIBRARY {
            return error("ERR given type is not a function");
        }
        let Some(code) = string(&mut rest, room)
            .ok()
            .filter(|code| code.starts_with(b"#!"))
        else {
            return error("ERR failed loading the given functions payload");
        };
        room -= code.len() as u64;
        codes.push(code);
    }
    Ok(codes)
}

fn put_string(out: &mut Vec<u8>, value: &[u8]) {
    match short_integer(value) {
        Some(number) => {
            if let Ok(number) = i8::try_from(number) {
                out.push(0xc0);
                out.extend_from_slice(&number.to_le_bytes());
            } else if let Ok(number) = i16::try_from(number) {
                out.push(0xc1);
                out.extend_from_slice(&number.to_le_bytes());
            } else {
                out.push(0xc2);
                out.extend_from_slice(&number.to_le_bytes());
            }
        }
        None => {
            match value.len() {
                short @ 0..0x40 => out.push(short as u8),
                medium @ 0x40..0x4000 => {
                    out.extend_from_slice(&(0x4000 | medium as u16).to_be_bytes());
                }
                long => {
                    out.push(0x80);
                    out.extend_from_slice(&(long as u32).to_be_bytes());
                }
            }
            out.extend_from_slice(value);
        }
    }
}

pub(crate) fn with_footer(mut out: Vec<u8>) -> Vec<u8> {
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&crc64(&out).to_le_bytes());
    out
}

/// The value as an integer, if it is the canonical spelling of one.
fn short_integer(value: &[u8]) -> Option<i32> {
    if value.len() > "-2147483648".len() {
        return None;
    }
    let number: i32 = std::str::from_utf8(value).ok()?.parse().ok()?;
    (itoa::Buffer::new().format(number).as_bytes() == value).then_some(number)
}

/// The payload without its footer, if the checksum matches.
fn checked(payload: &[u8]) -> Option<&[u8]> {
    let (rest, crc) = payload.split_last_chunk()?;
    let (body, _version) = rest.split_last_chunk::<2>()?;
    (crc64(rest) == u64::from_le_bytes(*crc)).then_some(body)
}

/// Why a payload gives no value.
#[derive(Debug, PartialEq, Eq)]
enum DecodeError {
    Malformed,
    OtherType,
    TooLong,
}

fn decode(body: &[u8], limit: u64) -> Result<Vec<u8>, DecodeError> {
    let (&kind, mut rest) = body.split_first().ok_or(DecodeError::Malformed)?;
    if kind != STRING {
        return Err(DecodeError::OtherType);
    }
    string(&mut rest, limit)
}

fn string(rest: &mut &[u8], limit: u64) -> Result<Vec<u8>, DecodeError> {
    let fits = |len: u64| match len <= limit {
        true => Ok(len as usize),
        false => Err(DecodeError::TooLong),
    };
    let number = |number: i32| itoa::Buffer::new().format(number).as_bytes().to_vec();
    let take = |rest: &mut &[u8], len: usize| -> Result<Vec<u8>, DecodeError> {
        let (taken, after) = rest.split_at_checked(len).ok_or(DecodeError::Malformed)?;
        *rest = after;
        Ok(taken.to_vec())
    };
    match length(rest)? {
        Length::Bytes(len) => take(rest, fits(len)?),
        Length::Encoded(0) => Ok(number(i8::from_le_bytes(array(rest)?).into())),
        Length::Encoded(1) => Ok(number(i16::from_le_bytes(array(rest)?).into())),
        Length::Encoded(2) => Ok(number(i32::from_le_bytes(array(rest)?))),
        Length::Encoded(3) => {
            let (Length::Bytes(packed), Length::Bytes(len)) = (length(rest)?, length(rest)?) else {
                return Err(DecodeError::Malformed);
            };
            let packed = usize::try_from(packed).map_err(|_| DecodeError::Malformed)?;
            let packed = take(rest, packed)?;
            unpack(&packed, fits(len)?).ok_or(DecodeError::Malformed)
        }
        Length::Encoded(_) => Err(DecodeError::Malformed),
    }
}

enum Length {
    Bytes(u64),
    /// A special string encoding instead of a length.
    Encoded(u8),
}

fn array<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], DecodeError> {
    let (taken, after) = rest.split_first_chunk().ok_or(DecodeError::Malformed)?;
    *rest = after;
    Ok(*taken)
}

fn length(rest: &mut &[u8]) -> Result<Length, DecodeError> {
    let [first] = array(rest)?;
    Ok(match first >> 6 {
        0 => Length::Bytes(first.into()),
        1 => {
            let [second] = array(rest)?;
            Length::Bytes(u64::from(first & 0x3f) << 8 | u64::from(second))
        }
        2 if first == 0x80 => Length::Bytes(u32::from_be_bytes(array(rest)?).into()),
        2 if first == 0x81 => Length::Bytes(u64::from_be_bytes(array(rest)?)),
        3 => Length::Encoded(first & 0x3f),
        _ => return Err(DecodeError::Malformed),
    })
}

/// Decompresses LZF to exactly `len` bytes. A control byte below 32 starts a literal run of that
/// many bytes plus one; any other starts a back-reference.
fn unpack(mut packed: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let [head, rest @ ..] = packed {
        let head = usize::from(*head);
        if head < 32 {
            let (plain, rest) = rest.split_at_checked(head + 1)?;
            out.extend_from_slice(plain);
            packed = rest;
        } else {
            let (more, rest) = match head >> 5 {
                7 => rest
                    .split_first()
                    .map(|(more, rest)| (usize::from(*more), rest))?,
                _ => (0, rest),
            };
            let (low, rest) = rest.split_first()?;
            let back = ((head & 0x1f) << 8 | usize::from(*low)) + 1;
            let from = out.len().checked_sub(back)?;
            // A back-reference may overlap its own output.
            for at in from..from + (head >> 5) + more + 2 {
                out.push(out[at]);
            }
            packed = rest;
        }
        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}

fn crc64(bytes: &[u8]) -> u64 {
    static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
    CRC.checksum(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(payload: &[u8]) -> Result<Vec<u8>, DecodeError> {
        decode(checked(payload).expect("the checksum is right"), 1 << 20)
    }

    #[test]
    fn the_checksum_is_that_of_redis() {
        assert_eq!(crc64(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }

    #[test]
    fn values_are_written_as_redis_writes_them() {
        // What redis-server 7.0.15 gives.
        for (value, payload) in [
            ("", &b"\x00\x00\n\x00]\x9b\\@\x0f\x7f\xa2\xda"[..]),
            ("a", b"\x00\x01a\n\x00\xbf\xfe\xef\x9b\x8f6}\xb4"),
            ("-128", b"\x00\xc0\x80\n\x00\x99f2m/\x0c[\xd9"),
            ("-129", b"\x00\xc1\x7f\xff\n\x00\x17`\x82(T\x80\x84\x80"),
            (
                "32768",
                b"\x00\xc2\x00\x80\x00\x00\n\x00E\xd8.\xed\xd5\xbd\xa9\x10",
            ),
            (
                "2147483648",
                b"\x00\n2147483648\n\x00\xe7\xb1)\xa3L\x1dv\xee",
            ),
            ("01", b"\x00\x0201\n\x00l\xdd\xc4A\x14L}\xa4"),
        ] {
            assert_eq!(encode(value.as_bytes()), payload, "{value:?}");
            assert_eq!(read(payload), Ok(value.into()));
        }
    }

    #[test]
    fn what_redis_compressed_is_read() {
        let payload = b"\x00\xc3\x0b@Z\x03abca\xe0K\x02\x01bc\n\x00#\x806\xf9\xe2\xd0\xc7\x80";
        assert_eq!(read(payload), Ok(b"abc".repeat(30)));
        let payload = b"\x00\xc3\x06\x15\x01aa\xe0\n\x00\n\x00\xfd\x0c\xb3h\x07A?h";
        assert_eq!(read(payload), Ok(b"a".repeat(21)));
    }

    #[test]
    fn what_is_no_string_or_too_long_is_refused() {
        assert_eq!(decode(b"\x12\x01\x02", 9), Err(DecodeError::OtherType));
        assert_eq!(decode(b"\x00\x03ab", 9), Err(DecodeError::Malformed));
        assert_eq!(decode(b"\x00\xc4", 9), Err(DecodeError::Malformed));
        assert_eq!(decode(b"\x00\x03abc", 2), Err(DecodeError::TooLong));
        // Some bytes that promise a thousand.
        assert_eq!(
            decode(b"\x00\xc3\x05\x43\xe8\x00a\xe0\xff\x00", 99),
            Err(DecodeError::TooLong)
        );
        assert_eq!(
            decode(b"\x00\xc3\x05\x09\x00a\xe0\xff\x00", 99),
            Err(DecodeError::Malformed)
        );
    }

    #[test]
    fn lengths_are_read_in_each_form() {
        for len in [0x3f, 0x40, 0x3fff, 0x4000, 70_000] {
            let value = vec![b'x'; len];
            assert_eq!(read(&encode(&value)), Ok(value));
        }
    }

    proptest! {
        #[test]
        fn any_value_survives(value: Vec<u8>) {
            prop_assert_eq!(read(&encode(&value)), Ok(value));
        }

        #[test]
        fn any_bytes_are_read_or_refused(body: Vec<u8>) {
            if let Ok(value) = decode(&body, 1000) {
                prop_assert!(value.len() <= 1000);
            }
        }
    }
}
