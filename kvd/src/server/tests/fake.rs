//! A host that applies command batches directly to a store in memory.

use std::collections::VecDeque;

use async_trait::async_trait;
use kvd_core::command::{self, Call};
use kvd_core::keyspace::{Limits, Txn};
use kvd_core::level::FIRST_LEVEL;
use kvd_core::rdb::export;
use kvd_core::storage::{Mark, MemoryEngine, Store};
use tokio::sync::Notify;

use super::*;
use crate::admission::Admission;
use crate::node::{ConfigLimits, Reading, Role, Status, Written};
use crate::push::Audience;
use crate::raft::NodeId;
use crate::raft::entry::Group;
use crate::raft::snapshot::SnapshotDir;
use crate::raft::snapshot::spool::Spool;
use crate::scripting::Scripts;
use crate::server::host::{Admin, Condition, HostParts, InfoSection, MemberPort};
use crate::server::proposed::Proposed;

const NOW_MS: u64 = 1_700_000_000_000;

/// A fake node, which is a single-node cluster unless a test changes that.
#[derive(Clone)]
pub(super) struct Fake(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub(super) store: Store,
    pub(super) snapshots: SnapshotDir,
    pub(super) folder: tempfile::TempDir,
    pub(super) state: Mutex<FakeState>,
    /// Notified when a leader becomes known.
    pub(super) led: Notify,
    pub(super) audience: Audience,
}

#[derive(Default)]
pub(super) struct FakeState {
    pub(super) index: u64,
    pub(super) groups: Vec<usize>,
    pub(super) barriers: usize,
    pub(super) refusal: Option<Reply>,
    /// The only replies or the errors of the next proposals, which are not executed.
    pub(super) answers: VecDeque<Result<Reply, Reply>>,
    pub(super) elsewhere: Option<Member>,
    pub(super) leaderless: bool,
    /// Commands that grow the data are refused.
    pub(super) full: bool,
    /// Reads may run on the socket's thread.
    pub(super) fast: bool,
    /// How far the clock is ahead of [`NOW_MS`], and how far it was at the last tick.
    pub(super) clock_ms: u64,
    pub(super) ticked_ms: u64,
    /// The number of expired keys that were removed.
    pub(super) expired: u64,
    pub(super) waits: Vec<(u64, u64, Option<Duration>)>,
    pub(super) stopped: bool,
    /// Keys that another client changes just after the next read has taken its view.
    pub(super) racing_writes: Vec<&'static str>,
    pub(super) raft: Option<tokio::runtime::Handle>,
    /// The runtimes on which batches were proposed.
    pub(super) proposed_on: Vec<tokio::runtime::Id>,
}

impl Fake {
    pub(super) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        Fake(Arc::new(Inner {
            store: Store::new(Arc::new(MemoryEngine::new())),
            snapshots: SnapshotDir::open(folder.path()).unwrap(),
            folder,
            state: Mutex::default(),
            led: Notify::new(),
            audience: Audience::default(),
        }))
    }

    pub(super) fn state(&self) -> std::sync::MutexGuard<'_, FakeState> {
        self.0.state.lock().unwrap()
    }

    async fn write(&self, group: Group) -> Result<Written, Reply> {
        let mut state = self.state();
        if let Some(refusal) = &state.refusal {
            return Err(refusal.clone());
        }
        if let Some(reply) = state.answers.pop_front() {
            let replies = vec![reply?];
            return Ok(Written { replies, index: 1 });
        }
        let (mut args, mut commands, mut grows) = (Vec::new(), group.commands(), false);
        while commands.next_into(&mut args).unwrap() {
            grows |= args[0].eq_ignore_ascii_case(b"set");
        }
        if state.full && grows {
            return Err(crate::outcome::disk_full());
        }
        state.index += 1;
        state.groups.push(group.len());
        let runtime = tokio::runtime::Handle::current().id();
        state.proposed_on.push(runtime);
        let index = state.index;
        let base = self.0.store.read().unwrap();
        let mut txn = Txn::new(&base, index, NOW_MS, 1, Limits::default()).unwrap();
        let mut holds = true;
        group
            .preconditions(|key, at| holds &= txn.view().modified(key).unwrap() == at)
            .unwrap();
        if !holds {
            return Ok(Written {
                replies: vec![Reply::NullArray],
                index,
            });
        }
        let (mut replies, mut args, mut commands) = (Vec::new(), Vec::new(), group.commands());
        while commands.next_into(&mut args).unwrap() {
            let spec = command::lookup(&args).unwrap();
            let call = Call::new(&args, 1);
            replies.push(command::run_write(spec, &call, &mut txn).unwrap());
        }
        let mark = Mark {
            index,
            data: Vec::new(),
        };
        let changes = txn.finish();
        self.0.store.write(changes.layer, &mark).unwrap();
        Ok(Written { replies, index })
    }
}

#[async_trait]
impl Host for Fake {
    fn parts(&self) -> HostParts {
        HostParts {
            scripts: Arc::new(Scripts::new(Values::default().script_time_limit)),
            access: Arc::default(),
            routing: Arc::default(),
            metrics: Arc::default(),
            admission: Admission::new(usize::MAX),
            reply_spool: None,
        }
    }

    async fn propose(&self, group: Group) -> Proposed {
        Proposed::of(group, |group| self.write(group)).await
    }

    fn commit_time(&self) -> Duration {
        Duration::ZERO
    }

    fn has_recent_majority(&self) -> bool {
        true
    }

