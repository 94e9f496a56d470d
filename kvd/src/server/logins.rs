//! Keeps the login of every connection in step with the cluster's users.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard};

use kvd_core::command::lookup;
use kvd_core::command::replicated::acl::{DEFAULT_USER, User};

use super::clients::ClientEntry;
use super::host::Condition;
use super::listener::is_loopback;
use super::{RespServer, Shared};
use crate::access::{Access, Directory, Login, Observer};
use crate::config::Values;
use crate::push::KeyFilter;

/// A client's login. Its connection works on a copy, so that a request takes no lock.
#[derive(Default)]
pub(super) struct SharedLogin {
    login: Mutex<Login>,
    /// The copy is outdated.
    pub(super) changed: AtomicBool,
    /// The client is changing users, and must get its reply even if it deletes its own.
    pub(super) spared: AtomicBool,
}

impl SharedLogin {
    pub(super) fn lock(&self) -> MutexGuard<'_, Login> {
        self.login.lock().expect("no panic while held")
    }
}

impl Shared {
    pub(super) fn follow_users(self: &Arc<Self>) {
        let settings = self.settings();
        let values = &settings;
        self.configure_access(&settings);
        self.access().observe(Arc::<Self>::downgrade(self));
        if values.acl_recovery {
            tracing::warn!("--acl-recovery: loopback clients with --requirepass bypass the ACLs");
        } else if values.requirepass.is_some() && self.access().stores_default_user() {
            tracing::warn!("--requirepass is ignored: ACL SETUSER has changed the default user");
        }
    }

    pub(super) fn configure_access(&self, settings: &Values) {
        self.access().log.set_limit(settings.acllog_max_len);
        self.access()
            .set_requirepass(settings.requirepass.as_deref());
    }

    pub(super) fn access(&self) -> &Access {
        &self.access
    }

    /// A stored user, or this node's own `default`.
    pub(super) fn user(&self, name: &[u8]) -> Option<Arc<User>> {
        let local = || Arc::new(User::local_default(self.settings().requirepass.as_deref()));
        self.access()
            .directory()
            .user(name)
            .or_else(|| (name == DEFAULT_USER).then(local))
    }

    /// Whether a new connection needs no password.
    pub(super) fn is_open(&self) -> bool {
        self.attempt_login(DEFAULT_USER, None).authenticated
    }

    /// Whether a new connection may run this command without a password.
    pub(super) fn default_may_run(&self, args: &[&[u8]]) -> bool {
        let allows = |user: &User| lookup(args).is_ok_and(|spec| user.check(spec, args).is_ok());
        self.user(DEFAULT_USER)
            .is_some_and(|user| user.is_open() && allows(&user))
    }

    /// Whether protected mode refuses a client from this address.
    pub(super) fn is_protected_from(&self, client: &str) -> bool {
        self.settings().protected_mode && !is_loopback(client) && self.is_open()
    }

    /// Gives a client the login of a new connection, and returns the connection's copy.
    pub(super) fn reset_login(&self, entry: &ClientEntry) -> Login {
        let login = match entry.is_sentinel {
            true => self.sentinel_login(DEFAULT_USER, None),
            false => self.attempt_login(DEFAULT_USER, None),
        };
        self.set_login(entry, login)
    }

    pub(super) fn sentinel_login(&self, name: &[u8], password: Option<&[u8]>) -> Login {
        let settings = self.settings();
        Login::local(settings.sentinel_password.as_deref(), name, password)
    }

    pub(super) fn attempt_login(&self, name: &[u8], password: Option<&[u8]>) -> Login {
        Login::attempt(
            &self.access().directory(),
            self.settings().requirepass.as_deref(),
            name,
            password,
        )
    }

    /// Checks credentials against the leader's users, or against this node's without a quorum.
    pub(super) async fn authenticate(&self, name: &[u8], password: &[u8]) -> Login {
        let login = self.attempt_login(name, Some(password));
        // `--requirepass` is local, so it needs no round trip.
        let is_local = login.user.is_none() && self.settings().requirepass.is_some();
        if login.authenticated && is_local && !login.in_doubt {
            return login;
        }
        self.refresh_users().await;
        self.attempt_login(name, Some(password))
    }

    /// Learns every acknowledged change of the users, unless there is no quorum.
    pub(super) async fn refresh_users(&self) {
        drop(self.host.ensure(Condition::UsersRefreshed).await);
    }

    /// Makes `login` the client's, and returns the connection's copy.
    pub(super) fn set_login(&self, entry: &ClientEntry, login: Login) -> Login {
        let mut current = entry.login.lock();
        *current = login;
        // The users may have changed since the password was checked.
        if current.update(&self.access().directory()) {
            entry.login.changed.store(true, SeqCst);
        }
        entry.inbox.set_key_filter(key_filter(&current));
        current.clone()
    }
}

impl RespServer {
    /// Whether these are the credentials of a user who has a password and may run INFO.
    pub(crate) async fn may_observe(&self, name: &[u8], password: &[u8], client: &str) -> bool {
        let login = self.shared.authenticate(name, password).await;
        let may_run_info = |user: Arc<User>| !user.nopass && user.may_run(b"info");
        let allowed = login.authenticated && self.shared.user(name).is_some_and(may_run_info);
        if !allowed {
            tracing::warn!(%client, "authentication failed");
        }
        allowed
    }
}

impl Observer for Shared {
    fn users_changed(&self, directory: &Directory) {
        for entry in self.clients().values() {
            let mut login = entry.login.lock();
            let is_affected = login.update(directory);
            entry.login.changed.store(true, SeqCst);
            if is_affected {
                entry.inbox.set_key_filter(key_filter(&login));
                entry.inbox.interrupt();
                if login.deleted && !entry.login.spared.load(SeqCst) {
                    entry.kill();
                }
            }
        }
    }
}

fn key_filter(login: &Login) -> Option<KeyFilter> {
    let user = login.restricted()?.clone();
    Some(Box::new(move |key| user.may_read(key)))
}
