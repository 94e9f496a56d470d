//! The `FIELDS numfields ...` clause that ends the commands about field expiry.

use crate::command::args::{integer, is_word, syntax_error};
use crate::resp::Reply;

type Args<'a> = &'a [&'a [u8]];

pub(super) fn wrong_count() -> Reply {
    Reply::error("ERR numfields should be greater than 0 and match the provided number of fields")
}

/// Parses options, then a clause with `width` arguments per field, which it returns.
pub(super) fn after_options<'a, T>(
    args: Args<'a>,
    width: usize,
    parse_options: impl FnOnce(Args<'a>) -> Result<T, Reply>,
) -> Result<(T, Args<'a>), Reply> {
    let keyword = args.windows(2).position(|pair| is_word(pair[0], "FIELDS"));
    let (options, clause) = args.split_at(keyword.ok_or_else(wrong_count)?);
    Ok((parse_options(options)?, parse(clause, width, wrong_count)?))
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
