//! The conditions and expiry options of SET and MSETEX.

use super::compare::Comparison;
use crate::command::Failure;
use crate::command::args::{Deadline, Unit, deadline, is_word, syntax_error};
use crate::keyspace::{Expire, Txn};
use crate::level::{DATA_TYPES_LEVEL, FIRST_LEVEL, REDIS_8_LEVEL};
use crate::resp::Reply;

#[derive(Debug, Default)]
pub(super) struct SetOptions<'a> {
    /// The name in errors.
    command: &'static str,
    pub(super) condition: Condition<'a>,
    pub(super) get: bool,
    keep_ttl: bool,
    expire: Option<Deadline>,
}

/// What a key must be for a write to happen.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition<'a> {
    #[default]
    Any,
    Absent,
    Present,
    Compared(Comparison, &'a [u8]),
}

impl<'a> SetOptions<'a> {
    /// Parses the arguments after the values. Only SET takes GET and comparisons.
    pub(super) fn parse(args: &[&'a [u8]], command: &'static str) -> Result<Self, Reply> {
        let mut options = SetOptions {
            command,
            ..SetOptions::default()
        };
        let (mut expire, mut rest) = (None, args.iter());
        while let Some(option) = rest.next() {
            if is_word(option, "NX") {
                options.require(Condition::Absent)?;
            } else if is_word(option, "XX") {
                options.require(Condition::Present)?;
            } else if let Some(comparison) = Comparison::from_option(option)
                && command == "set"
            {
                let other = rest.next().ok_or_else(syntax_error)?;
                options.require(Condition::Compared(comparison, other))?;
            } else if is_word(option, "GET") && command == "set" {
                options.get = true;
            } else if is_word(option, "KEEPTTL") {
                options.keep_ttl = true;
            } else {
                expire = Some(expiry_option(option, &mut rest, expire)?);
            }
        }
        if let Some((unit, value)) = expire {
            if options.keep_ttl {
                return Err(syntax_error());
            }
            options.expire = Some(deadline(value, unit, command)?);
        }
        Ok(options)
    }

    /// Conditions exclude each other, but NX and XX may be repeated.
    fn require(&mut self, condition: Condition<'a>) -> Result<(), Reply> {
        match self.condition {
            Condition::Any => self.condition = condition,
            Condition::Absent | Condition::Present if self.condition == condition => {}
            _ => return Err(syntax_error()),
        }
        Ok(())
    }

    pub(super) fn expire(&self, now_ms: u64) -> Result<Expire, Reply> {
        Ok(match self.expire {
            Some(deadline) => Expire::At(deadline.resolve(now_ms, self.command)?),
            None if self.keep_ttl => Expire::Keep,
            None => Expire::Clear,
        })
    }
}

impl Condition<'_> {
    pub(super) fn holds(self, txn: &Txn<'_>, key: &[u8]) -> Result<bool, Failure> {
        Ok(match self {
            Condition::Any => true,
            Condition::Absent => !txn.view().exists(key)?,
            Condition::Present => txn.view().exists(key)?,
            Condition::Compared(comparison, other) => comparison.holds(&txn.view(), key, other)?,
        })
    }
}

/// Older members do not know a valid SET with a comparison.
pub(super) fn set_level(args: &[&[u8]]) -> u16 {
    if args.len() <= 4 {
        return FIRST_LEVEL;
    }
    match SetOptions::parse(&args[3..], "set").map(|options| options.condition) {
        Ok(Condition::Compared(Comparison::Equal, _)) => DATA_TYPES_LEVEL,
        Ok(Condition::Compared(..)) => REDIS_8_LEVEL,
        _ => FIRST_LEVEL,
    }
}

/// Parses EX, PX, EXAT or PXAT with its value. Redis allows repeating one, but not mixing them.
pub(super) fn expiry_option<'a>(
    option: &[u8],
    rest: &mut std::slice::Iter<'_, &'a [u8]>,
    before: Option<(Unit, &'a [u8])>,
) -> Result<(Unit, &'a [u8]), Reply> {
    let unit = Unit::from_option(option).ok_or_else(syntax_error)?;
    if before.is_some_and(|(other, _)| other != unit) {
        return Err(syntax_error());
    }
    let value = rest.next().ok_or_else(syntax_error)?;
    Ok((unit, value))
}
