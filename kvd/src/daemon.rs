//! Runs a node with its server, from the start to a graceful stop.
//!
//! [`run`] is neither generic nor `async`. A crate that awaits the node's futures compiles openraft
//! and the node a second time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvd_core::crash_point;

use crate::config::{ClientAuth, LogLevel, NodeConfig};
use crate::env::{self, Listener, Threads};
use crate::http::Site;
use crate::node::{Components, Node, StartError};
use crate::server::RespServer;
use crate::server::lobby::Lobby;
use crate::tls::Tls;

/// The time that clients get to read their last replies at shutdown.
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// The bound sockets of one setting.
pub type Listeners = Vec<Box<dyn Listener>>;

/// Everything that [`run`] needs.
pub struct Launch {
    pub components: Components,
    pub config: NodeConfig,
    pub tls: Option<Arc<Tls>>,
    pub peers: Box<dyn Listener>,
    pub ports: OpenPorts,
    /// Called when CONFIG SET changes `log-level`.
    pub set_log_level: fn(LogLevel),
}

pub struct ClientListeners {
    pub plain: Listeners,
    pub tls: Listeners,
    pub sentinel: Listeners,
}

/// The client and HTTP ports, while they answer for a node that has not started.
#[derive(Clone)]
pub struct OpenPorts {
    lobby: Arc<Lobby>,
    site: Option<Arc<Site>>,
}

impl OpenPorts {
    /// Serves them by tasks of the current runtime, since the start blocks the caller's thread.
    pub fn serve(
        config: &NodeConfig,
        tls: Option<&Arc<Tls>>,
        clients: ClientListeners,
        http: Option<Listeners>,
    ) -> Self {
        let lobby = Lobby::new(config);
        clients.serve(&lobby, config, tls);
        let site = http.map(|listeners| Site::serve(config, tls.cloned(), listeners));
        OpenPorts { lobby, site }
    }

    /// Until the node has started, data commands get LOADING instead of waiting for it.
    pub fn begin_import(&self) {
        self.lobby.begin_import();
    }
}

/// The process around a node: its signals, its log and its supervisor.
pub trait Process {
    /// The node has started, and no client has had a reply yet.
    fn started(&mut self) -> io::Result<()>;
    /// Clients are being served.
    fn accepting(&self);
    /// Ends when the process is asked to stop.
    fn stop_requested(&self) -> LocalBoxFuture<'_, ()>;
    /// A graceful stop has begun.
    fn stopping(&self);
}

/// Why [`run`] has ended without a request to stop.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Start(#[from] StartError),
    /// From [`Process::started`].
    #[error(transparent)]
    Process(io::Error),
    #[error("cannot create the configured users: {0}")]
    Users(String),
}

/// Blocks until the node has stopped, on SHUTDOWN or at the request of `process`.
pub fn run(launch: Launch, process: &mut dyn Process) -> Result<(), Error> {
    let runtime = launch.components.io_runtime.clone();
    runtime.block_on(serve(launch, process))
}

async fn serve(launch: Launch, process: &mut dyn Process) -> Result<(), Error> {
    let Launch {
        components,
        mut config,
        tls,
        ..
    } = launch;
    let env = components.env.clone();
    let name = components.dir.identity().name.clone();
    let OpenPorts { lobby, site } = launch.ports;
    let client_addrs = open_addrs(&config);
    let node = Node::launch(components, config.values.clone(), launch.peers).await?;
    config.set_name(name);
    let server = RespServer::new(node.clone(), config.reported(), env, launch.set_log_level);
    if let Some(tls) = tls {
        server.attach_tls(tls.clone());
        env::spawn(tls.watch(Arc::new(Threads)));
    }
    server.start_background_tasks().await;
    process.started().map_err(Error::Process)?;
    if let Some(site) = site {
        site.open(node.clone(), server.clone());
    }
    // Clients that come before the users exist wait in the lobby.
    let accept = async {
        server.create_first_users(&config).await?;
        server.remove_aof_for_redis().await;
        server.warn_if_open(&client_addrs);
        lobby.open(server.clone());
        tracing::info!("Ready to accept connections");
        process.accepting();
        std::future::pending::<Result<(), String>>().await
    };
    let mut shutdown = node.stopping();
    let result = tokio::select! {
        biased;
        failed = accept => failed.map_err(Error::Users),
        () = process.stop_requested() => Ok(()),
        _ = shutdown.wait_for(|stop| *stop) => Ok(()),
    };
    if result.is_ok() {
        tracing::info!("stopping");
        process.stopping();
        node.shutdown();
    }
    stop(&node, &server).await;
    // Clients that sent SHUTDOWN must stay connected until the process exits.
    std::mem::forget(server);
    result
}

/// The TCP addresses at which a client needs no certificate.
fn open_addrs(config: &NodeConfig) -> Vec<String> {
    let values = &config.values;
    let tls_addr = values.tls_addr.as_deref();
    let tls_addr = tls_addr.filter(|_| values.tls_auth_clients != ClientAuth::Required);
    let mut addrs = Vec::new();
    for addr in config.plain_addr().into_iter().chain(tls_addr) {
        addrs.push(addr.to_owned());
        addrs.extend(values.other_addrs(addr).into_iter().map(|(addr, _)| addr));
    }
    addrs
}

async fn stop(node: &Node, server: &RespServer) {
    // Transfer leadership while peers are still connected, so that requests in flight reach the new
    // leader.
    crash_point!("stop_begun");
    node.flush_archive().await;
    node.step_down().await;
    crash_point!("stop_stepped_down");
    server.stop();
    let drained = tokio::time::timeout(DRAIN_TIME, async {
        while server.connected() > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    if drained.await.is_err() {
        tracing::warn!(
            connections = server.connected(),
            "closing connections that did not drain"
        );
    }
    crash_point!("stop_drained");
    node.flush_archive().await;
    server.save_for_redis().await;
    node.stop().await;
    crash_point!("stop_after");
    tracing::info!("bye");
}

impl ClientListeners {
    fn serve(self, lobby: &Arc<Lobby>, config: &NodeConfig, tls: Option<&Arc<Tls>>) {
        if let Some(tls) = tls {
            for listener in self.tls {
                env::spawn(lobby.clone().serve(listener, Some(tls.clone()), false));
            }
        }
        for listener in self.sentinel {
            let tls = tls.filter(|_| config.values.sentinel_tls).cloned();
            env::spawn(lobby.clone().serve(listener, tls, true));
        }
        for listener in self.plain {
            env::spawn(lobby.clone().serve(listener, None, false));
        }
    }
}
