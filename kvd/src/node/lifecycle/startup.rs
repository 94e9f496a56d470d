//! Starts a member's background tasks, and stops them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::crash_point;
use openraft::ServerState;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::Lifecycle;
use crate::data_dir::{Addresses, Identity, Stage};
use crate::env::Watched as _;
use crate::metrics::status::Hang;
use crate::node::core::{Core, Leadership};
use crate::node::error::StartError;
use crate::node::membership::announce::Announcer;
use crate::node::peer::greeting::Greeter;
use crate::node::peer::names::prefetch_names;
use crate::node::services::Services;
use crate::node::upkeep::log_format;
use crate::node::upkeep::maintain::Maintenance;
use crate::node::watchdog::{Landmarks, Watchdog};
use crate::node::write::Proposer;
use crate::raft::apply::state_machine;
use crate::raft::transport;

/// How long a new single-node cluster may take to elect itself, which needs a few disk syncs.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a call to the disk may keep a member from stopping.
const STOP_PATIENCE: Duration = Duration::from_secs(10);

/// A member with its tasks.
pub(super) struct Running {
    pub(super) services: Arc<Services>,
    tasks: Vec<AbortHandle>,
    /// It outlasts the other tasks, since a stop needs the disk too.
    observer: AbortHandle,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.observer.abort();
        // Pending reply callbacks may hold the core.
        self.services.core.machine.abandon();
    }
}

impl Running {
    /// Stops Raft and releases log and engine. If the disk hangs, it ends the process instead.
    pub(super) async fn end(self) -> io::Result<()> {
        for task in &self.tasks {
            task.abort();
        }
        let core = &self.services.core;
        // The last checkpoint may be a long one.
        let is_overdue = |hang: &Hang| {
            let is_past = |limit| Duration::from_millis(hang.ms) >= limit;
            hang.has_blocked_for(STOP_PATIENCE)
                || !hang.blocks && core.settings.disk_hang_timeout.is_some_and(is_past)
        };
        let mut closed = std::pin::pin!(self.close());
        loop {
            if let Ok(result) = timeout(STOP_PATIENCE / 10, &mut closed).await {
                return result;
            }
            if let Some(hang) = core.vitals.hang().filter(is_overdue) {
                let reason = format!("the disk hangs: {hang}");
                (core.fatal)(crate::exit_code::IO, &reason);
                return Err(io::Error::other(reason));
            }
        }
    }

    async fn close(&self) -> io::Result<()> {
        if let Err(error) = self.services.core.raft.shutdown().await {
            tracing::warn!(%error, "raft did not end cleanly");
        }
        crash_point!("end_raft_after");
        self.services.core.log.sync().await?;
        crash_point!("end_log_after");
        self.services.core.machine.close().await
    }
}

