//! The users of a shard as ACL LIST shows them, and what their differences mean for a move.

use std::collections::{BTreeMap, BTreeSet};

use kvd_core::command::replicated::acl::{self, DEFAULT_USER, Declared, Reading};
use kvd_core::resp::Reply;

use super::link::unexpected;
use super::shards::Shards;
use crate::client::{bytes, items};
use crate::{Failed, Result};

pub(super) const ALIGN_HINT: &str =
    "`kvd shard align --from SHARD` gives every shard the users and functions of that one";

pub(super) const DROP_HINT: &str = "give all shards the same users with `kvd shard align --from SHARD`; \
    --allow-no-login moves the slots anyway";

/// The most users that a warning names.
const NAMES_MAX: usize = 8;

pub(super) struct UserList(pub(super) BTreeMap<Vec<u8>, Declared>);

impl UserList {
    /// From the reply of ACL LIST.
    pub(super) fn parse(reply: &Reply) -> Result<Self> {
        let reading = Reading {
            all_channels: false,
            is_from_server: true,
        };
        let mut users = BTreeMap::new();
        for line in items(reply) {
            let words = Vec::from_iter(bytes(line).split(|byte| *byte == b' '));
            let [b"user", name, rules @ ..] = &words[..] else {
                return Err(unexpected());
            };
            let user = Declared::parse(name, rules, reading).map_err(Failed::refused)?;
            // A copy without that rule might allow more.
            if let Some(warning) = user.warning() {
                return Err(Failed::refused(warning).hint("use the kvd of the newest shard"));
            }
            users.insert(name.to_vec(), user);
        }
        match users.contains_key(DEFAULT_USER) {
            true => Ok(UserList(users)),
            false => Err(unexpected()),
        }
    }

    pub(super) fn needs_login(&self) -> bool {
        !self.0[DEFAULT_USER].user.exposes_keys()
    }

    /// The names that only one of the lists has, or that differ in passwords or permissions.
    pub(super) fn unlike<'a>(&'a self, other: &'a UserList) -> Vec<&'a [u8]> {
        let names = BTreeSet::from_iter(self.0.keys().chain(other.0.keys()).map(Vec::as_slice));
        let essence = |list: &UserList, name: &[u8]| list.0.get(name).map(|it| it.user.essence());
        let differs = |name: &&[u8]| essence(self, name) != essence(other, name);
        names.into_iter().filter(differs).collect()
    }
}

/// The warnings for moves between these pairs of a source and a target. It refuses one that drops the
/// login, which a source of 0.3.0 does not.
pub(super) fn check_moves(
    shards: &mut Shards,
    pairs: &BTreeSet<(usize, usize)>,
    may_drop_login: bool,
) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for &(from, to) in pairs {
        let [source, target] = [from, to].map(|at| shards.status.shards[at].clone());
        let is_known = source.users_as.is_some() && target.users_as.is_some();
        // The dry run of `add` plans with a shard that is not there yet.
        if target.members.is_empty() || is_known && source.users_as == target.users_as {
            continue;
        }
        let (source, target) = (source.name, target.name);
        let mut list = |at| UserList::parse(&shards.call(at, &["ACL", "LIST"])?);
        let names = match list(from).and_then(|own| Ok((own, list(to)?))) {
            Ok((own, theirs)) => {
                if own.needs_login() && !theirs.needs_login() {
                    let message = format!(
                        "{target} needs no login, unlike {source}, so anyone could use the moved keys"
                    );
                    if !may_drop_login {
                        return Err(Failed::refused(message).hint(DROP_HINT));
                    }
                    warnings.push(message);
                }
                match &own.unlike(&theirs)[..] {
                    [] => continue,
                    names => format!(" ({})", brief(names)),
                }
            }
            Err(_) if is_known => String::new(),
            Err(failed) => {
                warnings.push(format!(
                    "cannot tell whether {target} has the users of {source}, or needs a login: {failed}"
                ));
                continue;
            }
        };
        warnings.push(format!(
            "the users of {target} differ from those of {source}{names}, so clients may be refused for the \
             moved keys; {ALIGN_HINT}"
        ));
    }
    Ok(warnings)
}

fn brief(names: &[&[u8]]) -> String {
    let mut shown = Vec::from_iter(names.iter().take(NAMES_MAX).map(|name| acl::quoted(name)));
    if names.len() > NAMES_MAX {
        shown.push(format!("and {} more", names.len() - NAMES_MAX));
    }
    shown.join(", ")
}
