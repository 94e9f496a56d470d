//! Compares the users and functions of shards, which each keeps for itself.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::command::replicated::acl::{DEFAULT_USER, PasswordHash, User, Users};
use kvd_core::lock::Locked as _;
use kvd_core::shards::{Shard, libraries_digest};
use kvd_core::wire::Wire as _;
use sha2::{Digest as _, Sha256};

use super::ShardNode;
use super::link::{Depth, Description, Question};
use crate::routing::Digests;

/// Other shards ask many times a second, and their answer must not wait for the engine.
#[derive(Default)]
pub(super) struct DigestCache {
    /// With the version of the users and the `requirepass` that they are of.
    users: Option<((u64, Option<Bytes>), Digests)>,
    libraries: Option<u128>,
}

impl ShardNode {
    /// The digest of the libraries is as old as the last exchange with the other shards.
    pub(super) fn digests(&self) -> Digests {
        let (users, requirepass) = (
            self.access.directory().users,
            self.access.requirepass_digest(),
        );
        let basis = (users.version, requirepass);
        let mut cache = self.digests.locked();
        let known = cache.users.take().filter(|(known, _)| *known == basis);
        let digests = known.map_or_else(|| of_users(&users, basis.1.as_deref()), |it| it.1);
        cache.users = Some((basis, digests));
        Digests {
            libraries: cache.libraries,
            ..digests
        }
    }

    pub(super) fn note_libraries(&self, digest: u128) {
        self.digests.locked().libraries = Some(digest);
    }

    pub(super) async fn read_libraries(&self) {
        if let Ok(digest) = self.read(libraries_digest).await {
            self.note_libraries(digest);
        }
    }

    /// Whether the shard that gave this answer needs a login. One of 0.3.0 has to be asked further.
    pub(super) async fn needs_login(
        &self,
        shard: &Shard,
        answer: &Description,
    ) -> Result<bool, String> {
        if let Some(standing) = &answer.standing.0 {
            return Ok(standing.digests.needs_login);
        }
        let full = self.sight(shard, &Question::bare(Depth::Full)).await?;
        let login = full.contents.ok_or("it has no quorum")?.login;
        let mut users = Users::default();
        if login.is_stored {
            let member = full.members.iter().find(|it| it.id == full.report.reporter);
            let addr = &member.ok_or("it has no members")?.raft_addr;
            let stored = self.definitions_from(addr).await?.users().cloned();
            users = (users.successor(stored.unwrap_or_default())).ok_or("a malformed answer")?;
        }
        Ok(of_users(&users, login.requirepass.as_deref()).needs_login)
    }
}

/// `requirepass` is the SHA-256 of that setting.
fn of_users(users: &Users, requirepass: Option<&[u8]>) -> Digests {
    let mut all = users.by_name.clone();
    let default = all.entry(DEFAULT_USER.into()).or_insert_with(|| {
        let mut user = User::local_default(None);
        let hash = requirepass.map(|it| PasswordHash(kvd_core::hex::text(it).into_bytes()));
        user.nopass = hash.is_none();
        user.passwords.extend(hash);
        Arc::new(user)
    });
    let needs_login = !default.exposes_keys();
    let mut hash = Sha256::new();
    for (name, user) in all {
        let rules = Vec::from_iter(user.essence().into_iter().map(Bytes::from));
        hash.update((name, rules).encode());
    }
    let hash = hash.finalize();
    Digests {
        users: u128::from_le_bytes(*hash.first_chunk().expect("a digest has 32 bytes")),
        needs_login,
        libraries: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In `stored`, a space separates rules, and a comma those inside a selector.
    fn digests(stored: &str, requirepass: Option<&str>) -> Digests {
        let stored = stored.replace(' ', "\t").replace(',', " ");
        let users = Users::default().successor(stored.into());
        of_users(&users.unwrap(), requirepass.map(Sha256::digest).as_deref())
    }

    #[test]
    fn only_passwords_and_permissions_make_users_differ() {
        let [a, b] = ["a", "b"].map(|it| kvd_core::hex::text(&Sha256::digest(it)));
        let stored = digests(&format!("1\ndefault 1 on #{a} ~* &* +@all"), None);
        assert_eq!(stored, digests("", Some("a")));
        assert_ne!(stored, digests("", Some("b")));
        let app = digests(&format!("1\napp 1 on #{a} #{b}"), None);
        let again = format!("7\napp 5 on sanitize-payload #{b} #{a}");
        assert_eq!(app, digests(&again, None));
        assert_ne!(app, digests(&format!("{again} +get"), None));
    }

    #[test]
    fn a_login_is_needed_unless_default_reaches_keys_without_a_password() {
        for (rules, needs_login) in [
            ("on nopass ~* +@all", false),
            ("on nopass (~a,+get)", false),
            ("off nopass ~* +@all", true),
            ("on nopass ~* +ping", true),
            ("on nopass +@all", true),
        ] {
            let found = digests(&format!("1\ndefault 1 {rules}"), Some("ignored"));
            assert_eq!(found.needs_login, needs_login, "{rules}");
        }
        assert!(!digests("", None).needs_login);
    }
}
