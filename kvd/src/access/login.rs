//! The user of one connection, and how a change of the users affects it.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::command::replicated::acl::{DEFAULT_USER, PasswordHash, User, Users};
use subtle::ConstantTimeEq as _;

use super::{Directory, Freshness};

#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) name: Bytes,
    /// `None` for the node's own unrestricted `default` user.
    pub(crate) user: Option<Arc<User>>,
    pub(crate) authenticated: bool,
    /// The user was deleted, so the connection must close.
    pub(crate) deleted: bool,
    /// Commands should wait until a leader has confirmed the users.
    pub(crate) in_doubt: bool,
    password: Option<PasswordHash>,
    /// It was granted by users that may have been outdated, so newer ones can revoke it. Otherwise, as
    /// in Redis, a login outlives its password.
    pub(crate) provisional: bool,
    /// The stored users do not apply, as with `--acl-recovery` and on the Sentinel port.
    is_local: bool,
}

impl Default for Login {
    fn default() -> Self {
        Login {
            name: Bytes::from_static(DEFAULT_USER),
            user: None,
            authenticated: false,
            deleted: false,
            in_doubt: false,
            password: None,
            provisional: false,
            is_local: false,
        }
    }
}

impl Login {
    /// Checks credentials. Without a password, only a user that needs none is authenticated.
    pub(crate) fn attempt(
        directory: &Directory,
        requirepass: Option<&str>,
        name: &[u8],
        password: Option<&[u8]>,
    ) -> Login {
        let (user, password) = (directory.user(name), password.map(PasswordHash::of));
        let authenticated = match &user {
            Some(user) => accepts(user, password.as_ref()),
            None => {
                name == DEFAULT_USER
                    && accepts(&User::local_default(requirepass), password.as_ref())
            }
        };
        Login {
            name: Bytes::copy_from_slice(name),
            user,
            authenticated,
            in_doubt: directory.is_in_doubt(),
            password,
            provisional: directory.freshness != Freshness::Current,
            ..Login::default()
        }
    }

    /// Like [`Self::attempt`], as if the cluster had no users.
    pub(crate) fn local(requirepass: Option<&str>, name: &[u8], password: Option<&[u8]>) -> Login {
        Login {
            is_local: true,
            ..Login::attempt(&Directory::default(), requirepass, name, password)
        }
    }

    /// The user, unless it may do everything.
    pub(crate) fn restricted(&self) -> Option<&Arc<User>> {
        self.user.as_ref().filter(|user| !user.is_unrestricted())
    }

    /// The fingerprint of the user, by which a later check notices a change. `None` if the stored
    /// users do not apply.
    pub(crate) fn grant(&self) -> Option<u64> {
        let user = self.user.as_ref();
        (!self.is_local).then(|| user.map_or(Users::LOCAL_DEFAULT, |user| user.fingerprint))
    }

    /// Follows a change, and returns whether the user is affected.
    pub(crate) fn update(&mut self, directory: &Directory) -> bool {
        if self.is_local || self.deleted {
            return false;
        }
        let user = directory.user(&self.name);
        let changed = user.as_ref().map(Arc::as_ptr) != self.user.as_ref().map(Arc::as_ptr);
        self.deleted = self
            .user
            .as_ref()
            .is_some_and(|old| user.as_ref().is_none_or(|new| new.id != old.id));
        self.user = if self.deleted {
            Some(Arc::default())
        } else {
            user
        };
        if let Some(user) = &self.user
            && (self.provisional || self.deleted)
        {
            self.authenticated &= accepts(user, self.password.as_ref());
        }
        self.in_doubt = directory.is_in_doubt();
        self.provisional = match directory.freshness {
            // The node has joined a cluster, for which earlier logins mean nothing.
            Freshness::Unconfirmed => true,
            Freshness::Stale => self.provisional,
            Freshness::Current => false,
        };
        changed
    }
}

/// Compares hashes in constant time.
fn accepts(user: &User, password: Option<&PasswordHash>) -> bool {
    let is_known = |given: &PasswordHash| {
        user.passwords
            .iter()
            .any(|known| known.0.ct_eq(&given.0).into())
    };
    user.enabled && (user.nopass || password.is_some_and(is_known))
}
