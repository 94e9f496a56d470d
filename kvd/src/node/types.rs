//! The types that the node and the server exchange.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvd_core::command_limit::CommandLimit;
use kvd_core::keyspace::{self, Databases, Db, Ownership, ReadStamps, State, View};
use kvd_core::level::FEATURE_LEVEL;
use kvd_core::resp::Reply;
use kvd_core::storage::ReadView;

pub use crate::config::{ConfigLimits, ReadLevel, RedirectMode};
use crate::raft::apply::fetch::Fetcher;
use crate::raft::{Member, NodeId};

/// A node's current role in its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// Leads, and a majority has answered it recently.
    Leader,
    /// A voter that is not the leader. It may not know a leader.
    Follower,
    /// Receives entries but does not vote.
    Learner,
    /// Has not joined a cluster yet, or was removed.
    Outside,
}

/// One member, as this node knows it.
#[derive(Debug, Clone, PartialEq)]
pub struct MemberStatus {
    /// Its identity.
    pub id: NodeId,
    /// Its name and addresses.
    pub member: Member,
    /// Whether it votes.
    pub voter: bool,
    /// Whether it leads.
    pub leader: bool,
    /// On the leader only: the last entry that the member is known to have.
    pub matched: Option<u64>,
    /// Known on the leader only: milliseconds since it was last heard.
    pub heard_ms: Option<u64>,
    /// For how many milliseconds this node has been connected to it; `None` when it is not.
    pub connected_ms: Option<u64>,
    /// Whether it is unreachable, as far as this node knows: of most others only the leader does.
    pub is_down: bool,
}

/// A node's state for INFO, ROLE and CLUSTER.
#[derive(Debug, Clone, PartialEq)]
pub struct Status {
    /// This node's identity.
    pub id: NodeId,
    /// The cluster's identity.
    pub cluster: u128,
    /// This node's name and addresses.
    pub member: Member,
    /// Its role in the cluster.
    pub role: Role,
    /// The leader, where one is known.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// All members in ascending order of id.
    pub members: Vec<MemberStatus>,
    /// Last entry in this node's log.
    pub last_log: u64,
    /// Last committed entry that this node knows of.
    pub committed: u64,
    /// Last entry applied.
    pub applied: u64,
    /// Last entry covered by a snapshot or by the engine's durable mark.
    pub snapshot: u64,
    /// Last entry purged from the log.
    pub purged: u64,
    /// Whether committed entries from before the last restart are still being applied.
    pub loading: bool,
    /// Whether free disk space is so low that, as the leader, it refuses writes that may grow the
    /// data.
    pub disk_full: bool,
    /// How many keys it has removed since it started because they had expired.
    pub expired: u64,
}

impl Status {
    /// How often to look for a change of leadership, if it is `usual` among several members. A sole
    /// member keeps its leadership until another has joined.
    pub(crate) fn poll_interval(&self, usual: Duration) -> Duration {
        if self.members.len() == 1 && self.leader.is_some() {
            10 * usual
        } else {
            usual
        }
    }
}

/// A consistent read: contents and times. The readers of one barrier round share it.
#[derive(Clone)]
pub struct Reading {
    contents: Arc<Contents>,
    /// Replicated time, which decides whether a key has expired.
    replicated_ms: u64,
    /// The time that TTLs are computed with.
    now_ms: u64,
    /// The cluster's feature level.
    level: u16,
    command_limit: CommandLimit,
    /// Present while a read of the engine waits for the disk.
    pub(crate) fetcher: Option<Arc<Fetcher>>,
    /// Present while eviction needs to know the keys that are read.
    pub(crate) reads: Option<Arc<ReadStamps>>,
}

struct Contents {
    view: ReadView,
    /// The keyspace's state, read on first use.
    state: OnceLock<State>,
    /// The same for the other databases, which most readers never need.
    databases: OnceLock<Box<Databases>>,
    /// The same for the slots of a shard.
    ownership: OnceLock<Option<Ownership>>,
}

impl Reading {
    /// Wraps `view` with these times, in milliseconds since the Unix epoch.
    pub fn new(view: ReadView, replicated_ms: u64, now_ms: u64) -> Self {
        let state = OnceLock::new();
        Reading {
            contents: Arc::new(Contents {
                view,
                state,
                databases: OnceLock::new(),
                ownership: OnceLock::new(),
            }),
            replicated_ms,
            now_ms,
            level: FEATURE_LEVEL,
            command_limit: CommandLimit::FIXED,
            fetcher: None,
            reads: None,
        }
    }

    pub(crate) fn at_level(self, level: u16, limit: CommandLimit) -> Self {
        Reading {
            level,
            command_limit: limit.at_level(level),
            ..self
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The last entry that it includes.
    pub(crate) fn index(&self) -> u64 {
        self.contents.view.mark().index
    }

    /// The same contents, at `now_ms` if that is later.
    pub(crate) fn not_before(mut self, now_ms: u64) -> Self {
        self.now_ms = self.now_ms.max(now_ms);
        self
    }

    /// See [`ReadView::become_long`].
    pub(crate) fn become_long(&self) {
        self.contents.view.become_long();
    }

    /// `None` unless there are other shards.
    pub(crate) fn ownership(&self) -> Result<Option<&Ownership>, keyspace::Failure> {
        let Contents {
            view, ownership, ..
        } = &*self.contents;
        if let Some(known) = ownership.get() {
            return Ok(known.as_ref());
        }
        let read = View::with_state(view, State::default(), 0, 0).ownership()?;
        Ok(ownership.get_or_init(|| read).as_ref())
    }

    pub(crate) fn database(&self, db: Db) -> Result<View<'_>, keyspace::Failure> {
        if db == Db::FIRST {
            return self.view();
        }
        self.among_databases(db)
    }

    /// The same for a command that asks about all databases, which this reads only once.
    pub(crate) fn among_databases(&self, db: Db) -> Result<View<'_>, keyspace::Failure> {
        let Contents {
            view, databases, ..
        } = &*self.contents;
        let databases = match databases.get() {
            Some(known) => known,
            None => {
                let read = Box::new(Databases::read(view)?);
                databases.get_or_init(|| read)
            }
        };
        Ok(
            View::of_database(view, databases, db, self.replicated_ms, self.now_ms)
                .at_level(self.level)
                .with_command_limit(self.command_limit)
                .recording_reads(self.reads.as_deref()),
        )
    }

    /// Database 0.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn view(&self) -> Result<View<'_>, keyspace::Failure> {
        let Contents { view, state, .. } = &*self.contents;
        let state = match state.get() {
            Some(state) => *state,
            None => {
                let read = State::read(view)?;
                *state.get_or_init(|| read)
            }
        };
        Ok(
            View::with_state(view, state, self.replicated_ms, self.now_ms)
                .at_level(self.level)
                .with_command_limit(self.command_limit)
                .recording_reads(self.reads.as_deref()),
        )
    }
}

/// The outcome of a batch.
#[derive(Debug, Clone, PartialEq)]
pub struct Written {
    /// One reply for each command of the batch; a single `NullArray` when a precondition failed.
    pub replies: Vec<Reply>,
    /// The index of the entry, for the connection's own later local reads.
    pub index: u64,
}

/// The arguments of JOIN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRequest {
    /// The name the member will have.
    pub name: String,
    /// Where its Raft port is, `host:port`.
    pub raft_addr: String,
    /// Whether it joins as a voter. A learner also holds the data and serves reads.
    pub voter: bool,
}

/// A callback that sees the replies just before `propose` returns them. kvd itself passes none.
pub type Early = Box<dyn FnOnce(&[Reply]) + Send>;
