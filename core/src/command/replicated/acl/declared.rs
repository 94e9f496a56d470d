//! Whole users, as an ACL file, a redis.conf or another server's ACL LIST declares them.

use super::change::{Change, USERS_BYTES_MAX, check_size, join_selectors, with_all_channels};
use super::command_rules::check_name;
use super::denial::RuleError;
use super::quoted;
use super::selector::edit_rules;
use super::user::User;
use super::users::encode_user;
use crate::resp::Reply;

/// How a declaration is to be read.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    /// Users and selectors start with access to all channels, as in Redis 6.
    pub all_channels: bool,
    /// A server has accepted the rules, so a name that kvd does not know is no typo.
    pub is_from_server: bool,
}

/// A user that is known to be valid. It holds no clear password.
#[derive(Debug, Clone)]
pub struct Declared {
    pub name: Vec<u8>,
    pub user: User,
    /// The rules that were left out because kvd has no such command.
    dropped: Vec<String>,
}

impl Declared {
    /// Applies `rules` to a new user. The error is the reason, and shows no password.
    pub fn parse(name: &[u8], rules: &[&[u8]], reading: Reading) -> Result<Self, String> {
        Self::build(name, rules, reading).map_err(|reply| match reply {
            Reply::Error(text) => {
                text.trim_start_matches("ERR ")
                    .replacen("Error in ACL SETUSER modifier", "rule", 1)
            }
            other => format!("{other:?}"),
        })
    }

    fn build(name: &[u8], rules: &[&[u8]], reading: Reading) -> Result<Self, Reply> {
        let mut dropped = Vec::new();
        let rules = edit_rules(join_selectors(rules)?, &mut |rules| {
            // The commands of modules have a dot in their names.
            let is_foreign = |rule: &mut Vec<u8>| match check_name(rule) {
                Ok(()) => false,
                Err(RuleError::UnknownName) => reading.is_from_server || rule.contains(&b'.'),
                // A release without this module's commands dropped their malformed rules too.
                Err(_) => rule.iter().find(|byte| b".|".contains(byte)) == Some(&b'.'),
            };
            dropped.extend(rules.extract_if(.., is_foreign).map(|rule| quoted(&rule)));
            Ok(())
        })?;
        let mut rules =
            Change::checked_rules(name, &Vec::from_iter(rules.iter().map(|rule| &rule[..])))?;
        if reading.all_channels {
            rules = [vec![b"&*".to_vec()], with_all_channels(rules)].concat();
        }
        let mut user = User::default();
        for rule in rules {
            user.apply(&rule).map_err(|error| error.reply(&rule))?;
        }
        let declared = Declared {
            name: name.to_vec(),
            user,
            dropped,
        };
        check_size(declared.bytes())?;
        Ok(declared)
    }

    /// Checks the limit on all users together.
    pub fn check_total(users: &[Declared]) -> Result<(), String> {
        match users.iter().map(Self::bytes).sum::<usize>() as u64 {
            ..=USERS_BYTES_MAX => Ok(()),
            _ => Err(format!(
                "all users together are longer than {USERS_BYTES_MAX} bytes"
            )),
        }
    }

    /// An upper bound of its stored size.
    pub fn bytes(&self) -> usize {
        // The id, the separators, and the flag that `reset` adds.
        const OVERHEAD: usize = 40;
        self.name.len() + encode_user(&self.user).len() + OVERHEAD
    }

    /// The rules of an ACL SETUSER that gives this user, whatever was there before.
    pub fn rules(&self) -> Vec<Vec<u8>> {
        [vec![b"reset".to_vec()], self.user.rules()].concat()
    }

    /// That ACL SETUSER, for the log.
    pub fn logged(&self) -> Vec<Vec<u8>> {
        let (name, rules) = (self.name.clone(), self.rules());
        Change::Set { name, rules }.logged(None, false)
    }

    /// Whether `other` has the same passwords and permissions.
    pub fn is_like(&self, other: &User) -> bool {
        let rules = |user: &User| {
            let mut rules = user.rules();
            rules.retain(|rule| !rule.ends_with(b"sanitize-payload") || !rule.starts_with(b"s"));
            rules
        };
        rules(&self.user) == rules(other)
    }

    /// Names the rules that were left out, if any.
    pub fn warning(&self) -> Option<String> {
        (!self.dropped.is_empty()).then(|| {
            format!(
                "user '{}': left out rules for commands that kvd does not have: {}",
                quoted(&self.name),
                self.dropped.join(" ")
            )
        })
    }
}
