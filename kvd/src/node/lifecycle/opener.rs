//! Opens the engine and the log, replays it, and starts Raft over them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use derive_new::new;
use kvd_core::keyspace::Lookups;
use kvd_core::keyspace::collection::ENGINE_VALUE_BYTES;
use kvd_core::level::{DATA_TYPES_LEVEL, FEATURE_LEVEL};
use kvd_core::resp::Reply;
use kvd_core::storage::Store;
use kvd_core::{crash_point, planted, storage};
use tokio::sync::watch;

use crate::config::Values;
use crate::data_dir::{Identity, Stage, open_tracked};
use crate::env::disk_share;
use crate::metrics::Metrics;
use crate::metrics::command_times::CommandTimes;
use crate::node::core::{Core, Leadership};
use crate::node::error::StartError;
use crate::node::membership::feature_level::storable;
use crate::node::services::{Resources, Services};
use crate::node::setup::{OnFatal, OpenEngine, OpenLog, Setup};
use crate::node::timeouts::raft_config;
use crate::node::upkeep::warm_up;
use crate::node::write::Origins;
use crate::raft::apply::checkpoints::recovery::restore_first_membership;
use crate::raft::apply::checkpoints::replay::{ReplayError, replay};
use crate::raft::apply::entries::executor::Executor;
use crate::raft::apply::state_machine::{self, Observer, StateMachine};
use crate::raft::promises::PROMISE_TIME;
use crate::raft::snapshot::SnapshotDir;
use crate::raft::{NodeId, Raft, log, transport};

/// Opens the data directory, at the start and after each change of cluster.
#[derive(new)]
pub(super) struct Opener {
    open_engine: OpenEngine,
    open_log: OpenLog,
    /// The newest feature level that the engine can store, once it has been opened.
    #[new(default)]
    storable_level: OnceLock<u16>,
}

impl Opener {
    pub(super) fn storable_level(&self) -> u16 {
        *self.storable_level.get().unwrap_or(&FEATURE_LEVEL)
    }

