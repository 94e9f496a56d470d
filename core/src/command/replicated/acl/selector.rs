//! A selector: commands, key patterns and channel patterns that must allow a request together.

use super::command_rules::CommandRules;
use super::denial::{Denial, RuleError};
use crate::command::data::search::deletes_documents;
use crate::command::table::behaviour::Channels;
use crate::command::{Flags, Spec};
use crate::level::Redis;
use crate::resp::{Reply, glob};

#[derive(Debug, Clone, Default)]
pub(super) struct Selector {
    pub(super) commands: CommandRules,
    all_keys: bool,
    keys: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Vec<u8>>,
}

#[derive(Debug, Clone)]
struct KeyPattern {
    glob: Vec<u8>,
    read: bool,
    write: bool,
}

/// The bytes that no user name or pattern may hold.
pub(super) fn is_separator(byte: &u8) -> bool {
    matches!(byte, 0 | b'\t'..=b'\r' | b' ')
}

/// The rules inside `(...)`; `None` for any other rule.
pub(super) fn inner_rules(rule: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    let inner = rule.strip_prefix(b"(")?.strip_suffix(b")")?;
    Some(
        inner
            .split(u8::is_ascii_whitespace)
            .filter(|word| !word.is_empty()),
    )
}

/// Lets `edit` change the rules of each selector among `rules`, and then `rules` themselves.
pub(super) fn edit_rules(
    mut rules: Vec<Vec<u8>>,
    edit: &mut dyn FnMut(&mut Vec<Vec<u8>>) -> Result<(), Reply>,
) -> Result<Vec<Vec<u8>>, Reply> {
    for rule in &mut rules {
        let Some(inner) = inner_rules(rule) else {
            continue;
        };
        let mut inner: Vec<_> = inner.map(<[u8]>::to_vec).collect();
        let count = inner.len();
        edit(&mut inner)?;
        if inner.len() != count {
            *rule = [b"(", &inner.join(&b' ')[..], b")"].concat();
        }
    }
    edit(&mut rules)?;
    Ok(rules)
}

