//! The read-only HTTP listener: probes, metrics and the status page. It never serves keys or values.

mod exposition;
mod metrics;
mod routes;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::routes::Routes;
use crate::config::NodeConfig;
use crate::env::{self, DescriptorBudget, Listener, Stream};
use crate::node::Node;
use crate::server::RespServer;
use crate::tls::Tls;

/// Leaves room for the cookies that a browser has from other ports of the same host.
const HEADER_BYTES_MAX: usize = 32 << 10;

/// The time for a TLS handshake and for a request's headers, which also ends an idle connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection takes no more requests after this long. That also ends one that does not read.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

/// Serves HTTP on at least one listener until the future is dropped.
pub fn serve(
    node: Node,
    server: RespServer<Node>,
    config: &NodeConfig,
    tls: Option<Arc<Tls>>,
    listeners: Vec<Box<dyn Listener>>,
) -> impl Future<Output = ()> + use<> {
    let scheme = if config.values.http_tls {
        "https"
    } else {
        "http"
    };
    let url = format!("{scheme}://{}/", listeners[0].local_addr());
    tracing::info!(%url, "serving the status page");
    let authenticates = config.values.http_authenticates();
    accept(
        Routes {
            node,
            server,
            authenticates,
        },
        tls,
        listeners,
    )
}

async fn accept(routes: Routes, tls: Option<Arc<Tls>>, mut listeners: Vec<Box<dyn Listener>>) {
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
        let served = serve_connection(routes.clone(), tls.clone(), stream, addr);
        connections.push_back(env::spawn(served));
    }
}

async fn serve_connection(routes: Routes, tls: Option<Arc<Tls>>, mut stream: Stream, addr: String) {
    if let Some(tls) = tls {
        let handshake = timeout(REQUEST_TIMEOUT, tls.accept_http(stream)).await;
        match handshake.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(accepted) => stream = accepted,
            Err(error) => return tracing::debug!(client = %addr, %error, "HTTPS handshake failed"),
        }
    }
    let (routes, addr) = (&routes, &addr);
    let service = service_fn(|request| async move {
        Ok::<_, Infallible>(routes.respond(&request.into_parts().0, addr).await)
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
