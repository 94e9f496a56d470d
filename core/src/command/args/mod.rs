//! Argument parsing: numbers, options, and Redis's errors for them.

pub(super) mod expiry_condition;
pub(super) mod multi_pop;
pub(super) mod scan;
pub(super) mod window;

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use crate::command::{Flags, Spec};
use crate::resp::{Reply, number, refusal};

/// Redis's maximum string length, which applies regardless of the cluster's limits.
pub(super) const STRING_BYTES_MAX: u64 = 512 << 20;

/// The error reply with this text.
pub(super) fn error<T>(text: impl Into<String>) -> Result<T, Reply> {
    refusal(text.into())
}

/// `ERR syntax error`
pub(super) fn syntax_error() -> Reply {
    Reply::error("ERR syntax error")
}

/// Parses a 64-bit integer as strictly as Redis: no plus sign, leading zeros or whitespace.
pub(super) fn integer(arg: &[u8]) -> Result<i64, Reply> {
    number::parse_int(arg)
        .ok_or_else(|| Reply::error("ERR value is not an integer or out of range"))
}

/// A double, which may be infinite but not NaN.
pub(super) fn double(arg: &[u8]) -> Result<f64, Reply> {
    double_or(arg, "ERR value is not a valid float")
}

/// The same with another error.
pub(super) fn double_or(arg: &[u8], message: &'static str) -> Result<f64, Reply> {
    number::parse_double(arg).ok_or_else(|| Reply::error(message))
}

/// Takes the `N` values of an option from the front of `args`.
pub(super) fn take<'a, const N: usize>(args: &mut &[&'a [u8]]) -> Result<[&'a [u8]; N], Reply> {
    let (values, rest) = args.split_first_chunk().ok_or_else(syntax_error)?;
    *args = rest;
    Ok(*values)
}

/// Parses the one argument that may follow the key.
pub(super) fn optional<T>(
    args: &[&[u8]],
    parse: fn(&[u8]) -> Result<T, Reply>,
) -> Result<Option<T>, Reply> {
    match &args[2..] {
        [] => Ok(None),
        [arg] => parse(arg).map(Some),
        _ => Err(syntax_error()),
    }
}

/// The arguments from position `first` on, which must come in pairs.
pub(super) fn pairs<'a, 'b>(args: &'a [&'b [u8]], first: usize) -> Result<&'a [&'b [u8]], Reply> {
    Some(&args[first..])
        .filter(|pairs| pairs.len().is_multiple_of(2))
        .ok_or_else(|| wrong_arity_of(args))
}

/// A count: an integer that is not negative.
pub(super) fn count(arg: &[u8]) -> Result<u64, Reply> {
    at_least(0, arg, "ERR value is out of range, must be positive")
}

/// An integer of at least `min`, with one error for every other argument.
pub(super) fn at_least(min: u64, arg: &[u8], message: &'static str) -> Result<u64, Reply> {
    let value = number::parse_int(arg).and_then(|value| u64::try_from(value).ok());
    value
        .filter(|value| *value >= min)
        .ok_or_else(|| Reply::error(message))
}

/// The ranks from `start` to `stop`, both included, among `len` elements. Negative ones count from the
/// end.
pub(super) fn rank_range(start: i64, stop: i64, len: u64) -> Range<u64> {
    let rank = |index: i64| if index < 0 { index + len as i64 } else { index };
    let end = rank(stop).saturating_add(1).clamp(0, len as i64);
    rank(start).clamp(0, end) as u64..end as u64
}

/// The timeout of a blocking pop, in seconds with a fraction. `None` waits for ever.
pub(super) fn timeout_seconds(arg: &[u8]) -> Result<Option<Duration>, Reply> {
    match number::parse_double(arg).map(|seconds| (seconds * 1000.0).ceil()) {
        None => error("ERR timeout is not a float or out of range"),
        Some(ms) if ms < 0.0 => error("ERR timeout is negative"),
        Some(ms) if ms >= i64::MAX as f64 => error("ERR timeout is out of range"),
        Some(ms) => Ok((ms > 0.0).then(|| Duration::from_millis(ms as u64))),
    }
}

