//! A user: its flags, password hashes and selectors.

use std::iter::once;

use sha2::{Digest as _, Sha256};

use super::denial::{Denial, RuleError};
use super::selector::{Selector, inner_rules};
use crate::command::data::sort;
use crate::command::{self, Spec};
use crate::level::Redis;
use crate::resp::{Reply, refusal};

/// The user of a connection that has named no other.
pub const DEFAULT_USER: &[u8] = b"default";

/// The SHA-256 of a password, in lower-case hex digits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PasswordHash(pub Vec<u8>);

impl PasswordHash {
    const DIGITS: usize = 64;

    pub fn of(password: &[u8]) -> Self {
        PasswordHash(crate::hex::text(&Sha256::digest(password)).into_bytes())
    }

    fn parse(digits: &[u8]) -> Result<Self, RuleError> {
        let is_valid = digits.len() == Self::DIGITS
            && digits
                .iter()
                .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        is_valid
            .then(|| PasswordHash(digits.to_vec()))
            .ok_or(RuleError::InvalidHash)
    }

    /// The rule that adds it with the sign `#`, or removes it with `!`.
    pub(super) fn rule(&self, sign: u8) -> Vec<u8> {
        [&[sign], &self.0[..]].concat()
    }
}

/// A new user is disabled and may do nothing.
#[derive(Debug, Clone, Default)]
pub struct User {
    /// Tells it from an earlier user of the same name.
    pub id: u64,
    /// A hash of its name and stored record, equal on all nodes that know the same version of it.
    pub fingerprint: u64,
    pub enabled: bool,
    /// Any password is accepted.
    pub nopass: bool,
    pub passwords: Vec<PasswordHash>,
    /// Only shown: RESTORE always validates its payload.
    payload_flag: Option<&'static str>,
    root: Selector,
    selectors: Vec<Selector>,
}

impl User {
    /// The `default` user of a node with this `requirepass`, until the cluster stores one.
    pub fn local_default(password: Option<&str>) -> Self {
        let mut user = User {
            enabled: true,
            nopass: password.is_none(),
            passwords: Vec::from_iter(password.map(|text| PasswordHash::of(text.as_bytes()))),
            ..User::default()
        };
        for rule in ["~*", "&*", "+@all"] {
            user.apply(rule.as_bytes()).expect("the rule is valid");
        }
        user
    }

    #[cfg(test)]
    pub(crate) fn with_rules(rules: &[&[u8]]) -> Self {
        let mut user = User::default();
        rules.iter().for_each(|rule| user.apply(rule).unwrap());
        user
    }

