//! Searches an archive's commands. Whether one had an effect is not logged, so a replay finds out.

use std::ops::RangeInclusive;

use kvd_core::command;
use kvd_core::resp::glob;

use super::{Error, Rebuilt};
use crate::archive::{self, Archive, Point, Target, Timeline};
use crate::progress::Bars;
use crate::raft::apply::entries::inspect::{EVICT, Logged, for_each_command};

/// The most arguments of a command that are kept, and the most bytes of each.
const ARGS_SHOWN: usize = 8;
const ARG_BYTES_SHOWN: usize = 128;

/// Commands that remove keys without naming them.
const ON_ALL_KEYS: [&str; 3] = ["flushall", "flushdb", "swapdb"];

/// What to look for. An empty list allows everything.
pub struct Filter {
    pub time_ms: RangeInclusive<u64>,
    pub commands: Vec<CommandName>,
    /// Glob-style patterns; each also matches the key that it spells.
    pub keys: Vec<Vec<u8>>,
    pub limit: usize,
}

/// A command or a subcommand that exists, or `EVICT`.
#[derive(Debug, Clone)]
pub struct CommandName(&'static str);

impl std::str::FromStr for CommandName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim().eq_ignore_ascii_case(EVICT) {
            return Ok(CommandName(EVICT));
        }
        let words = Vec::from_iter(text.trim().split([' ', '|']).map(str::as_bytes));
        let spec = command::lookup(&words).or(Err("there is no such command"))?;
        Ok(CommandName(spec.name))
    }
}

impl CommandName {
    /// The log has the results of scripts and of FUNCTION, but not the command that gave them.
    fn covers(&self, logged: &str, is_in_script: bool) -> bool {
        match self.0 {
            "eval" | "evalsha" | "fcall" => is_in_script,
            "function|flush" | "function|restore" => logged.starts_with("function|"),
            name => name == logged || logged.split('|').next() == Some(name),
        }
    }
}

/// A command that matches.
pub struct Found {
    pub point: Point,
    pub db: u8,
    pub is_in_script: bool,
    /// The beginning of the command, escaped.
    pub text: String,
    /// `None` while it is unknown.
    pub had_effect: Option<bool>,
    place: [usize; 3],
}

impl Found {
    /// Counts from 1.
    pub fn batch(&self) -> usize {
        self.place[0] + 1
    }
}

impl Filter {
    fn matches(&self, logged: &Logged<'_>) -> bool {
        let args = logged.args;
        let is_wanted = |key: &[u8]| {
            let mut patterns = self.keys.iter();
            patterns.any(|pattern| pattern == key || glob::matches(pattern, key, false))
        };
        if let [name, key, ..] = args
            && *name == EVICT.as_bytes()
        {
            let is_named = self.commands.iter().any(|wanted| wanted.0 == EVICT);
            return (self.commands.is_empty() || is_named)
                && (self.keys.is_empty() || is_wanted(key));
        }
        let Ok(spec) = command::lookup(args) else {
            return self.commands.is_empty() && self.keys.is_empty();
        };
        let (outer, (spec, inner)) = (spec, command::unwrapped(spec, args));
        let is_named = |wanted: &CommandName| {
            let mut names = [outer.name, spec.name].into_iter();
            names.any(|name| wanted.covers(name, logged.is_in_script))
        };
        (self.commands.is_empty() || self.commands.iter().any(is_named))
            && (self.keys.is_empty()
                || ON_ALL_KEYS.contains(&spec.name)
                || spec.accepts(inner.len()) && spec.keys_of(inner).any(is_wanted))
    }
}