/// Whether `arg` equals `word`, ignoring case.
pub(super) fn is_word(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// Whether the options of a command that flushes are none, SYNC or ASYNC.
pub(super) fn is_flush_mode(options: &[&[u8]]) -> bool {
    match options {
        [mode] => is_word(mode, "SYNC") || is_word(mode, "ASYNC"),
        _ => options.is_empty(),
    }
}

/// The meaning of `arg`, if it is one of these keywords.
pub(super) fn keyword<T: Copy>(arg: &[u8], meanings: &[(&str, T)]) -> Option<T> {
    let found = meanings.iter().find(|(word, _)| is_word(arg, word));
    found.map(|(_, meaning)| *meaning)
}

/// A timeout in whole milliseconds.
pub(super) fn timeout_ms(arg: &[u8]) -> Result<u64, Reply> {
    match number::parse_int(arg) {
        None => error("ERR timeout is not an integer or out of range"),
        Some(..0) => error("ERR timeout is negative"),
        Some(ms) => Ok(ms as u64),
    }
}

/// Whether `text` is printable ASCII without spaces.
pub(super) fn is_plain(text: &[u8]) -> bool {
    text.iter().all(u8::is_ascii_graphic)
}

/// A copy that does not keep the connection's input buffer alive.
pub(super) fn owned(arg: &[u8]) -> Bytes {
    Bytes::copy_from_slice(arg)
}

/// The error for a wrong number of arguments.
pub(super) fn wrong_arity(spec: &Spec) -> Reply {
    wrong_arity_of(&[spec.name.as_bytes()])
}

/// The same for a request that fits its row's arity but not its syntax.
pub(super) fn wrong_arity_of(args: &[&[u8]]) -> Reply {
    let name = command_name(args);
    Reply::error(format!(
        "ERR wrong number of arguments for '{name}' command"
    ))
}

/// The name of a request's command, as errors show it.
pub(super) fn command_name(args: &[&[u8]]) -> String {
    String::from_utf8_lossy(args[0]).to_ascii_lowercase()
}

/// Redis quotes at most this many bytes of an unknown command.
const SHOWN_BYTES_MAX: usize = 128;

/// The error for a name that is not in the table.
pub(super) fn unknown_command(args: &[&[u8]]) -> Reply {
    let mut shown = Vec::new();
    for arg in &args[1..] {
        if shown.len() >= SHOWN_BYTES_MAX {
            break;
        }
        let room = SHOWN_BYTES_MAX - shown.len();
        shown.push(b'\'');
        shown.extend_from_slice(cut(arg, room));
        shown.extend_from_slice(b"' ");
    }
    let feature = super::data::search::unsupported::feature_of(args[0]);
    Reply::error(format!(
        "ERR unknown command '{}', with args beginning with: {}{}",
        printable(cut(args[0], SHOWN_BYTES_MAX)),
        printable(&shown),
        feature.map_or(String::new(), |name| format!(
            "(kvd does not support {name})"
        ))
    ))
}

/// The error for a subcommand that its container does not have.
pub(super) fn unknown_subcommand(container: &Spec, name: &[u8]) -> Reply {
    if container.has(Flags::DEBUG) {
        return wrong_subcommand("DEBUG", name);
    }
    Reply::error(format!(
        "ERR unknown subcommand '{}'. Try {} HELP.",
        printable(cut(name, SHOWN_BYTES_MAX)),
        container.name.to_ascii_uppercase()
    ))
}

/// The error that Redis gives where the subcommand itself checks the argument count.
pub(super) fn wrong_subcommand(container: &str, name: &[u8]) -> Reply {
    Reply::error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try {container} HELP.",
        printable(cut(name, SHOWN_BYTES_MAX))
    ))
}

/// At most `room` bytes, up to the first NUL, where Redis's formatting stops.
fn cut(bytes: &[u8], room: usize) -> &[u8] {
    let bytes = &bytes[..bytes.len().min(room)];
    let end = memchr::memchr(0, bytes).unwrap_or(bytes.len());
    &bytes[..end]
}

/// Text for an error reply, with line breaks replaced by spaces.
pub(super) fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(['\r', '\n'], " ")
}

/// Like [`printable`], but trailing line breaks are dropped, as in Redis.
pub(super) fn printable_at_end(bytes: &[u8]) -> String {
    let kept = bytes
        .iter()
        .rposition(|byte| !matches!(byte, b'\r' | b'\n'));
    printable(&bytes[..kept.map_or(0, |last| last + 1)])
}

/// A parsed expiry argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deadline {
    /// Milliseconds from now.
    After(i64),
    /// At this time, in milliseconds since the epoch.
    At(i64),
}

/// The unit of an expiry argument, and whether it is relative or absolute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    /// Seconds from now.
    Ex,
    /// Milliseconds from now.
    Px,
    /// Seconds since the epoch.
    ExAt,
    /// Milliseconds since the epoch.
    PxAt,
}

impl Unit {
    /// Parses an expiry option of SET or GETEX.
    pub(super) fn from_option(arg: &[u8]) -> Option<Unit> {
        [
            ("EX", Unit::Ex),
            ("PX", Unit::Px),
            ("EXAT", Unit::ExAt),
            ("PXAT", Unit::PxAt),
        ]
        .into_iter()
        .find_map(|(word, unit)| is_word(arg, word).then_some(unit))
    }

    /// `None` if the milliseconds overflow.
    pub(super) fn to_ms(self, value: i64) -> Option<i64> {
        match self {
            Unit::Ex | Unit::ExAt => value.checked_mul(1000),
            Unit::Px | Unit::PxAt => Some(value),
        }
    }

    pub(super) fn is_relative(self) -> bool {
        matches!(self, Unit::Ex | Unit::Px)
    }
}

/// Parses the expiry option of a write, which must be positive. `command` is named in the error.
pub(super) fn deadline(arg: &[u8], unit: Unit, command: &str) -> Result<Deadline, Reply> {
    match unit.to_ms(integer(arg)?) {
        Some(ms) if ms > 0 && unit.is_relative() => Ok(Deadline::After(ms)),
        Some(ms) if ms > 0 => Ok(Deadline::At(ms)),
        _ => Err(invalid_expire(command)),
    }
}

impl Deadline {
    /// The absolute time in milliseconds since the epoch; an error if it is out of range.
    pub(super) fn resolve(self, now_ms: u64, command: &str) -> Result<u64, Reply> {
        match self {
            Deadline::At(ms) => Some(ms),
            Deadline::After(ms) => i64::try_from(now_ms)
                .ok()
                .and_then(|now| now.checked_add(ms)),
        }
        .and_then(|at| u64::try_from(at).ok())
        .ok_or_else(|| invalid_expire(command))
    }
}

/// `ERR invalid expire time in '...' command`
pub(super) fn invalid_expire(command: &str) -> Reply {
    Reply::error(format!("ERR invalid expire time in '{command}' command"))
}