    /// Applies one rule. A password must be given as its hash.
    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if let Some(mut rules) = inner_rules(rule) {
            let mut selector = Selector::default();
            rules.try_for_each(|rule| selector.apply(rule))?;
            self.selectors.push(selector);
            return Ok(());
        }
        match &*rule.to_ascii_lowercase() {
            b"" => {}
            b"on" => self.enabled = true,
            b"off" => self.enabled = false,
            b"nopass" => (self.nopass, self.passwords) = (true, Vec::new()),
            b"resetpass" => (self.nopass, self.passwords) = (false, Vec::new()),
            b"sanitize-payload" => self.payload_flag = Some("sanitize-payload"),
            b"skip-sanitize-payload" => self.payload_flag = Some("skip-sanitize-payload"),
            b"clearselectors" => self.selectors.clear(),
            b"reset" => {
                *self = User {
                    id: self.id,
                    payload_flag: Some("sanitize-payload"),
                    ..User::default()
                }
            }
            [b'#', ..] => {
                let hash = PasswordHash::parse(&rule[1..])?;
                if !self.passwords.contains(&hash) {
                    self.passwords.push(hash);
                }
                self.nopass = false;
            }
            [b'!', ..] => {
                let hash = PasswordHash::parse(&rule[1..])?;
                let found = self.passwords.iter().position(|known| *known == hash);
                self.passwords
                    .remove(found.ok_or(RuleError::NoSuchPassword)?);
            }
            _ => self.root.apply(rule)?,
        }
        Ok(())
    }

    /// Whether it needs no password.
    pub fn is_open(&self) -> bool {
        self.enabled && self.nopass
    }

    /// Whether it can use keys without a password.
    pub fn exposes_keys(&self) -> bool {
        self.is_open() && self.all_selectors().any(Selector::reaches_keys)
    }

    /// Its rules in a form that is equal for users with the same passwords and permissions.
    pub fn essence(&self) -> Vec<Vec<u8>> {
        let mut user = self.clone();
        user.passwords.sort_by(|a, b| a.0.cmp(&b.0));
        user.payload_flag = None;
        user.rules()
    }

    pub fn is_unrestricted(&self) -> bool {
        self.root.is_unrestricted()
    }

    /// Checks a request, and for ONCE also the command inside it.
    pub fn check<'a>(&self, spec: &Spec, args: &[&'a [u8]]) -> Result<(), Denial<'a>> {
        self.check_one(spec, args)?;
        match command::unwrapped(spec, args) {
            (spec, inner) if inner.len() < args.len() => self.check_one(spec, inner),
            _ => Ok(()),
        }
    }

    fn check_one<'a>(&self, spec: &Spec, args: &[&'a [u8]]) -> Result<(), Denial<'a>> {
        let mut closest = Denial::Command(spec.name);
        for selector in self.all_selectors() {
            match selector.check(spec, args) {
                Ok(()) => return Ok(()),
                Err(denial) => closest = closest.max(denial),
            }
        }
        Err(closest)
    }

    /// SORT's patterns can name any key, so they need read access to all. Unlike a [`Denial`], the
    /// error counts as the command's own.
    pub fn check_sort(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let (spec, args) = command::unwrapped(spec, args);
        let allows =
            |selector: &Selector| selector.reads_all_keys() && selector.check(spec, args).is_ok();
        match sort::pattern_option(spec, args) {
            Some(option) if !self.all_selectors().any(allows) => refusal(format!(
                "ERR {option} option of SORT denied due to insufficient ACL permissions."
            )),
            _ => Ok(()),
        }
    }

    /// Whether it may run the command with this name and no arguments.
    pub fn may_run(&self, name: &[u8]) -> bool {
        command::find(name).is_some_and(|spec| self.check(spec, &[name]).is_ok())
    }

    pub fn may_read(&self, key: &[u8]) -> bool {
        self.all_selectors()
            .any(|selector| selector.allows_key(key, true, false))
    }

    /// Whether one selector allows a request, and its kind of access to every key with these prefixes.
    pub(crate) fn may_use_prefixes(
        &self,
        spec: &Spec,
        args: &[&[u8]],
        prefixes: &[bytes::Bytes],
    ) -> bool {
        self.all_selectors().any(|selector| {
            selector.check(spec, args).is_ok()
                && prefixes
                    .iter()
                    .all(|prefix| selector.allows_prefix(prefix, spec.is_write()))
        })
    }

    pub fn may_subscribe(&self, name: &[u8], is_pattern: bool) -> bool {
        self.all_selectors()
            .any(|selector| selector.allows_channel(name, is_pattern))
    }

    fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        once(&self.root).chain(&self.selectors)
    }

    fn flags(&self) -> impl Iterator<Item = &'static str> {
        once(if self.enabled { "on" } else { "off" })
            .chain(self.nopass.then_some("nopass"))
            .chain(self.payload_flag)
    }

    /// The rules that recreate it.
    pub(super) fn rules(&self) -> Vec<Vec<u8>> {
        let enclosed =
            |selector: &Selector| [b"(", &selector.rules().join(&b' ')[..], b")"].concat();
        self.flags()
            .map(Vec::from)
            .chain(self.passwords.iter().map(|hash| hash.rule(b'#')))
            .chain(self.root.rules())
            .chain(self.selectors.iter().map(enclosed))
            .collect()
    }

    /// Its line in ACL LIST.
    pub fn line(&self, name: &[u8], redis: Redis) -> Reply {
        let mut shown = self.clone();
        for selector in once(&mut shown.root).chain(&mut shown.selectors) {
            selector.commands = selector.commands.shown(redis);
        }
        Reply::bulk([b"user", name, &shown.rules().join(&b' ')].join(&b' '))
    }

    /// The reply of ACL GETUSER.
    pub fn reply(&self, redis: Redis) -> Reply {
        let hashes = self.passwords.iter().map(|hash| Reply::bulk_from(&hash.0));
        let selectors = self
            .selectors
            .iter()
            .map(|selector| Reply::Map(selector.fields(redis)));
        let mut fields = vec![
            (
                Reply::bulk("flags"),
                Reply::Set(self.flags().map(Reply::bulk).collect()),
            ),
            (Reply::bulk("passwords"), Reply::Array(hashes.collect())),
        ];
        fields.extend(self.root.fields(redis));
        fields.push((Reply::bulk("selectors"), Reply::Array(selectors.collect())));
        Reply::Map(fields)
    }
}
