//! Keeps this node's copy of the users current, even while its state machine lags.
//!
//! Reads are checked again after their barrier, and writes by the leader. Logins and local commands
//! have neither. For them a change is pushed to the members before it is acknowledged, and a node
//! that may have missed one fetches the users from the leader.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use derive_new::new;
use futures_util::future::join_all;
use kvd_core::level::OPERATIONS_LEVEL;
use kvd_core::resp::Reply;
use tokio::time::{Instant, sleep, timeout};

use super::core::{Core, Leadership};
use super::messages::{Request, Response};
use super::read::Barrier;
use crate::access::{Access, Freshness};
use crate::env::next_poll;
use crate::outcome;
use crate::raft::{Member, NodeId};

/// How long a command that works without a quorum waits for the leader's users.
const REFRESH_TIME: Duration = Duration::from_secs(1);

/// The same while the node has no contact with a leader, as at startup.
const REFRESH_TIME_WITHOUT_CONTACT: Duration = Duration::from_millis(300);

/// How often the node checks that it still has a leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Keeps `access` current.
#[derive(new)]
pub(super) struct Users {
    core: Arc<Core>,
    barrier: Arc<Barrier>,
    access: Arc<Access>,
    /// The last attempt to confirm the users has timed out.
    #[new(default)]
    is_unavailable: AtomicBool,
}

impl Users {
    /// Waits, as a write waits for a leader, until the users include every acknowledged change.
    pub(super) async fn confirm_in_time(&self) -> Result<(), Reply> {
        timeout(self.core.settings.hold, self.confirm())
            .await
            .map_err(|_| outcome::cluster_down())
    }

    /// Tries briefly to confirm the users. After a failure, no call waits until a leader is back.
    pub(super) async fn refresh(&self) {
        let patience = match self.access.directory().freshness {
            Freshness::Current => REFRESH_TIME,
            _ if self.is_unavailable.load(Relaxed) => return,
            _ => REFRESH_TIME_WITHOUT_CONTACT,
        };
        if timeout(patience, self.confirm()).await.is_err() {
            self.is_unavailable.store(true, Relaxed);
            self.access.set_freshness(Freshness::Stale);
        }
    }

    /// Waits until the reachable members enforce the change at `index`, and would after a restart.
    pub(super) async fn spread(&self, index: u64) {
        if !self.persist_commit(index).await {
            self.refresh().await;
        }
        let members = self.core.members();
        let others = members.iter().filter(|(id, _)| *id != self.core.id);
        join_all(others.map(|(id, member)| self.push(*id, member, index))).await;
    }

    /// Confirms the users at startup, and after each loss of the leader.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            self.access.notice_pause();
            self.renew();
            if !self.core.has_leader() {
                self.access.set_freshness(Freshness::Stale);
            }
            if self.access.directory().freshness != Freshness::Current {
                self.confirm().await;
            }
            next_poll(CHECK_INTERVAL).await;
        }
    }

    /// A change is acknowledged without this node only after it has been silent for the peer timeout.
    fn renew(&self) {
        self.access.renew(self.core.peer_timeout() * 3 / 4);
    }

    /// Retries until a leader answers.
    pub(super) async fn confirm(&self) {
        let mut leadership = self.core.leadership_changes();
        loop {
            let attempt = async {
                let fetched = self.fetch().await;
                if fetched.is_none() {
                    sleep(RETRY_AFTER).await;
                }
                fetched
            };
            tokio::select! {
                biased;
                fetched = attempt => if fetched.is_some() { break },
                _ = leadership.changed() => {}
            }
        }
        self.is_unavailable.store(false, Relaxed);
        self.renew();
        self.access.set_freshness(Freshness::Current);
    }

    async fn fetch(&self) -> Option<()> {
        let Leadership::Other { id, member, .. } = self.core.leadership() else {
            return self.catch_up_as_leader().await;
        };
        // An older leader would not understand the request, and its cluster cannot have users.
        if self.core.feature_level() < OPERATIONS_LEVEL {
            let leader = self.core.peers.identify(id, &member.raft_addr).await.ok()?;
            if leader.feature_level < OPERATIONS_LEVEL.into() {
                return Some(());
            }
        }
        let request = Request::FetchUsers {
            known: self.access.directory().users.version,
        };
        let deadline = Instant::now() + self.core.settings.write_timeout;
        match self.core.ask(id, &member, &request, deadline).await.ok()? {
            Response::Reply(Reply::Null) => Some(()),
            Response::Reply(Reply::Bulk(stored)) => self.access.install(stored).ok(),
            _ => None,
        }
    }

    async fn catch_up_as_leader(&self) -> Option<()> {
        let point = self.barrier.confirm(None).await?;
        self.core
            .applied(point.index, Instant::now() + self.core.peer_timeout())
            .await
            .map(drop)
    }

    /// Answers [`Request::FetchUsers`].
    pub(super) async fn users_after(&self, known: u64) -> Response {
        if self.catch_up_as_leader().await.is_none() {
            return Response::Refused;
        }
        let users = self.access.directory().users;
        Response::Reply((users.version > known).then(|| users.stored.clone()).into())
    }

    /// Sends the users, if there are any. A member that misses them fetches them later.
    pub(super) async fn push(&self, id: NodeId, member: &Member, index: u64) {
        let stored = self.access.directory().users.stored.clone();
        if !stored.is_empty() {
            let deadline = Instant::now() + self.core.peer_timeout();
            drop(
                self.core
                    .ask(id, member, &Request::PushUsers { index, stored }, deadline)
                    .await,
            );
        }
    }

    /// Answers [`Request::PushUsers`].
    pub(super) async fn receive(&self, index: u64, stored: Bytes) -> Response {
        match self.access.install(stored).is_ok() && self.persist_commit(index).await {
            true => Response::Reply(Reply::Ok),
            false => Response::Unknown,
        }
    }

    /// Makes a restart replay the entry at `index` even without a quorum. The commit index otherwise
    /// reaches the disk only with the next entry.
    async fn persist_commit(&self, index: u64) -> bool {
        let deadline = Instant::now() + self.core.peer_timeout();
        self.core.applied(index, deadline).await.is_some() && self.core.log.sync().await.is_ok()
    }
}
