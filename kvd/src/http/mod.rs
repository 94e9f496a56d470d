//! The HTTP listener: probes, metrics and the status page. It never serves keys or values.

mod exposition;
mod metrics;
mod routes;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::SetOnce;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};

use self::routes::{Response, Routes};
use crate::config::NodeConfig;
use crate::env::{self, DescriptorBudget, Listener, Stream};
use crate::node::Node;
use crate::server::RespServer;
use crate::server::lobby::QUIET_START;
use crate::tls::Tls;

/// Leaves room for the cookies that a browser has from other ports of the same host.
const HEADER_BYTES_MAX: usize = 32 << 10;

/// The time for a TLS handshake and for a request's headers, which also ends an idle connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection takes no more requests after this long. That also ends one that does not read.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

/// The HTTP port of a node. Until the node has started, it answers only the probes.
pub(crate) struct Site {
    routes: SetOnce<Routes>,
    authenticates: bool,
    grants_only_locally: bool,
    quiet_until: Instant,
}

impl Site {
    /// Starts to serve at least one listener.
    pub(crate) fn serve(
        config: &NodeConfig,
        tls: Option<Arc<Tls>>,
        listeners: Vec<Box<dyn Listener>>,
    ) -> Arc<Self> {
        let scheme = if config.values.http_tls {
            "https"
        } else {
            "http"
        };
        let url = format!("{scheme}://{}/", listeners[0].local_addr());
        tracing::info!(%url, "serving the status page");
        let site = Arc::new(Site {
            routes: SetOnce::new(),
            authenticates: config.values.http_authenticates(),
            grants_only_locally: config.values.local_stop_grant,
            quiet_until: Instant::now() + QUIET_START,
        });
        env::spawn(accept(site.clone(), tls, listeners));
        site
    }

    /// Serves all paths from now on.
    pub(crate) fn open(&self, node: Node, server: RespServer) {
        let routes = Routes {
            node,
            server,
            authenticates: self.authenticates,
        };
        assert!(self.routes.set(routes).is_ok(), "a node starts once");
    }

    async fn respond(&self, request: &Parts, client: &str) -> Response {
        if self.grants_only_locally
            && let Some(refusal) = routes::refuse_remote_grant(request, client)
        {
            return refusal;
        }
        if timeout_at(self.quiet_until, self.routes.wait())
            .await
            .is_err()
            && let Some(response) = routes::while_starting(request)
        {
            return response;
        }
        self.routes.wait().await.respond(request, client).await
    }
}

async fn accept(site: Arc<Site>, tls: Option<Arc<Tls>>, mut listeners: Vec<Box<dyn Listener>>) {
    let limit = DescriptorBudget::current().http_connections();
    let mut connections = VecDeque::<JoinHandle<()>>::new();
    loop {
        let accepts = listeners.iter_mut().map(|listener| listener.accept());
        let (stream, addr) = match select_all(accepts).await.0 {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept an HTTP connection");
                continue;
            }
        };
        connections.retain(|connection| !connection.is_finished());
        // Refusing the newest instead would let idle connections fail the liveness probe.
        if connections.len() >= limit
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
            drop(oldest.await);
        }
        let served = serve_connection(site.clone(), tls.clone(), stream, addr);
        connections.push_back(env::spawn(served));
    }
}

async fn serve_connection(
    site: Arc<Site>,
    tls: Option<Arc<Tls>>,
    mut stream: Stream,
    addr: String,
) {
    if let Some(tls) = tls {
        let handshake = timeout(REQUEST_TIMEOUT, tls.accept_http(stream)).await;
        match handshake.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(accepted) => stream = accepted,
            Err(error) => return tracing::debug!(client = %addr, %error, "HTTPS handshake failed"),
        }
    }
    let (site, addr) = (&site, &addr);
    let service = service_fn(|request| async move {
        Ok::<_, Infallible>(site.respond(&request.into_parts().0, addr).await)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .max_header_size(HEADER_BYTES_MAX)
        .half_close(true)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    if timeout(CONNECTION_AGE_MAX, &mut connection).await.is_err() {
        connection.as_mut().graceful_shutdown();
        // A failure concerns only the client.
        drop(timeout(REQUEST_TIMEOUT, connection).await);
    }
}
