//! `kvd shard align`: gives every shard the users and functions of one.

use kvd_core::command::replicated::acl;

use super::call::{on_each, open};
use super::link::Link;
use super::users::UserList;
use super::{GRACE, PATIENCE};
use crate::client::retry::retry;
use crate::client::{Endpoint, bytes};
use crate::output::{printable, say};
use crate::{Failed, Result};

#[derive(Debug, clap::Args)]
pub(super) struct AlignFlags {
    /// The shard whose users and functions are right
    #[arg(long, value_name = "SHARD")]
    from: String,
    /// Also change shards that need a login, if this one needs none
    #[arg(long)]
    allow_no_login: bool,
}

/// What a shard has.
struct Definitions {
    users: UserList,
    /// The payload of FUNCTION DUMP.
    functions: Vec<u8>,
}

/// A command that may be repeated.
struct Change {
    /// What it does, in the infinitive and in the past.
    verb: [&'static str; 2],
    object: String,
    args: Vec<Vec<u8>>,
}

pub(super) fn align(seed: &Endpoint, flags: &AlignFlags, is_dry: bool) -> Result {
    let mut shards = open(seed)?;
    let from = shards.find(&flags.from)?;
    shards.require_up(from)?;
    let wanted = Definitions::read(&mut shards.link_without_users(from))?;
    let missed = on_each(&mut shards, |shards, at| match at == from {
        true => Ok(()),
        false => align_one(&mut shards.link_without_users(at), &wanted, flags, is_dry),
    });
    missed.map_err(|failed| {
        failed
            .hint("remove the cause, and repeat the command with a login that those shards accept")
    })
}

fn align_one(link: &mut Link, wanted: &Definitions, flags: &AlignFlags, is_dry: bool) -> Result {
    let (name, from) = (printable(link.name()), printable(&flags.from));
    let present = Definitions::read(link)?;
    if present.users.needs_login() && !wanted.users.needs_login() && !flags.allow_no_login {
        return Err(Failed::refused(format!(
            "{name} would need no login any more, like {from}; --allow-no-login allows that"
        )));
    }
    let own = retry(GRACE, || link.call(&["ACL", "WHOAMI"]))?;
    let changes = present.changes_to(wanted, bytes(&own));
    if changes.is_empty() {
        say!("{name} has the users and functions of {from}");
    }
    for Change {
        verb: [does, did],
        object,
        args,
    } in changes
    {
        if is_dry {
            say!("{name}: would {does} {object}");
        } else {
            retry(PATIENCE, || link.call(&args))?;
            say!("{name}: {did} {object}");
        }
    }
    Ok(())
}

impl Definitions {
    fn read(link: &mut Link) -> Result<Self> {
        retry(GRACE, || {
            // This one needs a quorum. Without it, the users might be old ones.
            let functions = bytes(&link.call(&["FUNCTION", "DUMP"])?).to_vec();
            let users = UserList::parse(&link.call(&["ACL", "LIST"])?)?;
            Ok(Definitions { users, functions })
        })
    }

    /// The user `own` is changed last, since it may lose the permission to change the others.
    fn changes_to(&self, wanted: &Definitions, own: &[u8]) -> Vec<Change> {
        let words = |words: &[&[u8]]| Vec::from_iter(words.iter().map(|word| word.to_vec()));
        let functions = (self.functions != wanted.functions).then(|| Change {
            verb: ["replace", "replaced"],
            object: "the functions".to_owned(),
            args: words(&[b"FUNCTION", b"RESTORE", &wanted.functions, b"FLUSH"]),
        });
        let mut names = self.users.unlike(&wanted.users);
        names.sort_by_key(|name| *name == own);
        let users = names.into_iter().map(|name| {
            let (verb, args) = match wanted.users.0.get(name) {
                Some(user) => (
                    ["set", "set"],
                    [words(&[b"ACL", b"SETUSER", name]), user.rules()].concat(),
                ),
                None => (["delete", "deleted"], words(&[b"ACL", b"DELUSER", name])),
            };
            let object = format!("user '{}'", acl::quoted(name));
            Change { verb, object, args }
        });
        functions.into_iter().chain(users).collect()
    }
}