    /// An engine whose values are too short for pages holds the feature level below the data types.
    fn check_page_limit(&self, engine: &dyn storage::Engine, level: u16) -> Result<(), StartError> {
        let storable = *self
            .storable_level
            .get_or_init(|| storable(&engine.limits()));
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

    /// Returns the parts of the member `identity`. Their tasks are not running yet.
    pub(super) async fn open(
        &self,
        identity: &Identity,
        setup: &Setup,
        resources: &Resources,
        context: Arc<transport::Context>,
        slot: transport::RaftSlot,
    ) -> Result<Services, StartError> {
        let (log_dir, engine_dir, snapshot_dir) = {
            let dir = resources.dir.lock();
            (dir.log(), dir.engine(), dir.snapshots())
        };
        kvd_plugin_api::host::pace_writeback_with(disk_share::after_engine_piece);
        let engine = open_tracked(&engine_dir, &*self.open_engine).map_err(StartError::Engine)?;
        crash_point!("open_engine_after");
        if let Err(misfit) = setup.settings.limits.keyspace().fit(&engine.limits()) {
            let message = format!("'{}' {misfit}", engine.name());
            let error = storage::Error::new(storage::ErrorKind::TooLarge, message);
            return Err(StartError::Engine(error));
        }
        let seed = identity.incarnations.latest().map_or(0, |start| start.id);
        let store = Arc::new(Store::with_seed(engine, seed).with_short_writes());
        store.set_budget(resources.budgets().store());
        if store.views_block_stores() {
            tracing::warn!(
                backend = store.engine().name(),
                "this engine has no views: long reads keep before-images in memory"
            );
        }
        let snapshots = Arc::new(SnapshotDir::open(&snapshot_dir)?);
        let durable = state_machine::recover(&store, &snapshots)?;
        crash_point!("open_recovered");
        resources.access.reset();
        resources.routing.reset(identity.cluster);
        let executor = Executor::new(store.clone())
            .and_then(|executor| executor.with_access(resources.access.clone()))
            .and_then(|executor| executor.with_routing(resources.routing.clone()))
            .map_err(StartError::State)?;
        let mut executor = executor.with_audience(resources.audience.clone());
        executor.publish_cache_state().map_err(StartError::State)?;
        self.check_page_limit(&**store.engine(), executor.position().level)?;
        let applied = executor.position().log_id;
        let newest_spool = snapshots.complete()?.last().map(|(index, _)| *index);
        if let Some(applied) = applied
            && newest_spool != Some(applied.index)
        {
            log::check_torn_end(&log_dir, applied)?;
        }
        let fatal = setup.fatal.clone();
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
        // The stored vote need not show that its candidate has won, and has been given promises.
        if let Some(vote) = log.state().vote
            && vote.leader_id.voted_for != identity.node
        {
            let promises = log.standing().promises();
            // Raft does not save this vote again.
            promises.open(vote.leader_id.term);
            if identity.makes_promises && !planted!("forgotten_promise") {
                // The previous run may have made one just before it ended.
                promises.make(vote.leader_id.term, PROMISE_TIME);
            }
        }
        if let Some(applied) = applied
            && newest_spool == Some(applied.index)
        {
            log.drop_contradicted(applied).await?;
        }
        log.check_restart(applied, newest_spool, identity.stage == Stage::Founded)?;
        // Earlier, it would take the disk from the check of the log. A replay gains from it.
        let budget = resources.budgets().memory();
        warm_up::start(&engine_dir, &store, budget, &*setup.env.workers);
        let replayed = replay(&log, &mut executor, &*setup.env.workers).await;
        let replayed = replayed.map_err(|error| match error {
            ReplayError::Stop(stop) => StartError::State(stop),
            ReplayError::Log(error) => log::OpenError::of(&log_dir, error).into(),
        })?;
        if replayed > 0 {
            tracing::info!(entries = replayed, "replayed the log");
        }
        let mut member = setup.settings.member();
        member.name.clone_from(&identity.name);
        restore_first_membership(&log, &mut executor, identity.node, member)?;
        let origins = Arc::new(Origins::new(identity.incarnations.number()));
        let watcher = Arc::new(Watcher {
            id: identity.node,
            origins: origins.clone(),
            metrics: resources.metrics.clients.clone(),
            fatal: setup.fatal.clone(),
        });
        let machine = StateMachine::start(
            &setup.env,
            store,
            log.clone(),
            snapshots,
            durable,
            executor,
            watcher,
        );
        let peers = transport::Peers::new(context.clone(), log.standing().clone());
        let requests = transport::RequestClient::new(context);
        let recover_to = log.stats().committed_index;
        let last_index_at_start = log.stats().last_index;
        let (id, config) = (identity.node, Arc::new(raft_config(&setup.settings)?));
        let (network, storage, state) = (peers, log.for_raft(), machine.clone());
        let started = setup.scope.spawn_on(&setup.raft_runtime, async move {
            Raft::new(id, config, network, storage, state).await
        });
        let raft = started
            .await
            .map_err(|error| StartError::Raft(error.to_string()))?
            .map_err(|error| StartError::Raft(error.to_string()))?;
        crash_point!("open_raft_after");
        let core = Core {
            id,
            cluster: identity.cluster,
            settings: Values {
                name: identity.name.clone(),
                ..setup.settings.clone()
            },
            env: setup.env.clone(),
            raft_state: raft.server_metrics(),
            raft_changes: watch::Sender::new(()),
            raft,
            log,
            machine,
            peers: requests,
            slot,
            disk: resources.disk.clone(),
            vitals: Default::default(),
            board: Default::default(),
            willingness: resources.willingness.clone(),
            cache_settings: resources.cache_settings.clone(),
            admission: resources.admission.clone(),
            recover_to,
            recovered: AtomicBool::new(false),
            leadership: watch::Sender::new(Leadership::Nobody),
            fatal: setup.fatal.clone(),
        };
        Ok(Services::new(core, origins, last_index_at_start, resources))
    }
}

/// Completes waiting proposals from the state machine's notifications, and counts their reads.
struct Watcher {
    id: NodeId,
    origins: Arc<Origins>,
    metrics: Arc<Metrics>,
    fatal: OnFatal,
}

impl Observer for Watcher {
    fn applied(&self, origin: u64, sequence: u64, index: u64, replies: &[Reply]) {
        self.applied_in(origin, sequence, index, replies, &CommandTimes::default());
    }

    fn applied_in(
        &self,
        origin: u64,
        sequence: u64,
        index: u64,
        replies: &[Reply],
        times: &CommandTimes,
    ) {
        if origin == self.id {
            self.origins.applied(sequence, index, replies, times);
        }
    }

    fn looked_up(&self, origin: Option<u64>, lookups: Lookups) {
        if origin.is_none_or(|origin| origin == self.id) {
            self.metrics.looked_up(lookups);
        }
    }

    fn evicted(&self, keys: u64) {
        self.metrics.evicted.fetch_add(keys, Ordering::Relaxed);
    }

    fn stopped(&self, code: i32, reason: &str) {
        (self.fatal)(code, reason);
    }
}
