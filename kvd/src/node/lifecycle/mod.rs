//! A node's way into and out of clusters: its start, bootstrap, adoption, removal and stop.

mod adoption;
mod bootstrap;
mod gate;
mod opener;
mod quarantine;
mod startup;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwapOption, Guard};
use kvd_core::crash_point;
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use tokio::sync::{Mutex, watch};

use self::gate::PeerGate;
use self::opener::Opener;
use self::quarantine::Quarantine;
use self::startup::Running;
use super::core::Core;
use super::error::StartError;
use super::services::{Resources, Services};
use super::setup::{Components, Setup};
use super::timeouts::transport_limits;
use crate::config::Values;
use crate::data_dir::{Identity, Stage};
use crate::env::Listener;
use crate::env::Watched as _;
use crate::outcome;
use crate::raft::transport;

/// Owns the running member, and replaces it when the node changes clusters.
pub(super) struct Lifecycle {
    pub(super) setup: Setup,
    pub(super) resources: Resources,
    opener: Opener,
    quarantine: Quarantine,
    /// `None` while the node belongs to no cluster or is being adopted by one.
    running: std::sync::Mutex<Option<Running>>,
    /// The parts of `running`. Every request loads them, so that must write no shared memory.
    services: ArcSwapOption<Services>,
    /// Gives the transport access to Raft.
    slot: transport::RaftSlot,
    /// A client's batch may have been proposed, so no other cluster may adopt the node.
    used: AtomicBool,
    /// Serializes lifecycle changes.
    changing: Mutex<()>,
    /// A graceful stop has been requested.
    pub(super) stopping: watch::Sender<bool>,
    /// Raft has stopped, or is about to.
    stopped: watch::Sender<bool>,
}

impl Lifecycle {
    pub(super) fn new(parts: Components, settings: Values) -> Self {
        Lifecycle {
            quarantine: Quarantine::load(parts.dir.path()),
            resources: Resources::new(parts.dir, &settings),
            opener: Opener::new(parts.open_engine, parts.open_log),
            setup: Setup {
                settings,
                released: Default::default(),
                env: parts.env,
                scope: parts.scope,
                raft_runtime: parts.raft_runtime,
                io_runtime: parts.io_runtime,
                watchdog_runtime: parts.watchdog_runtime,
                auth: parts.auth,
                fatal: parts.fatal,
            },
            running: Default::default(),
            services: ArcSwapOption::empty(),
            slot: transport::RaftSlot::default(),
            used: AtomicBool::new(false),
            changing: Mutex::new(()),
            stopping: watch::Sender::new(false),
            stopped: watch::Sender::new(false),
        }
    }

    /// Opens the member if the node is one, and lets `handler` answer the peers on `listener`.
    pub(super) async fn start(
        self: &Arc<Self>,
        listener: Box<dyn Listener>,
        handler: Arc<dyn transport::RequestHandler>,
    ) -> Result<(), StartError> {
        if self.identity().addresses.is_none() {
            let addresses = self.setup.settings.addresses();
            self.resources
                .dir
                .lock()
                .update(|identity| identity.addresses = Some(addresses))?;
        }
        let identity = self.identity();
        crash_point!("addresses_noted");
        let member_of_one = identity.cluster != 0 && identity.stage != Stage::Removed;
        if let Some(reason) = self.quarantine.reason() {
            tracing::error!("{reason}");
        } else if member_of_one {
            self.open().await?;
        } else {
            let then = match identity.stage {
                Stage::Removed => "it was removed from its cluster; start it on an empty directory",
                _ => "it serves nothing until it joins one",
            };
            tracing::warn!("this node belongs to no cluster: {then}");
        }
        self.serve_peers(listener, handler);
        if identity.stage == Stage::Joining && !self.setup.settings.join_through.is_empty() {
            let members = self.setup.settings.join_through.clone();
            self.spawn_io(self.clone().ask_to_join(members));
        } else if identity.stage == Stage::Joining
            && !self.setup.settings.bootstrap_peers.is_empty()
        {
            let members = self.setup.settings.bootstrap_peers.clone();
            self.spawn_io(self.clone().bootstrap_with(members));
        }
        Ok(())
    }

    fn serve_peers(
        self: &Arc<Self>,
        listener: Box<dyn Listener>,
        handler: Arc<dyn transport::RequestHandler>,
    ) {
        let gate = self.gate();
        let service =
            transport::Service::new(self.context(gate.clone()), self.slot.clone(), handler, gate);
        // Serve until Raft has stopped, not only until shutdown begins: a leader that transfers
        // leadership must hear from its successor.
        let mut stopped = self.stopped.subscribe();
        // A socket is bound to the runtime that accepted it.
        self.spawn(async move {
            let stop = async {
                // The node owns the sender, so this cannot fail.
                drop(stopped.wait_for(|stopped| *stopped).await);
            };
            transport::serve(service, listener, stop).await;
        });
    }

