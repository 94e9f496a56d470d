//! Replacements for the `string` functions whose C versions can run unchecked for a long time.

use std::ops::Range;

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

use super::native::{Args, Meter, Output, define};
use super::pattern::{Capture, Matcher, until_zero};

const CONVERSIONS: [(&str, fn(&mut [u8])); 3] = [
    ("lower", <[u8]>::make_ascii_lowercase),
    ("upper", <[u8]>::make_ascii_uppercase),
    ("reverse", <[u8]>::reverse),
];

/// `sandbox.lua` builds `gmatch` and `gsub` from the helpers.
pub(super) fn library(lua: &Lua, helpers: &Table) -> Result<Table> {
    define(lua, helpers, "next_match", next_match)?;
    define(lua, helpers, "gsub", gsub)?;
    let table = lua.create_table()?;
    define(lua, &table, "find", find)?;
    define(lua, &table, "match", first_match)?;
    define(lua, &table, "rep", rep)?;
    for (name, convert) in CONVERSIONS {
        define(lua, &table, name, move |args| {
            let mut text = args.bytes(1)?.to_vec();
            convert(&mut text);
            args.lua.create_string(text)
        })?;
    }
    Ok(table)
}

fn rep(args: &Args<'_>) -> Result<LuaString> {
    let (text, times) = (args.bytes(1)?, args.integer(2)?.max(0) as usize);
    let (bytes, mut meter) = (text.len().saturating_mul(times), Meter::new(args.lua));
    meter.check_memory(bytes)?;
    meter.spend(bytes)?;
    args.lua.create_string(text.repeat(times.min(bytes)))
}

/// The offset that the third argument names in a text of `len` bytes.
fn start(args: &Args<'_>, len: usize) -> Result<usize> {
    let position = args.integer_or(3, 1)?;
    let offset = if position < 0 {
        position + len as i64
    } else {
        position - 1
    };
    Ok(offset.clamp(0, len as i64) as usize)
}

fn find(args: &Args<'_>) -> Result<MultiValue> {
    let (lua, text, pattern) = (args.lua, args.bytes(1)?, args.bytes(2)?);
    let from = start(args, text.len())?;
    if args.is_true(4)
        || !until_zero(&pattern)
            .iter()
            .any(|byte| b"^$*+?.([%-".contains(byte))
    {
        return match memchr::memmem::find(&text[from..], &pattern) {
            Some(at) => lua.pack_multi((from + at + 1, from + at + pattern.len())),
            None => lua.pack_multi(Value::Nil),
        };
    }
    let mut matcher = Matcher::new(&text, &pattern, true, Meter::new(lua));
    match matcher.find(from)? {
        Some(found) => lua.pack_multi((
            found.start + 1,
            found.end,
            values(lua, &text, matcher.captures()?)?,
        )),
        None => lua.pack_multi(Value::Nil),
    }
}

fn first_match(args: &Args<'_>) -> Result<MultiValue> {
    let (lua, text, pattern) = (args.lua, args.bytes(1)?, args.bytes(2)?);
    let mut matcher = Matcher::new(&text, &pattern, true, Meter::new(lua));
    match matcher.find(start(args, text.len())?)? {
        Some(found) => values(lua, &text, &captures_or_whole(&matcher, &found)?),
        None => lua.pack_multi(Value::Nil),
    }
}

/// Takes text, pattern, position and whether `^` anchors. Returns the first and last position of
/// the match, then the results of `string.match`.
fn next_match(args: &Args<'_>) -> Result<MultiValue> {
    let (lua, text, pattern) = (args.lua, args.bytes(1)?, args.bytes(2)?);
    let mut matcher = Matcher::new(&text, &pattern, args.is_true(4), Meter::new(lua));
    let Some(found) = matcher.find(args.integer(3)? as usize - 1)? else {
        return Ok(MultiValue::new());
    };
    let captures = values(lua, &text, &captures_or_whole(&matcher, &found)?)?;
    lua.pack_multi((found.start + 1, found.end, captures))
}

fn captures_or_whole(matcher: &Matcher<'_>, found: &Range<usize>) -> Result<Vec<Capture>> {
    Ok(match matcher.captures()? {
        [] => vec![Capture::Text(found.clone())],
        captures => captures.to_vec(),
    })
}

fn values(lua: &Lua, text: &[u8], captures: &[Capture]) -> Result<MultiValue> {
    let value = |capture: &Capture| match capture {
        Capture::Text(range) => lua.create_string(&text[range.clone()]).map(Value::String),
        Capture::Position(at) => lua.pack(at + 1),
    };
    captures.iter().map(value).collect()
}

/// `string.gsub` with a string as the replacement.
fn gsub(args: &Args<'_>) -> Result<(LuaString, i64)> {
    let (lua, text, pattern) = (args.lua, args.bytes(1)?, args.bytes(2)?);
    let mut matcher = Matcher::new(&text, &pattern, true, Meter::new(lua));
    let limit = args
        .integer_or(4, i64::MAX)?
        .min(if matcher.anchored { 1 } else { i64::MAX });
    let template = args
        .bytes(3)
        .map_err(|_| args.bad(3, "string/function/table expected"))?;
    let (mut out, mut copied, mut from, mut count) = (Output::new(lua), 0, 0, 0);
    while count < limit
        && let Some(found) = matcher.find(from)?
    {
        out.put(&text[copied..found.start])?;
        expand(&template, &text, &matcher, &found, &mut out)?;
        (copied, from, count) = (
            found.end,
            found.end + usize::from(found.is_empty()),
            count + 1,
        );
    }
    out.put(&text[copied..])?;
    Ok((lua.create_string(out.bytes)?, count))
}

fn expand(
    mut template: &[u8],
    text: &[u8],
    matcher: &Matcher<'_>,
    found: &Range<usize>,
    out: &mut Output,
) -> Result<()> {
    while let Some(at) = memchr::memchr(b'%', template) {
        out.put(&template[..at])?;
        match template.get(at + 1).copied().unwrap_or(0) {
            b'0' => out.put(&text[found.clone()])?,
            digit @ b'1'..=b'9' => {
                match captures_or_whole(matcher, found)?.get(usize::from(digit - b'1')) {
                    Some(Capture::Text(range)) => out.put(&text[range.clone()])?,
                    Some(Capture::Position(at)) => out.put((at + 1).to_string().as_bytes())?,
                    None => return Err(Error::runtime("invalid capture index")),
                }
            }
            literal => out.put(&[literal])?,
        }
        template = template.get(at + 2..).unwrap_or_default();
    }
    out.put(template)
}
