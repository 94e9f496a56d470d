//! The released server, which takes any [`Service`].

use std::marker::PhantomData;

use super::adapter::Adapter;
use super::service::Service;
use super::settings::Subset as _;
use crate::config::{LogLevel, NodeConfig, Values};
use crate::env::{Env, Listener};
use crate::metrics::Metrics;
use crate::server::{RespServer, ServerSettings};

/// The client-facing server of one node. Cheap to clone.
pub struct Server<S>(RespServer, PhantomData<fn() -> S>);

impl<S> Clone for Server<S> {
    fn clone(&self) -> Self {
        Server(self.0.clone(), PhantomData)
    }
}

impl<S: Service> Server<S> {
    /// A server without connections. `clients_max` is reduced to [`Service::client_capacity`].
    pub fn new(service: S, settings: ServerSettings, env: Env) -> Self {
        let mut values = settings.over(service.tuning().over(Values::default()));
        values.max_entry_bytes = service.limits().value_bytes_max;
        let server = RespServer::new(Adapter(service), values, env, |_| {});
        Server(server, PhantomData)
    }

    /// Like [`new`](Self::new), with all of a node's settings for CONFIG GET to report.
    /// `set_log_level` is called when CONFIG SET changes `log-level`.
    pub fn with_config(
        service: S,
        config: &NodeConfig,
        env: Env,
        set_log_level: fn(LogLevel),
    ) -> Self {
        let (host, values) = (Adapter(service), config.reported());
        let server = RespServer::new(host, values, env, set_log_level);
        Server(server, PhantomData)
    }

    /// Stops accepting, and closes each connection after its pending replies.
    pub fn stop(&self) {
        self.0.stop();
    }

    /// The current number of connections.
    pub fn connected(&self) -> usize {
        self.0.connected()
    }

    /// The counters.
    pub fn metrics(&self) -> &Metrics {
        self.0.metrics()
    }
}

/// Serves clients of one listener until the server stops; returns when no more are accepted.
pub async fn serve<S: Service>(server: Server<S>, listener: Box<dyn Listener>) {
    server.0.serve(listener, None).await;
}
