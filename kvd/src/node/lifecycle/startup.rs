//! Opens the engine and the log, starts Raft and the background tasks over them, and stops them.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::keyspace::collection::ENGINE_VALUE_BYTES;
use kvd_core::level::DATA_TYPES_LEVEL;
use kvd_core::storage::Store;
use kvd_core::{crash_point, storage};
use openraft::ServerState;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::data_dir::{Addresses, Identity, Stage};
use crate::env::Watched as _;
use crate::node::core::{Core, Leadership, Watcher};
use crate::node::peer::port::PeerPort;
use crate::node::peer::publish::Published;
use crate::node::read::Barrier;
use crate::node::shards::ShardNode;
use crate::node::time::Timekeeper;
use crate::node::timeouts::raft_config;
use crate::node::upkeep::compaction::Compaction;
use crate::node::upkeep::disk::DiskGuard;
use crate::node::upkeep::maintain::Maintenance;
use crate::node::upkeep::merge::Merger;
use crate::node::write::Proposer;
use crate::node::{Node, Settings, Shared, StartError};
use crate::raft::apply::executor::Executor;
use crate::raft::apply::replay::{ReplayError, replay};
use crate::raft::apply::state_machine;
use crate::raft::apply::state_machine::StateMachine;
use crate::raft::snapshot::SnapshotDir;
use crate::raft::{Raft, log, transport};

/// How long a new single-node cluster may take to elect itself, which needs a few disk syncs.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// A core with its tasks.
pub(in crate::node) struct Running {
    pub(in crate::node) core: Arc<Core>,
    tasks: Vec<tokio::task::AbortHandle>,
}

impl Drop for Running {
    fn drop(&mut self) {
        // Pending reply callbacks may hold the core.
        self.core.machine.abandon();
    }
}

impl Running {
    /// Stops Raft and releases log and engine.
    pub(in crate::node) async fn end(self) -> io::Result<()> {
        for task in &self.tasks {
            task.abort();
        }
        if let Err(error) = self.core.raft.shutdown().await {
            tracing::warn!(%error, "raft did not end cleanly");
        }
        crash_point!("end_raft_after");
        self.core.log.sync().await?;
        crash_point!("end_log_after");
        self.core.machine.close().await
    }
}