    /// Simulates a crash: drops everything without syncing, after the tasks have ended.
    pub(super) fn abandon(&self) {
        drop(self.replace_running(None));
        self.slot.set(None);
    }

    /// Makes everything durable, and stops Raft.
    pub(super) async fn stop(&self) {
        self.stopped.send_replace(true);
        let running = self.replace_running(None);
        self.resources.scripts.running.abort_all();
        if let Some(running) = running
            && let Err(error) = running.end().await
        {
            tracing::error!(%error, "cannot sync the engine at shutdown");
        }
        // A lifecycle change may still be running.
        if let Ok(_one) = self.changing.try_lock() {
            self.resources.dir.lock().let_go();
        }
    }

    pub(super) fn identity(&self) -> Identity {
        self.resources.dir.identity()
    }

    /// `None` while the node belongs to no cluster.
    pub(super) fn services(&self) -> Option<Arc<Services>> {
        self.services.load_full()
    }

    /// As [`Self::services`], for a caller that usually ends without a wait.
    pub(super) fn borrow_services(&self) -> Guard<Option<Arc<Services>>> {
        self.services.load()
    }

    /// As [`Self::services`], with the error for a client.
    pub(super) fn serving(&self) -> Result<Arc<Services>, Reply> {
        self.services().ok_or_else(|| self.no_member())
    }

    /// The error for a client while there are no services.
    pub(super) fn no_member(&self) -> Reply {
        if let Some(reason) = self.quarantine.reason() {
            return Reply::error(format!("NOCLUSTER {reason}"));
        }
        match self.identity().stage {
            Stage::Removed => outcome::removed(),
            _ if self.stopped.current() => outcome::stopping(),
            _ => outcome::no_cluster(),
        }
    }

    pub(super) fn core(&self) -> Option<Arc<Core>> {
        self.with_core(Arc::clone)
    }

    /// Looks at the core, if there is one.
    pub(super) fn with_core<T>(&self, look: impl FnOnce(&Arc<Core>) -> T) -> Option<T> {
        let services = self.services.load();
        services.as_ref().map(|services| look(&services.core))
    }

    /// Keeps other clusters from adopting the node. Call it before [`Self::serving`]: an adoption
    /// checks the flag after it has withdrawn the member.
    pub(super) fn mark_used(&self) {
        if !self.used.load(Ordering::SeqCst) {
            self.used.store(true, Ordering::SeqCst);
        }
    }

    /// Passes the budgets to the state machine, if there is one.
    pub(super) fn impose_budgets(&self) {
        if let Some(core) = self.core() {
            self.resources.budgets().impose(&core.machine);
        }
    }

    /// Runs `work` off the Raft thread, until it ends or the node stops. It goes on without its caller.
    pub(super) async fn detached(
        &self,
        work: impl Future<Output = Result<Reply, Reply>> + Send + 'static,
    ) -> Reply {
        let mut stopped = self.stopped.subscribe();
        let task = self
            .setup
            .scope
            .spawn_on(&self.setup.io_runtime, async move {
                tokio::select! {
                    biased;
                    _ = stopped.wait_for(|stopped| *stopped) => outcome::leadership_changed(),
                    done = Box::pin(work) => done.unwrap_or_else(|error| error),
                }
            });
        task.await.unwrap_or_else(|_| outcome::leadership_changed())
    }

    /// Returns the member that has been running.
    fn replace_running(&self, next: Option<Running>) -> Option<Running> {
        let mut running = self.running.locked();
        let services = next.as_ref().map(|next| next.services.clone());
        self.services.store(services);
        std::mem::replace(&mut running, next)
    }

    fn gate(self: &Arc<Self>) -> Arc<PeerGate> {
        Arc::new(PeerGate::new(self.clone()))
    }

    fn context(&self, gate: Arc<PeerGate>) -> Arc<transport::Context> {
        let setup = &self.setup;
        Arc::new(transport::Context {
            net: setup.env.net.clone(),
            gate,
            auth: setup.auth.clone(),
            limits: transport_limits(&setup.settings),
            io: setup.io_runtime.clone(),
            raft: setup.raft_runtime.clone(),
            workers: setup.env.workers.clone(),
        })
    }
}
