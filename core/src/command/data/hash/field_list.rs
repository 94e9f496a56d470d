//! The `FIELDS numfields ...` clause of the commands about field expiry.

use crate::command::args::{integer, is_word, syntax_error};
use crate::command::table::spec::CheckFn;
use crate::level::{FIRST_LEVEL, REDIS_8_LEVEL};
use crate::resp::Reply;

type Args<'a> = &'a [&'a [u8]];

pub(super) fn wrong_count() -> Reply {
    Reply::error("ERR numfields should be greater than 0 and match the provided number of fields")
}

/// Parses options and a clause with `width` arguments per field, which it returns. As since Redis
/// 8.4, options may also follow the clause.
pub(super) fn with_options<'a, T>(
    args: Args<'a>,
    width: usize,
    parse_options: impl Fn(&[&'a [u8]]) -> Result<T, Reply>,
) -> Result<(T, Args<'a>), Reply> {
    let (before, clause) = args.split_at(keyword(args).ok_or_else(wrong_count)?);
    let options = parse_options(before)?;
    if let Some((fields, after @ [_, ..])) = split(clause, width)
        && let Ok(options) = parse_options(&[before, after].concat())
    {
        return Ok((options, fields));
    }
    Ok((options, parse(clause, width, wrong_count)?))
}

/// The feature level of a request that `check` validates. Older members refuse options after the
/// clause.
pub(super) fn level(args: &[&[u8]], width: usize, check: CheckFn) -> u16 {
    let after_key = args.get(2..).unwrap_or_default();
    match keyword(after_key).and_then(|at| split(&after_key[at..], width)) {
        Some((_, [_, ..])) if check(args).is_ok() => REDIS_8_LEVEL,
        _ => FIRST_LEVEL,
    }
}

fn keyword(args: Args<'_>) -> Option<usize> {
    args.windows(2).position(|pair| is_word(pair[0], "FIELDS"))
}

/// The fields that a clause counts, and the arguments after them.
fn split(clause: Args<'_>, width: usize) -> Option<(Args<'_>, Args<'_>)> {
    let count = u32::try_from(integer(clause[1]).ok()?)
        .ok()
        .filter(|count| *count > 0)?;
    clause[2..].split_at_checked(count as usize * width)
}

/// Parses a clause of at least two arguments. `mismatch` is the error for a wrong count.
pub(super) fn parse(
    clause: Args<'_>,
    width: usize,
    mismatch: fn() -> Reply,
) -> Result<Args<'_>, Reply> {
    let (count, fields) = (integer(clause[1])?, &clause[2..]);
    if count < 1 || count.saturating_mul(width as i64) != fields.len() as i64 {
        return Err(mismatch());
    }
    if !is_word(clause[0], "FIELDS") {
        return Err(syntax_error());
    }
    Ok(fields)
}

/// The fields of a write that takes no options.
pub(super) fn after_key(args: Args<'_>) -> Result<Args<'_>, Reply> {
    parse(&args[2..], 1, wrong_count)
}
