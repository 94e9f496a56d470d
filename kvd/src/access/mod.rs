//! A node's copy of the cluster's users, and its log of denials.
//!
//! The copy follows the applied state, and runs ahead of it when a peer supplies a newer committed
//! version. Applying an entry never reads it.

mod log;
mod login;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::replicated::acl::{DEFAULT_USER, User, Users};
use kvd_core::keyspace::corruption;
use kvd_core::lock::Locked as _;
use kvd_core::storage;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

pub(crate) use self::log::{Context, DenialLog};
pub(crate) use self::login::Login;

/// The access control state of one node.
#[derive(Default)]
pub struct Access {
    directory: Mutex<Directory>,
    /// Locked throughout a change, so that observers see changes in order.
    observers: Mutex<Vec<Weak<dyn Observer>>>,
    pub(crate) log: DenialLog,
    /// The SHA-256 of the node's `requirepass`.
    requirepass: Mutex<Option<Bytes>>,
    /// The origin of `alive_until_ms`; unset until the node has joined a cluster.
    epoch: OnceLock<Instant>,
    /// If the node has not renewed this in time, it was paused and may have missed a change.
    alive_until_ms: AtomicU64,
    lapses: AtomicU64,
}

/// The users as this node knows them.
#[derive(Clone, Default)]
pub(crate) struct Directory {
    pub(crate) users: Arc<Users>,
    pub(crate) freshness: Freshness,
}

/// Whether the node may have missed a change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// No leader has confirmed the users since the node started or joined.
    Unconfirmed,
    /// The node has lost contact with the leader since the last confirmation.
    Stale,
    #[default]
    Current,
}

pub(crate) trait Observer: Send + Sync {
    /// Runs before the change is acknowledged, so it must not wait for clients.
    fn users_changed(&self, directory: &Directory);
}

/// The restricted client for which a script runs, possibly on another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) user: Bytes,
    /// Its CLIENT INFO line, for ACL LOG.
    pub(crate) client: Bytes,
}

impl Access {
    pub(crate) fn directory(&self) -> Directory {
        self.directory.locked().clone()
    }

    pub(crate) fn stores_default_user(&self) -> bool {
        self.directory().user(DEFAULT_USER).is_some()
    }

    pub(crate) fn set_requirepass(&self, password: Option<&str>) {
        let digest = password.map(|it| Bytes::copy_from_slice(&Sha256::digest(it)));
        *self.requirepass.locked() = digest;
    }

    pub(crate) fn requirepass_digest(&self) -> Option<Bytes> {
        self.requirepass.locked().clone()
    }

    pub(crate) fn observe(&self, observer: Weak<dyn Observer>) {
        self.observers.locked().push(observer);
    }

    /// Takes a committed value of the users, unless a newer one is known.
    pub(crate) fn install(&self, stored: Bytes) -> storage::Result<()> {
        let users = self.directory().users.successor(stored);
        let users = users.ok_or_else(|| corruption("the stored users are not readable"))?;
        self.change(|directory| {
            let is_newer = users.version > directory.users.version;
            if is_newer {
                directory.users = Arc::new(users);
            }
            is_newer
        });
        Ok(())
    }

    /// Forgets the users before a cluster's state is opened.
    pub(crate) fn reset(&self) {
        self.change(|directory| {
            (directory.users, directory.freshness) = (Arc::default(), Freshness::Unconfirmed);
            true
        });
    }

    /// Only [`Freshness::Current`] ends [`Freshness::Unconfirmed`].
    pub(crate) fn set_freshness(&self, freshness: Freshness) {
        if freshness == Freshness::Stale {
            self.lapses.fetch_add(1, SeqCst);
        }
        self.change(|directory| {
            (directory.freshness, freshness) != (Freshness::Unconfirmed, Freshness::Stale)
                && std::mem::replace(&mut directory.freshness, freshness) != freshness
        });
    }

    /// Rises whenever the node finds that it has lost contact with the leader.
    pub(crate) fn lapses(&self) -> u64 {
        self.lapses.load(SeqCst)
    }

    /// Records that the node is running, and will call this again within `time`.
    pub(crate) fn renew(&self, time: Duration) {
        let until = self.epoch.get_or_init(Instant::now).elapsed() + time;
        self.alive_until_ms.store(until.as_millis() as u64, SeqCst);
    }

    /// Marks the users as stale if a renewal is overdue. After a pause of the process, clients'
    /// requests can run before the node's own timers do.
    pub(crate) fn notice_pause(&self) {
        let is_overdue =
            |epoch: &Instant| epoch.elapsed().as_millis() as u64 > self.alive_until_ms.load(SeqCst);
        if self.epoch.get().is_some_and(is_overdue) {
            self.set_freshness(Freshness::Stale);
        }
    }

    /// `edit` returns whether it has changed anything.
    fn change(&self, edit: impl FnOnce(&mut Directory) -> bool) {
        let observers = self.observers.locked();
        if edit(&mut self.directory.locked()) {
            let directory = self.directory();
            for observer in observers.iter().filter_map(Weak::upgrade) {
                observer.users_changed(&directory);
            }
        }
    }
}

impl Directory {
    pub(crate) fn user(&self, name: &[u8]) -> Option<Arc<User>> {
        self.users.by_name.get(name).cloned()
    }

    /// Whether commands should wait for a leader to confirm the users. A cluster without users is
    /// spared that wait after a failover.
    fn is_in_doubt(&self) -> bool {
        match self.freshness {
            Freshness::Unconfirmed => true,
            Freshness::Stale => self.users.version > 0,
            Freshness::Current => false,
        }
    }
}