impl Selector {
    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        match &*rule.to_ascii_lowercase() {
            b"allkeys" | b"~*" => (self.all_keys, self.keys) = (true, Vec::new()),
            b"resetkeys" => (self.all_keys, self.keys) = (false, Vec::new()),
            b"allchannels" | b"&*" => (self.all_channels, self.channels) = (true, Vec::new()),
            b"resetchannels" => (self.all_channels, self.channels) = (false, Vec::new()),
            b"allcommands" => self.commands.add(true, b"@all"),
            b"nocommands" => self.commands.add(false, b"@all"),
            [b'~' | b'%', ..] if self.all_keys => return Err(RuleError::AfterAllKeys),
            [b'&', ..] if self.all_channels => return Err(RuleError::AfterAllChannels),
            _ if rule.iter().any(is_separator) => return Err(RuleError::Syntax),
            [b'~', ..] => self.add_keys(&rule[1..], true, true),
            [b'%', b'r', b'~', ..] => self.add_keys(&rule[3..], true, false),
            [b'%', b'w', b'~', ..] => self.add_keys(&rule[3..], false, true),
            [b'%', b'r', b'w', b'~', ..] | [b'%', b'w', b'r', b'~', ..] => {
                self.add_keys(&rule[4..], true, true)
            }
            [b'&', ..] if self.allows_channel(&rule[1..], true) => {}
            [b'&', ..] => self.channels.push(rule[1..].to_vec()),
            [sign @ (b'+' | b'-'), target @ ..] => self.commands.add(*sign == b'+', target),
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    fn add_keys(&mut self, glob: &[u8], read: bool, write: bool) {
        match self.keys.iter_mut().find(|known| known.glob == glob) {
            Some(known) => (known.read, known.write) = (known.read || read, known.write || write),
            None => self.keys.push(KeyPattern {
                glob: glob.to_vec(),
                read,
                write,
            }),
        }
    }

    pub(super) fn check<'a>(&self, spec: &Spec, args: &[&'a [u8]]) -> Result<(), Denial<'a>> {
        if !spec.has(Flags::NO_AUTH) && !self.commands.allows(spec, args.get(1).copied()) {
            return Err(Denial::Command(spec.name));
        }
        if deletes_documents(spec, args) && !self.commands.allows_if_dangerous(spec, args[1]) {
            return Err(Denial::DangerousOption(spec.name, "DD"));
        }
        if !self.all_keys
            && let Some((at, _)) = spec
                .keys_with_flags(args)
                .find(|(at, flags)| !self.allows_key(args[*at], flags.reads(), flags.writes()))
        {
            return Err(Denial::Key(at, args[at]));
        }
        let end = match spec.behaviour().channels {
            Channels::First => args.len().min(2),
            Channels::All | Channels::Patterns => args.len(),
            Channels::None => return Ok(()),
        };
        let is_pattern = spec.behaviour().channels == Channels::Patterns;
        let denied = (1..end).find(|at| !self.allows_channel(args[*at], is_pattern));
        denied.map_or(Ok(()), |at| Err(Denial::Channel(at, args[at])))
    }

    pub(super) fn allows_key(&self, key: &[u8], read: bool, write: bool) -> bool {
        self.all_keys
            || self.keys.iter().any(|pattern| {
                (pattern.read || !read)
                    && (pattern.write || !write)
                    && glob::matches(&pattern.glob, key, false)
            })
    }

    /// Whether one pattern allows every key that starts with `prefix`.
    pub(super) fn allows_prefix(&self, prefix: &[u8], write: bool) -> bool {
        self.all_keys
            || self.keys.iter().any(|pattern| {
                // The stars at the end must take any further bytes, so they are neither escaped nor in
                // a class.
                let is_open = |start: &[u8]| {
                    let escapes = start
                        .iter()
                        .rev()
                        .take_while(|byte| **byte == b'\\')
                        .count();
                    let class = start.iter().rposition(|byte| *byte == b'[');
                    escapes % 2 == 0
                        && class.is_none_or(|at| {
                            start[at..].contains(&b']') && !start[at..].contains(&b'\\')
                        })
                };
                pattern.read
                    && (pattern.write || !write)
                    && pattern.glob.strip_suffix(b"*").is_some_and(is_open)
                    && (pattern.glob == b"*" || glob::matches(&pattern.glob, prefix, false))
            })
    }

    /// A subscription to a pattern needs that very pattern.
    pub(super) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.all_channels
            || self.channels.iter().any(|allowed| match is_pattern {
                true => allowed == name,
                false => glob::matches(allowed, name, false),
            })
    }

    pub(super) fn reads_all_keys(&self) -> bool {
        self.all_keys
            || self
                .keys
                .iter()
                .any(|pattern| pattern.read && pattern.glob == b"*")
    }

    pub(super) fn is_unrestricted(&self) -> bool {
        self.all_keys && self.all_channels && self.commands.allows_all()
    }

    /// Whether it allows some command on some key.
    pub(super) fn reaches_keys(&self) -> bool {
        let is_allowed =
            |spec: &Spec| (spec.is_read() || spec.is_write()) && self.commands.allows(spec, None);
        (self.all_keys || !self.keys.is_empty()) && crate::command::all().any(is_allowed)
    }

    /// The rules that recreate it.
    pub(super) fn rules(&self) -> Vec<Vec<u8>> {
        let reset = Vec::from_iter((!self.all_channels).then(|| b"resetchannels".to_vec()));
        [
            self.key_rules(),
            reset,
            self.channel_rules(),
            self.commands.words(),
        ]
        .concat()
    }

    /// Its fields in the reply of ACL GETUSER.
    pub(super) fn fields(&self, redis: Redis) -> Vec<(Reply, Reply)> {
        let field = |name, rules: Vec<Vec<u8>>| (Reply::bulk(name), Reply::bulk(rules.join(&b' ')));
        vec![
            field("commands", self.commands.shown(redis).words()),
            field("keys", self.key_rules()),
            field("channels", self.channel_rules()),
        ]
    }

    fn key_rules(&self) -> Vec<Vec<u8>> {
        let rules = self.keys.iter().map(|pattern| {
            let prefix = match (pattern.read, pattern.write) {
                (_, false) => "%R~",
                (false, _) => "%W~",
                // `~*` would not tolerate the other patterns.
                _ if pattern.glob == b"*" && self.keys.len() > 1 => "%RW~",
                _ => "~",
            };
            [prefix.as_bytes(), &pattern.glob].concat()
        });
        rules.chain(self.all_keys.then(|| b"~*".to_vec())).collect()
    }

    fn channel_rules(&self) -> Vec<Vec<u8>> {
        let rules = self.channels.iter().map(|glob| [b"&", &glob[..]].concat());
        rules
            .chain(self.all_channels.then(|| b"&*".to_vec()))
            .collect()
    }
}
