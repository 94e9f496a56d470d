//! The released ways to start a node.

use std::sync::Arc;

use super::settings::{Settings, Subset as _, Tuning, released};
use crate::config::Values;
use crate::data_dir::DataDir;
use crate::env::{Env, Listener, NodeScope};
use crate::node::{Components, Node, OnFatal, OpenEngine, OpenLog, StartError};
use crate::raft::transport;

/// A node's settings and components.
pub struct Parts {
    /// Its settings.
    pub settings: Settings,
    /// Its locked data directory.
    pub dir: DataDir,
    /// Its environment.
    pub doors: Env,
    /// Raft's runtime, which nothing else may block.
    pub raft_runtime: tokio::runtime::Handle,
    /// The runtime for everything else.
    pub io_runtime: tokio::runtime::Handle,
    /// The state shared by its tasks.
    pub scope: Arc<NodeScope>,
    /// Opens its engine.
    pub open_engine: OpenEngine,
    /// Opens its log.
    pub open_log: OpenLog,
    /// Proves and checks the cluster's secret.
    pub auth: Arc<dyn transport::Auth>,
    /// Called when it cannot continue.
    pub fatal: OnFatal,
}

impl Node {
    /// Starts a node: recovers the log and the state, bootstraps a cluster of one if the directory
    /// is new, and serves peers on `listener`.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub async fn start(parts: Parts, listener: Box<dyn Listener>) -> Result<Self, StartError> {
        Self::start_tuned(parts, Tuning::default(), listener).await
    }

    /// [`start`](Self::start) with other than the default tuning.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub async fn start_tuned(
        parts: Parts,
        tuning: Tuning,
        listener: Box<dyn Listener>,
    ) -> Result<Self, StartError> {
        let settings = parts.settings.over(tuning.over(Values::default()));
        let components = Components {
            dir: parts.dir,
            env: parts.doors,
            raft_runtime: parts.raft_runtime,
            watchdog_runtime: parts.io_runtime.clone(),
            io_runtime: parts.io_runtime,
            scope: parts.scope,
            open_engine: parts.open_engine,
            open_log: parts.open_log,
            auth: parts.auth,
            fatal: parts.fatal,
        };
        Self::launch(components, settings, listener).await
    }

    /// The tuning that the node was started with.
    pub fn tuning(&self) -> &Tuning {
        let (place, settings) = self.released_settings();
        &released(place, settings).1
    }
}