fn shown(args: &[&[u8]]) -> String {
    let mut words = Vec::from_iter(args.iter().take(ARGS_SHOWN).map(|arg| {
        let text = arg[..arg.len().min(ARG_BYTES_SHOWN)].escape_ascii();
        match arg.len() {
            1..=ARG_BYTES_SHOWN if !arg.contains(&b' ') => text.to_string(),
            ..=ARG_BYTES_SHOWN => format!("\"{text}\""),
            bytes => format!("\"{text}\"... ({bytes} bytes)"),
        }
    }));
    if args.len() > ARGS_SHOWN {
        words.push(format!("... ({} more)", args.len() - ARGS_SHOWN));
    }
    words.join(" ")
}

impl Archive {
    /// The first matches of a timeline, oldest first: at most one more than the filter's limit.
    /// `warn` gets each piece that could not be searched.
    pub fn find(
        &self,
        timeline: &Timeline,
        filter: &Filter,
        bars: Bars,
        warn: &mut dyn FnMut(String),
    ) -> Vec<Found> {
        let (since, until) = (*filter.time_ms.start(), *filter.time_ms.end());
        let mut pieces = timeline.logs.clone();
        pieces.retain(|piece| piece.end_ms >= since && piece.begin_ms <= until);
        let bar = bars(
            "searching",
            Some(pieces.iter().map(|piece| piece.bytes).sum()),
        );
        let (mut found, mut next) = (Vec::new(), 0);
        for (piece, entries) in self.read_logs(&pieces) {
            let entries = entries.unwrap_or_else(|error| {
                warn(format!("{} cannot be read: {error}", piece.path()));
                Vec::new()
            });
            for (entry, time_ms) in entries.iter().zip(piece.times(&entries)) {
                let index = entry.log_id.index;
                if index < next || !filter.time_ms.contains(&time_ms) {
                    continue;
                }
                next = index + 1;
                for_each_command(entry, |command: Logged<'_>| {
                    if found.len() <= filter.limit && filter.matches(&command) {
                        found.push(Found {
                            point: Point { index, time_ms },
                            db: command.db.number(),
                            is_in_script: command.is_in_script,
                            text: shown(command.args),
                            had_effect: None,
                            place: command.place,
                        });
                    }
                });
                if found.len() > filter.limit {
                    return found;
                }
            }
            bar.inc(piece.bytes);
        }
        found
    }

    /// Fills in [`Found::had_effect`] wherever the state before the command can be restored.
    /// `scratch` creates an empty state for each recoverable range that has a match.
    pub fn mark_effects<E: From<Error>>(
        &self,
        timeline: &Timeline,
        found: &mut [Found],
        mut scratch: impl FnMut() -> Result<Rebuilt, E>,
    ) -> Result<(), E> {
        for range in timeline.ranges() {
            let begin = found.partition_point(|one| one.point.index <= range.from.index);
            let end = found.partition_point(|one| one.point.index <= range.to.index);
            let mut rest = &mut found[begin..end];
            let (Some(first), Some(last)) = (rest.first(), rest.last()) else {
                continue;
            };
            let (mut rebuilt, target) = (scratch()?, Target::after(last.point.index));
            let plan = match self.plan_from(timeline, first.point.index - 1, target, rebuilt.bars) {
                Ok(plan) => plan,
                Err(archive::Error::Unreachable(_)) => continue,
                Err(archive::Error::Io(error)) => return Err(Error::Io(error).into()),
            };
            rebuilt.replay_with(self, &plan, |rebuilt, mut entries| {
                let state = &mut rebuilt.state;
                while let Some(index) = rest.first().map(|one| one.point.index)
                    && let Some(at) = entries.iter().position(|e| e.log_id.index == index)
                {
                    state.apply_unflushed(&entries[..at])?;
                    entries = &entries[at..];
                    let effective = state.executor.effective_commands(&entries[0])?;
                    let count = rest.partition_point(|one| one.point.index == index);
                    for one in rest.split_off_mut(..count).into_iter().flatten() {
                        one.had_effect = Some(effective.binary_search(&one.place).is_ok());
                    }
                }
                state.apply_unflushed(entries)
            })?;
        }
        Ok(())
    }
}