    async fn read(&self, level: Consistency, _: u64) -> Result<Reading, Reply> {
        let mut state = self.state();
        state.barriers += usize::from(level != Consistency::Local);
        if let Some(refusal) = &state.refusal {
            return Err(refusal.clone());
        }
        let view = self.0.store.read().unwrap();
        let changed = state.racing_writes.iter().map(|key| key.as_bytes());
        self.0.audience.tracking.changed(changed);
        let (replicated_ms, now_ms) = (NOW_MS + state.ticked_ms, NOW_MS + state.clock_ms);
        Ok(Reading::new(view, replicated_ms, now_ms))
    }

    fn engine_failed(&self, error: &kvd_core::storage::Error) {
        panic!("{error}");
    }

    async fn ensure(&self, condition: Condition) -> Result<(), Reply> {
        let mut state = self.state();
        match condition {
            Condition::TimeAdvanced => state.ticked_ms = state.clock_ms,
            // It executes the commands of every level, and has no other member to ask.
            Condition::Level(..)
            | Condition::Applied(_)
            | Condition::UsersConfirmed
            | Condition::UsersRefreshed => {}
            Condition::UsersSpread(_) | Condition::Quorum => panic!("the fake has no peers"),
        }
        Ok(())
    }

    fn audience(&self) -> &Audience {
        &self.0.audience
    }

    fn publish(&self, message: Message) -> usize {
        self.0.audience.topics.publish(&message)
    }

    fn reads_are_fast(&self) -> bool {
        self.state().fast
    }

    fn has_failing_links(&self) -> bool {
        false
    }

    fn hang(&self) -> Option<crate::metrics::status::Hang> {
        None
    }

    fn leading_runtime(&self) -> Option<tokio::runtime::Handle> {
        self.state().raft.clone()
    }

    fn status(&self) -> Status {
        let state = self.state();
        Status {
            id: 1,
            cluster: 1,
            member: Member {
                client_addr: "localhost:6379".to_owned(),
                ..Member::default()
            },
            role: Role::Leader,
            leader: (!state.leaderless).then_some(1),
            term: 1,
            members: Vec::new(),
            last_log: 0,
            committed: 0,
            applied: 0,
            snapshot: 0,
            purged: 0,
            loading: false,
            disk_full: state.full,
            expired: state.expired,
        }
    }

    async fn absent_members(&self) -> Option<Vec<NodeId>> {
        Some(Vec::new())
    }

    fn feature_level(&self) -> u16 {
        FIRST_LEVEL
    }

    fn addr(&self, port: MemberPort<'_>) -> Option<String> {
        match port {
            MemberPort::Client { of, tls: false } => Some(of.member.client_addr.clone()),
            MemberPort::OtherLeader { tls: false } => {
                Some(self.state().elsewhere.clone()?.client_addr)
            }
            _ => None,
        }
    }

    async fn administer(&self, request: Admin) -> Reply {
        match request {
            Admin::Join(join) => Reply::bulk(format!("join {} {}", join.name, join.raft_addr)),
            Admin::Leave(name) => Reply::bulk(format!("leave {name}")),
            Admin::CountReplicas {
                index,
                wanted,
                patience,
            } => {
                self.state().waits.push((index, wanted, patience));
                match patience {
                    _ if wanted <= 2 => {}
                    Some(patience) => tokio::time::sleep(patience).await,
                    None => std::future::pending().await,
                }
                Reply::Int(2)
            }
            Admin::Shutdown => {
                self.state().stopped = true;
                Reply::Ok
            }
            other => Reply::simple(format!("{other:?}")),
        }
    }

    async fn export(&self, _: export::Options) -> Result<(String, Spool), Reply> {
        panic!("the fake writes no RDB file")
    }

    async fn backup(&self, _: bool) -> Result<(u64, Spool), Reply> {
        let (_, spool) = self
            .0
            .snapshots
            .spool_out(self.0.store.read().unwrap())
            .unwrap();
        Ok((self.state().index, spool))
    }

    async fn topology(&self, _: Duration) -> Result<Status, Reply> {
        if let Some(refusal) = &self.state().refusal {
            return Err(refusal.clone());
        }
        if self.state().leaderless {
            self.0.led.notified().await;
        }
        Ok(self.status())
    }

    fn set_backend_option(&self, option: &str) -> Result<(), String> {
        match option {
            "size=1" => Ok(()),
            other => Err(format!("option '{other}' is not known here")),
        }
    }

    fn eviction_status(&self) -> Option<crate::metrics::status::EvictionStatus> {
        None
    }

    async fn check_cache_change(&self, change: crate::node::CacheChange) -> Result<(), String> {
        if change.makes_budget_the_limit && !change.is_confirmed {
            return Err("it would evict at once".to_owned());
        }
        Ok(())
    }

    fn reconfigure(&self, settings: &Values) -> usize {
        settings.maxmemory.unwrap_or(usize::MAX)
    }

    fn client_capacity(&self) -> usize {
        usize::MAX
    }

    fn info(&self, section: InfoSection) -> Vec<(String, String)> {
        match section {
            InfoSection::Raft => vec![("raft_role".to_owned(), "leader".to_owned())],
            InfoSection::Backend => vec![("backend_name".to_owned(), "fake".to_owned())],
            InfoSection::Persistence | InfoSection::Shards => Vec::new(),
        }
    }

    fn limits(&self) -> ConfigLimits {
        ConfigLimits {
            key_bytes_max: 1 << 16,
            value_bytes_max: 1 << 19,
            group_bytes_max: 1 << 20,
        }
    }
}
