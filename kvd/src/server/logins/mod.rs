//! Keeps the login of every connection in step with the cluster's users.

mod permissions;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard};

use kvd_core::command::lookup;
use kvd_core::command::replicated::acl::{DEFAULT_USER, User};
use kvd_core::lock::Locked as _;

use super::clients::{ClientEntry, Clients};
use super::host::Host;
use super::listener::is_loopback;
use super::settings::LiveSettings;
use crate::access::{Access, Directory, Login, Observer};
use crate::push::KeyFilter;

/// A client's login. Its connection works on a copy, so that a request takes no lock.
#[derive(Default)]
pub(crate) struct SharedLogin {
    login: Mutex<Login>,
    /// The copy is outdated.
    pub(crate) changed: AtomicBool,
    /// The client is changing users, and must get its reply even if it deletes its own.
    pub(crate) spared: AtomicBool,
}

impl SharedLogin {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Login> {
        self.login.locked()
    }
}

/// Checks credentials and permissions against this node's copy of the users.
pub(crate) struct Logins {
    host: Arc<dyn Host>,
    settings: Arc<LiveSettings>,
    pub(crate) access: Arc<Access>,
}

impl Logins {
    pub(crate) fn new(
        host: Arc<dyn Host>,
        settings: Arc<LiveSettings>,
        access: Arc<Access>,
        clients: &Arc<Clients>,
    ) -> Self {
        access.observe(Arc::<Clients>::downgrade(clients));
        let values = settings.get();
        if values.acl_recovery {
            tracing::warn!("--acl-recovery: loopback clients with --requirepass bypass the ACLs");
        } else if values.requirepass.is_some() && access.stores_default_user() {
            tracing::warn!("--requirepass is ignored: ACL SETUSER has changed the default user");
        }
        Logins {
            host,
            settings,
            access,
        }
    }

    /// A stored user, or this node's own `default`.
    pub(crate) fn user(&self, name: &[u8]) -> Option<Arc<User>> {
        let local = || {
            Arc::new(User::local_default(
                self.settings.get().requirepass.as_deref(),
            ))
        };
        self.access
            .directory()
            .user(name)
            .or_else(|| (name == DEFAULT_USER).then(local))
    }

    /// Whether a new connection needs no password.
    pub(crate) fn is_open(&self) -> bool {
        self.attempt_login(DEFAULT_USER, None).authenticated
    }

    /// Whether a new connection may run this command without a password.
    pub(crate) fn default_may_run(&self, args: &[&[u8]]) -> bool {
        let allows = |user: &User| lookup(args).is_ok_and(|spec| user.check(spec, args).is_ok());
        self.user(DEFAULT_USER)
            .is_some_and(|user| user.is_open() && allows(&user))
    }

    /// Whether protected mode refuses a client from this address.
    pub(crate) fn is_protected_from(&self, client: &str) -> bool {
        self.settings.get().protected_mode && !is_loopback(client) && self.is_open()
    }

    /// Gives a client the login of a new connection, and returns the connection's copy.
    pub(crate) fn reset_login(&self, entry: &ClientEntry) -> Login {
        let login = match entry.is_sentinel {
            true => self.sentinel_login(DEFAULT_USER, None),
            false => self.attempt_login(DEFAULT_USER, None),
        };
        self.set_login(entry, login)
    }

    pub(crate) fn sentinel_login(&self, name: &[u8], password: Option<&[u8]>) -> Login {
        let settings = self.settings.get();
        Login::local(settings.sentinel_password.as_deref(), name, password)
    }

    pub(crate) fn attempt_login(&self, name: &[u8], password: Option<&[u8]>) -> Login {
        Login::attempt(
            &self.access.directory(),
            self.settings.get().requirepass.as_deref(),
            name,
            password,
        )
    }

    /// Checks credentials against the leader's users, or against this node's without a quorum.
    pub(crate) async fn authenticate(&self, name: &[u8], password: &[u8]) -> Login {
        let login = self.attempt_login(name, Some(password));
        // `--requirepass` is local, so it needs no round trip.
        let is_local = login.user.is_none() && self.settings.get().requirepass.is_some();
        if login.authenticated && is_local && !login.in_doubt {
            return login;
        }
        self.host.refresh_users().await;
        self.attempt_login(name, Some(password))
    }

    /// Whether these are the credentials of a user who has a password and may run INFO.
    pub(crate) async fn may_observe(&self, name: &[u8], password: &[u8], client: &str) -> bool {
        let login = self.authenticate(name, password).await;
        let may_run_info = |user: Arc<User>| !user.nopass && user.may_run(b"info");
        let allowed = login.authenticated && self.user(name).is_some_and(may_run_info);
        if !allowed {
            tracing::warn!(%client, "authentication failed");
        }
        allowed
    }

    /// Makes `login` the client's, and returns the connection's copy.
    pub(crate) fn set_login(&self, entry: &ClientEntry, login: Login) -> Login {
        let mut current = entry.login.lock();
        *current = login;
        // The users may have changed since the password was checked.
        if current.update(&self.access.directory()) {
            entry.login.changed.store(true, SeqCst);
        }
        entry.inbox.set_key_filter(key_filter(&current));
        current.clone()
    }
}

impl Observer for Clients {
    fn users_changed(&self, directory: &Directory) {
        for entry in self.all().values() {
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