impl Shared {
    fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) -> tokio::task::AbortHandle {
        self.scope.spawn_on(&self.runtime, future).abort_handle()
    }

    /// An engine whose values are too short for pages holds the feature level below the data types.
    fn check_page_limit(&self, engine: &dyn storage::Engine, level: u16) -> Result<(), StartError> {
        let storable = *self
            .storable_level
            .get_or_init(|| crate::node::membership::feature_level::storable(&engine.limits()));
        if storable >= DATA_TYPES_LEVEL {
            return Ok(());
        }
        let message = format!(
            "'{}' does not take values of {ENGINE_VALUE_BYTES} bytes, which feature level {DATA_TYPES_LEVEL} needs",
            engine.name()
        );
        if level > storable {
            return Err(StartError::Engine(storage::Error::new(
                storage::ErrorKind::TooLarge,
                message,
            )));
        }
        tracing::warn!("{message}");
        Ok(())
    }

    pub(in crate::node) async fn open(
        self: &Arc<Self>,
        gate: Arc<PeerPort>,
    ) -> Result<Running, StartError> {
        let (identity, log_dir, engine_dir, snapshot_dir) = {
            let dir = self.dir.lock().expect("no panic while held");
            (
                dir.identity().clone(),
                dir.log(),
                dir.engine(),
                dir.snapshots(),
            )
        };
        let engine = (self.open_engine)(&engine_dir).map_err(StartError::Engine)?;
        crash_point!("open_engine_after");
        if let Err(misfit) = self.settings.limits.keyspace().fit(&engine.limits()) {
            let message = format!("'{}' {misfit}", engine.name());
            let error = storage::Error::new(storage::ErrorKind::TooLarge, message);
            return Err(StartError::Engine(error));
        }
        let seed = identity.incarnations.latest().map_or(0, |start| start.id);
        let store = Arc::new(Store::with_seed(engine, seed));
        store.set_budget(self.budgets.lock().expect("no panic while held").store());
        if store.views_block_stores() {
            tracing::warn!(
                backend = store.engine().name(),
                "this engine has no views: long reads keep before-images in memory"
            );
        }
        let snapshots = Arc::new(SnapshotDir::open(&snapshot_dir)?);
        let durable = state_machine::recover(&store, &snapshots)?;
        crash_point!("open_recovered");
        self.access.reset();
        self.routing.reset(identity.cluster);
        let executor = Executor::new(store.clone())
            .and_then(|executor| executor.with_access(self.access.clone()))
            .and_then(|executor| executor.with_routing(self.routing.clone()))
            .map_err(StartError::State)?;
        let mut executor = executor.with_audience(self.audience.clone());
        self.check_page_limit(&**store.engine(), executor.position().level)?;
        let applied = executor.position().log_id;
        let fatal = self.fatal.clone();
        let log = (self.open_log)(
            &log_dir,
            log::Identity {
                cluster: identity.cluster,
                group: 0,
                node: identity.node,
            },
            Arc::new(move |reason: &str| fatal(crate::exit_code::IO, reason)),
        )?;
        crash_point!("open_log_after");
        let newest_spool = snapshots.complete()?.last().map(|(index, _)| *index);
        if let Some(applied) = applied
            && newest_spool == Some(applied.index)
        {
            log.drop_contradicted(applied).await?;
        }
        log.check_restart(applied, newest_spool, identity.stage == Stage::Founded)?;
        let replayed = replay(&log, &mut executor, &*self.env.workers).await;
        let replayed = replayed.map_err(|error| match error {
            ReplayError::Stop(stop) => StartError::State(stop),
            ReplayError::Log(error) => log::OpenError::of(&log_dir, error).into(),
        })?;
        if replayed > 0 {
            tracing::info!(entries = replayed, "replayed the log");
        }
        let proposer = Arc::new(Proposer::new(identity.incarnations.number()));
        let watcher = Arc::new(Watcher {
            id: identity.node,
            proposer: proposer.clone(),
            fatal: self.fatal.clone(),
        });
        let machine = StateMachine::start(
            &self.env,
            store,
            log.clone(),
            snapshots,
            durable,
            executor,
            watcher,
        );
        let context = Arc::new(self.context(gate));
        let peers = transport::Peers::new(context.clone(), log.standing().clone());
        let requests = transport::RequestClient::new(context);
        let recover_to = log.stats().committed_index;
        let last_index_at_start = log.stats().last_index;
        let (id, config) = (identity.node, Arc::new(raft_config(&self.tuning)?));
        let (network, storage, state) = (peers, log.clone(), machine.clone());
        let started = self.scope.spawn_on(&self.runtime, async move {
            Raft::new(id, config, network, storage, state).await
        });
        let raft = started
            .await
            .map_err(|error| StartError::Raft(error.to_string()))?
            .map_err(|error| StartError::Raft(error.to_string()))?;
        crash_point!("open_raft_after");
        let core = Arc::new(Core {
            id,
            cluster: identity.cluster,
            settings: Settings {
                name: identity.name.clone(),
                ..self.settings.clone()
            },
            tuning: self.tuning.clone(),
            env: self.env.clone(),
            runtime: self.runtime.clone(),
            raft: raft.clone(),
            log,
            machine,
            peers: requests,
            slot: self.slot.clone(),
            proposer,
            barrier: Barrier::new(),
            scripts: self.scripts.clone(),
            access: self.access.clone(),
            routing: self.routing.clone(),
            mover: Default::default(),
            audience: self.audience.clone(),
            published: Published::default(),
            metrics: self.metrics.clone(),
            time: Timekeeper::new(last_index_at_start),
            recover_to: AtomicU64::new(recover_to),
            recovered: AtomicBool::new(false),
            users_unavailable: AtomicBool::new(false),
            change: tokio::sync::Mutex::new(true),
            leadership: watch::Sender::new(Leadership::Nobody),
            raft_state: raft.server_metrics(),
            disk: self.disk.clone(),
            compaction: Default::default(),
            turns: Default::default(),
            archiver: Default::default(),
            fatal: self.fatal.clone(),
            offers: Mutex::default(),
            elections: Mutex::default(),
            moved: self.moved.clone(),
        });
        self.slot.set(Some(Arc::new(raft)));
        if identity.stage == Stage::Founding {
            self.found(&core).await?;
        } else if core.members().len() == 1 {
            // The only member need not wait for openraft's first tick.
            let elected = core.raft.trigger().elect(false).await;
            elected.map_err(|error| StartError::Raft(error.to_string()))?;
        }
        let mut tasks = vec![
            self.spawn(core.clone().run_leadership()),
            self.spawn(core.clone().run_heartbeats()),
            self.spawn(Proposer::run(core.clone())),
            self.spawn(Barrier::run(core.clone())),
            self.spawn(core.clone().run_intents()),
            self.spawn(Timekeeper::run(core.clone())),
            self.spawn(Timekeeper::run_ticks(core.clone())),
            self.spawn(Maintenance::new(core.clone(), self.budgets.clone()).run()),
            self.spawn(self.clone().greet(core.clone())),
            self.spawn(Barrier::run_freshness(core.clone())),
            self.spawn(core.clone().run_users()),
            self.spawn(DiskGuard::run(core.clone())),
            self.spawn(Merger::new(core.machine.clone(), core.disk.clone()).run()),
            self.spawn(Compaction::run(core.clone(), self.tuning.auto_compact)),
        ];
        self.scope
            .spawn_on(&self.io, Proposer::run_deadlines(Arc::downgrade(&core)));
        // Pub/Sub must not load the Raft thread.
        let publishing = core.clone().run_publishing();
        tasks.push(self.scope.spawn_on(&self.io, publishing).abort_handle());
        let shard = ShardNode::new(
            Node {
                shared: self.clone(),
            },
            core.clone(),
        );
        tasks.push(self.scope.spawn_on(&self.io, shard.run()).abort_handle());
        if let Some(settings) = self.tuning.archive.clone() {
            let shared = self.clone();
            let archiving = Node { shared }.run_archive(core.clone(), settings);
            tasks.push(self.scope.spawn_on(&self.io, archiving).abort_handle());
        }
        tasks.push(self.spawn(self.clone().watch_raft(core.clone())));
        tasks.push(self.spawn(self.clone().announce(core.clone())));
        if !identity.member {
            tasks.push(self.spawn(self.clone().become_member(core.clone())));
        }
        // Raft may not have published its membership yet.
        let members = match core.status().members.len() {
            0 => core.machine.position().membership.nodes().count(),
            known => known,
        };
        if identity.stage == Stage::Founding || members == 1 {
            // A cluster of one must lead before it accepts clients.
            let mut changes = core.leadership_changes();
            let leads = async {
                drop(
                    changes
                        .wait_for(|now| matches!(now, Leadership::Mine { .. }))
                        .await,
                );
                core.raise_feature_level().await;
                core.record_own_name(&identity.name).await;
                // Local reads must not see keys that expired during the downtime.
                core.time.tick_if_needed(&core).await;
                core.confirm_users().await;
            };
            if timeout(2 * core.peer_timeout(), leads).await.is_err() {
                tracing::warn!("this node does not lead its cluster of one yet");
                let (core, name) = (core.clone(), identity.name.clone());
                tasks.push(self.spawn(async move { core.record_own_name(&name).await }));
            }
        }
        tasks.push(self.spawn(core.clone().run_feature_level()));
        Ok(Running { core, tasks })
    }

    async fn found(&self, core: &Arc<Core>) -> Result<(), StartError> {
        let raft_error = |error: String| StartError::Raft(error);
        let initialized = core
            .raft
            .is_initialized()
            .await
            .map_err(|error| raft_error(error.to_string()))?;
        if !initialized {
            let member = core.settings.member();
            core.raft
                .initialize(BTreeMap::from([(core.id, member)]))
                .await
                .map_err(|error| raft_error(error.to_string()))?;
            crash_point!("found_initialized");
        }
        core.raft
            .wait(Some(BOOTSTRAP_TIMEOUT))
            .state(ServerState::Leader, "founding")
            .await
            .map_err(|error| raft_error(error.to_string()))?;
        crash_point!("found_leads");
        self.dir
            .lock()
            .expect("no panic while held")
            .update(|identity| identity.stage = Stage::Founded)?;
        crash_point!("found_noted");
        tracing::info!(cluster = %format!("{:032x}", core.cluster), "bootstrapped a cluster of one");
        Ok(())
    }

    /// Records that the node has joined once it applies its first entry, long before it may vote,
    /// so that it never starts empty again. Then records that it has been a member.
    async fn become_member(self: Arc<Self>, core: Arc<Core>) {
        let mut progress = core.machine.progress();
        if progress.wait_for(|now| now.index > 0).await.is_err() {
            return;
        }
        crash_point!("member_before");
        self.note(|identity| {
            if identity.stage == Stage::Joining {
                identity.stage = Stage::Founded;
            }
        });
        crash_point!("member_after");
        let is_member = |_: &state_machine::Progress| core.machine.position().has_member(core.id);
        if progress.wait_for(is_member).await.is_ok() {
            self.note(|identity| identity.member = true);
            crash_point!("member_noted");
        }
    }

    /// Updates the `NODE` file. Failure is fatal.
    fn note(&self, change: impl FnOnce(&mut Identity)) {
        let noted = self.dir.lock().expect("no panic while held").update(change);
        if let Err(error) = noted {
            (self.fatal)(crate::exit_code::IO, &error.to_string());
        }
    }

    /// Greets the other members, until one says that this node was removed.
    async fn greet(self: Arc<Self>, core: Arc<Core>) {
        let was_member = || {
            let dir = self.dir.lock().expect("no panic while held");
            dir.identity().member
        };
        core.run_greetings(was_member).await;
        let port = PeerPort {
            node: Node {
                shared: self.clone(),
            },
        };
        // Spawned, because handling the removal stops the current task too.
        crate::env::spawn(async move { port.removed().await });
    }

    /// Announces this node's addresses if they have changed.
    async fn announce(self: Arc<Self>, core: Arc<Core>) {
        let now = self.settings.addresses();
        let before: Vec<Addresses> = {
            let dir = self.dir.lock().expect("no panic while held");
            let identity = dir.identity();
            { identity.addresses.iter().chain(&identity.told) }
                .cloned()
                .collect()
        };
        if before.iter().all(|before| *before == now) {
            return;
        }
        // The cluster may record the address without this node hearing of it, if the address is
        // unreachable.
        self.note(|identity| {
            // Until the cluster learns the new addresses, it may still use the previous ones.
            if identity.addresses.as_ref() != Some(&now) {
                identity.told = Some(now.clone());
            }
        });
        core.announce(&before).await;
        self.note(|identity| (identity.addresses, identity.told) = (Some(now), None));
    }

    /// Exits the process if Raft stops unexpectedly, so that a node without Raft does not look
    /// alive.
    async fn watch_raft(self: Arc<Self>, core: Arc<Core>) {
        // The full metrics carry the error but change at every step, so wait for the server metrics
        // channel to close.
        let mut seldom = core.raft.server_metrics();
        while seldom.changed().await.is_ok() {}
        let state = core.raft.metrics().borrow_watched().running_state.clone();
        if let Err(error) = state
            && !self.stopped.current()
            && !self.stopping.current()
        {
            (self.fatal)(
                crate::exit_code::PANIC,
                &format!("raft has stopped: {error}"),
            );
        }
    }
}