impl Lifecycle {
    pub(super) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.setup
            .scope
            .spawn_on(&self.setup.raft_runtime, future)
            .abort_handle()
    }

    pub(super) fn spawn_io(
        &self,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        self.setup
            .scope
            .spawn_on(&self.setup.io_runtime, future)
            .abort_handle()
    }

    /// Opens the log and the state, starts Raft on them, and begins to serve.
    pub(super) async fn open(self: &Arc<Self>) -> Result<(), StartError> {
        let (identity, context) = (self.identity(), self.context(self.gate()));
        let opened = self.opener.open(
            &identity,
            &self.setup,
            &self.resources,
            context,
            self.slot.clone(),
        );
        let running = self.run(Arc::new(opened.await?), &identity).await?;
        self.replace_running(Some(running));
        self.impose_budgets();
        Ok(())
    }

    /// Starts the loop of each part.
    fn spawn_parts(self: &Arc<Self>, services: &Services) -> Vec<AbortHandle> {
        let (core, reporter) = (&services.core, services.reporter.clone());
        let maintenance = Maintenance::new(
            core.clone(),
            services.turns.clone(),
            services.compactor.clone(),
            services.archiver.clone(),
        );
        // It ends by itself, with the last client that waits.
        self.spawn_io(Proposer::run_deadlines(Arc::downgrade(&services.proposer)));
        let mut tasks = vec![
            self.spawn(
                self.clone()
                    .watch_raft(core.clone(), move || reporter.record_election()),
            ),
            self.spawn(services.proposer.clone().run()),
            self.spawn_io(services.proposer.clone().run_distance()),
            self.spawn(services.barrier.clone().run()),
            self.spawn(services.membership.clone().run_intents()),
            self.spawn(services.time.clone().run()),
            self.spawn(services.ticker.clone().run()),
            self.spawn(services.indexer.clone().run()),
            self.spawn_io(services.evictor.clone().run()),
            self.spawn(self.clone().greet(services.greeter.clone())),
            self.spawn(services.barrier.clone().run_freshness()),
            self.spawn(services.users.clone().run()),
            self.spawn(watch_disk(core.clone())),
            // A merge reads the cache's statistics, which wait while a large value enters the table.
            // On Raft's thread, that would delay heartbeats.
            self.spawn_io(maintenance.run()),
            self.spawn(
                services
                    .compactor
                    .clone()
                    .run(self.setup.settings.auto_compact),
            ),
            // Pub/Sub must not load the Raft thread.
            self.spawn_io(services.publisher.clone().run()),
            self.spawn_io(services.shard.clone().run()),
            self.spawn_io(prefetch_names(core.clone(), self.resources.routing.clone())),
            self.spawn_io(services.mover.clone().run()),
            self.spawn(self.clone().announce(services.announcer.clone())),
        ];
        tasks.extend(services.archiver.clone().map(|it| self.spawn_io(it.run())));
        tasks
    }

    async fn run(
        self: &Arc<Self>,
        services: Arc<Services>,
        identity: &Identity,
    ) -> Result<Running, StartError> {
        let core = &services.core;
        let watchdog = Arc::new(self.watchdog(core)?);
        let fatal = self.setup.fatal.clone();
        let divergence = transport::DivergenceCheck::new(
            core.log.standing().clone(),
            core.machine.position().log_id,
            Box::new(move |reason| fatal(crate::exit_code::CONFIG, reason)),
        );
        self.slot.set(Some(Arc::new(transport::PatientPort {
            divergence: Arc::new(divergence),
            raft: Arc::new(core.raft.clone()),
            standing: core.log.standing().clone(),
        })));
        if identity.stage == Stage::Founding {
            self.initialize(core).await?;
        } else if core.members().len() == 1 {
            // The only member need not wait for the lease of a leader that it once followed.
            let elected = core.raft.trigger().elect(false).await;
            elected.map_err(|error| StartError::Raft(error.to_string()))?;
        }
        let mut tasks = self.spawn_parts(&services);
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
                services.levels.raise().await;
                log_format::try_upgrade(core).await;
                services.announcer.record_own_name(&identity.name).await;
                // Local reads must not see keys that expired during the downtime.
                services.ticker.tick_if_needed().await;
                services.users.confirm().await;
                services.evictor.settle().await;
            };
            if timeout(2 * core.peer_timeout(), leads).await.is_err() {
                tracing::warn!("this node is not yet the leader of its single-node cluster");
                let (announcer, name) = (services.announcer.clone(), identity.name.clone());
                tasks.push(self.spawn(async move { announcer.record_own_name(&name).await }));
            }
        }
        tasks.push(self.spawn(services.levels.clone().run()));
        let (upgrading, lease) = (core.clone(), services.lease.clone());
        tasks.push(self.spawn(async move {
            // Releases that cannot read the new format know no promises either.
            if log_format::upgrade(&upgrading).await {
                lease.run().await;
            }
        }));
        let (scope, runtime) = (&self.setup.scope, &self.setup.watchdog_runtime);
        tasks.push(
            scope
                .spawn_on(runtime, watchdog.clone().act())
                .abort_handle(),
        );
        let observer = scope.spawn_on(runtime, watchdog.observe()).abort_handle();
        Ok(Running {
            services,
            tasks,
            observer,
        })
    }

    fn watchdog(self: &Arc<Self>, core: &Arc<Core>) -> io::Result<Watchdog> {
        let mut context = self.context(self.gate());
        Arc::make_mut(&mut context).io = self.setup.watchdog_runtime.clone();
        let landmarks = Landmarks::of(&self.resources.dir.lock())?;
        let peers = transport::RequestClient::new(context.clone());
        let probes = transport::RequestClient::new(context);
        Ok(Watchdog::new(core.clone(), peers, probes, landmarks))
    }

    /// Gives a new cluster its first membership, and waits until this node leads it.
    async fn initialize(&self, core: &Core) -> Result<(), StartError> {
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
        self.resources
            .dir
            .lock()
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
        let is_member =
            |_: &state_machine::ApplyProgress| core.machine.position().has_member(core.id);
        if progress.wait_for(is_member).await.is_ok() {
            self.note(|identity| identity.member = true);
            crash_point!("member_noted");
        }
    }

    /// Updates the `NODE` file. Failure is fatal.
    fn note(&self, change: impl FnOnce(&mut Identity)) {
        let noted = self.resources.dir.lock().update(change);
        if let Err(error) = noted {
            (self.setup.fatal)(crate::exit_code::IO, &error.to_string());
        }
    }

    /// Greets the other members, until one says that this node was removed.
    async fn greet(self: Arc<Self>, greeter: Arc<Greeter>) {
        greeter.run(|| self.identity().member).await;
        // Spawned, because handling the removal stops the current task too.
        crate::env::spawn(async move { self.removed().await });
    }

    /// Announces this node's addresses if they have changed.
    async fn announce(self: Arc<Self>, announcer: Arc<Announcer>) {
        let now = self.setup.settings.addresses();
        let before: Vec<Addresses> = {
            let identity = self.identity();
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
        announcer.announce(&before).await;
        self.note(|identity| (identity.addresses, identity.told) = (Some(now), None));
    }

    /// Tracks leadership. Exits the process if Raft stops unexpectedly, so that a node without Raft
    /// does not look alive.
    async fn watch_raft(self: Arc<Self>, core: Arc<Core>, on_change: impl Fn()) {
        core.run_leadership(on_change).await;
        let state = core.raft.metrics().borrow_watched().running_state.clone();
        if let Err(error) = state
            && !self.stopped.current()
            && !self.stopping.current()
        {
            (self.setup.fatal)(
                crate::exit_code::PANIC,
                &format!("raft has stopped: {error}"),
            );
        }
    }
}

/// A leader that runs out of space transfers leadership, once: the next may have more.
async fn watch_disk(core: Arc<Core>) {
    core.disk
        .run(&core.machine, &core.log, &*core.env.workers, || {
            core.step_down()
        })
        .await;
}
