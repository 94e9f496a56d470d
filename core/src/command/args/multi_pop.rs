//! The arguments that the pops of lists and sorted sets share.

use super::{at_least, is_word, syntax_error, timeout_seconds};
use crate::resp::Reply;

/// A pop from the first of several keys that exists. `E` names an end of the collection.
pub(crate) struct MultiPop<'a, E> {
    pub(crate) keys: &'a [&'a [u8]],
    pub(crate) end: E,
    /// `None` asks for one element that is not wrapped in an array.
    pub(crate) count: Option<u64>,
}

type ParseEnd<E> = fn(&[u8]) -> Result<E, Reply>;

impl<'a, E> MultiPop<'a, E> {
    /// Parses a whole LMPOP or ZMPOP.
    pub(crate) fn parse(args: &'a [&'a [u8]], parse_end: ParseEnd<E>) -> Result<Self, Reply> {
        let keys = at_least(1, args[1], "ERR numkeys should be greater than 0")?;
        let Some((keys, [end, options @ ..])) = args[2..].split_at_checked(keys as usize) else {
            return Err(syntax_error());
        };
        let end = parse_end(end)?;
        let (count, rest) = match options {
            [name, count, rest @ ..] if is_word(name, "COUNT") => (
                at_least(1, count, "ERR count should be greater than 0")?,
                rest,
            ),
            _ => (1, options),
        };
        if !rest.is_empty() {
            return Err(syntax_error());
        }
        Ok(MultiPop {
            keys,
            end,
            count: Some(count),
        })
    }

    /// The same with a timeout before the other arguments.
    pub(crate) fn parse_blocking(
        args: &'a [&'a [u8]],
        parse_end: ParseEnd<E>,
    ) -> Result<Self, Reply> {
        let request = MultiPop::parse(&args[1..], parse_end)?;
        timeout_seconds(args[1])?;
        Ok(request)
    }
}

/// Validates a timeout that is the last argument.
pub(crate) fn last_timeout(args: &[&[u8]]) -> Result<(), Reply> {
    timeout_seconds(args[args.len() - 1]).map(drop)
}
