//! The trimming options of XADD and XTRIM.

use super::delete::Policy;
use super::ids;
use crate::command::Failure;
use crate::command::args::{error, integer, is_word};
use crate::keyspace::types::stream::{Id, Stream};
use crate::resp::Reply;

/// The most entries that `~` removes without LIMIT, as in a Redis with default settings.
const DEFAULT_LIMIT: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    /// `~` only enables the limit: the tree can be cut cheaply at any entry.
    approximate: bool,
    /// Zero means no limit.
    limit: Option<u64>,
    pub(super) policy: Option<Policy>,
}

#[derive(Debug, Clone, Copy)]
enum Threshold {
    MaxLen(u64),
    MinId(Id),
}

impl Trim {
    /// Parses the trimming options at the start of `args`, and returns the other arguments.
    pub(super) fn parse<'a>(&mut self, mut args: &'a [&'a [u8]]) -> Result<&'a [&'a [u8]], Reply> {
        loop {
            args = match args {
                [option, value, rest @ ..] if is_word(option, "LIMIT") => {
                    self.limit = Some(not_negative(value, "LIMIT")?);
                    rest
                }
                [option, b"~" | b"=", value, rest @ ..] if is_strategy(option) => {
                    self.approximate = args[1] == b"~";
                    self.set_threshold(option, value)?;
                    rest
                }
                [option, value, rest @ ..] if is_strategy(option) => {
                    self.set_threshold(option, value)?;
                    rest
                }
                [option, rest @ ..] if self.policy.is_none() => {
                    self.policy = Policy::from_option(option);
                    if self.policy.is_none() {
                        return Ok(args);
                    }
                    rest
                }
                _ => return Ok(args),
            };
        }
    }

    fn set_threshold(&mut self, strategy: &[u8], value: &[u8]) -> Result<(), Reply> {
        if self.threshold.is_some() {
            return error(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            );
        }
        self.threshold = Some(match is_word(strategy, "MAXLEN") {
            true => Threshold::MaxLen(not_negative(value, "MAXLEN")?),
            false => Threshold::MinId(ids::exact(value)?),
        });
        Ok(())
    }

    /// Checks the combination of options.
    pub(super) fn check(&self, needs_threshold: bool) -> Result<(), Reply> {
        let problem = match (self.threshold, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if needs_threshold => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.approximate => {
                "LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        };
        error(format!("ERR syntax error, {problem}"))
    }

    /// Trims `stream` and returns the number of entries removed.
    pub(super) fn apply(&self, stream: &mut Stream<'_>) -> Result<u64, Failure> {
        let excess = match self.threshold {
            None => 0,
            Some(Threshold::MaxLen(len)) => stream.len().saturating_sub(len),
            Some(Threshold::MinId(id)) => stream.count(..id)?,
        };
        let count = match self.limit.unwrap_or(DEFAULT_LIMIT) {
            limit @ 1.. if self.approximate => excess.min(limit),
            _ => excess,
        };
        match (self.policy.unwrap_or_default(), self.threshold) {
            (Policy::KeepReferences, _) => stream.trim(count)?,
            (Policy::DeleteReferences, _) => stream.trim_with_references(count)?,
            // Later entries go in the place of those that must stay.
            (Policy::OnlyAcknowledged, Some(Threshold::MaxLen(_))) => {
                return Ok(stream.trim_unreferenced(count, u64::MAX)?);
            }
            (Policy::OnlyAcknowledged, _) => return Ok(stream.trim_unreferenced(count, excess)?),
        }
        Ok(count)
    }
}

fn is_strategy(arg: &[u8]) -> bool {
    is_word(arg, "MAXLEN") || is_word(arg, "MINID")
}

fn not_negative(arg: &[u8], option: &str) -> Result<u64, Reply> {
    u64::try_from(integer(arg)?)
        .or_else(|_| error(format!("ERR The {option} argument must be >= 0.")))
}
