//! The users of a node's own configuration, which are known before its data is.

use kvd_core::command::replicated::acl::{DEFAULT_USER, Declared, PasswordHash, User};

use crate::config::NodeConfig;

pub(super) struct ConfiguredLogins {
    users: Vec<Declared>,
    /// It counts unless `users` has a `default`.
    local_default: User,
}

impl ConfiguredLogins {
    pub(super) fn new(config: &NodeConfig) -> Self {
        ConfiguredLogins {
            users: config.users.clone(),
            local_default: User::local_default(config.values.requirepass.as_deref()),
        }
    }

    /// The user of a new connection, if it needs no password.
    pub(super) fn open_default(&self) -> Option<&User> {
        self.user(DEFAULT_USER).filter(|user| user.is_open())
    }

    /// The user that these credentials admit.
    pub(super) fn log_in(&self, name: &[u8], password: &[u8]) -> Option<&User> {
        let user = self.user(name).filter(|user| user.enabled)?;
        (user.nopass || user.passwords.contains(&PasswordHash::of(password))).then_some(user)
    }

    fn user(&self, name: &[u8]) -> Option<&User> {
        match self.users.iter().find(|one| one.name == name) {
            Some(declared) => Some(&declared.user),
            None => (name == DEFAULT_USER).then_some(&self.local_default),
        }
    }
}
