//! The HTTP client under `object_store`. It gives up on a request that makes no progress, however
//! long a request takes that does.
//!
//! An upload progresses as long as the socket takes its body. The kernel's buffers, and those of a
//! proxy, then hold bytes whose progress cannot be seen, so those bytes extend the wait. The kernel
//! itself ends a connection whose peer has acknowledged nothing for 30 s.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::body::{Body, Frame};
use kvd_core::lock::Locked as _;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions};
use tokio::time::{Instant, Sleep, sleep, timeout_at};

use super::BucketLimits;
use super::client::root_cause;
use super::names::StoreNames;
use super::secrets::Secrets;

/// The unit in which an upload's progress is seen.
const FRAME_BYTES: usize = 16 << 10;

/// The slowest that buffers are assumed to drain.
const DRAIN_BYTES_PER_SECOND_MIN: u64 = 256;

/// The longest wait for buffers to drain, in multiples of [`BucketLimits::stall`].
const DRAIN_STALLS_MAX: u32 = 30;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How much of a refusal is read, and how much of it is shown.
const REFUSAL_BYTES_MAX: usize = 64 << 10;
const REFUSAL_CHARS_SHOWN: usize = 400;

/// Makes the clients for S3 and for the services that issue credentials.
#[derive(Debug)]
pub(super) struct Connector {
    ca_bundle: Option<rustls::ClientConfig>,
    /// By what differs between them: the timeout for connecting, and whether http:// is allowed.
    clients: Mutex<BTreeMap<(Duration, bool), reqwest::Client>>,
    patience: Arc<Patience>,
    secrets: Arc<Secrets>,
}

impl Connector {
    pub(super) fn new(
        limits: BucketLimits,
        ca_bundle: Option<rustls::ClientConfig>,
        secrets: Arc<Secrets>,
    ) -> Self {
        Connector {
            ca_bundle,
            clients: Mutex::default(),
            patience: Arc::new(Patience {
                limits,
                drain_bytes_per_second: limits.drain_bytes_per_second.into(),
            }),
            secrets,
        }
    }

    fn build(&self, options: &ClientOptions) -> reqwest::Result<reqwest::Client> {
        // The client uses the process's default, which an earlier call may have set.
        let _ = (**crate::tls::PROVIDER).clone().install_default();
        let agent = options.get_config_value(&Key::UserAgent);
        let mut builder = reqwest::Client::builder()
            .user_agent(agent.unwrap_or(concat!("kvd/", env!("CARGO_PKG_VERSION")).to_owned()))
            .connect_timeout(connect_timeout(options))
            .dns_resolver(StoreNames)
            .http1_only();
        if let Some(url) = options.get_config_value(&Key::ProxyUrl) {
            let excluded = options.get_config_value(&Key::ProxyExcludes);
            let excluded = excluded.and_then(|hosts| reqwest::NoProxy::from_string(&hosts));
            builder = builder.proxy(reqwest::Proxy::all(url)?.no_proxy(excluded));
        }
        if let Some(pem) = options.get_config_value(&Key::ProxyCaCertificate) {
            builder = builder.tls_certs_merge([reqwest::Certificate::from_pem(pem.as_bytes())?]);
        }
        if is_on(options, Key::AllowInvalidCertificates) {
            builder = builder.danger_accept_invalid_certs(true);
        } else if let Some(config) = &self.ca_bundle {
            builder = builder.tls_backend_preconfigured(config.clone());
        } else if is_on(options, Key::NoSystemCertificates) {
            builder = builder.tls_certs_only([]);
        }
        builder.https_only(!is_on(options, Key::AllowHttp)).build()
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let key = (connect_timeout(options), is_on(options, Key::AllowHttp));
        let mut clients = self.clients.locked();
        let client = match clients.get(&key) {
            Some(client) => client.clone(),
            None => self
                .build(options)
                .map_err(|error| object_store::Error::Generic {
                    store: "HTTP client",
                    source: error.into(),
                })?,
        };
        clients.insert(key, client.clone());
        Ok(HttpClient::new(Service {
            client,
            patience: self.patience.clone(),
            secrets: self.secrets.clone(),
        }))
    }
}

fn is_on(options: &ClientOptions, key: Key) -> bool {
    let value = options.get_config_value(&key).unwrap_or_default();
    ["1", "true", "on", "yes", "y"].contains(&&*value.to_ascii_lowercase())
}

fn connect_timeout(options: &ClientOptions) -> Duration {
    let value = options.get_config_value(&Key::ConnectTimeout);
    let seconds = value.and_then(|text| text.strip_suffix('s')?.parse().ok());
    seconds.map_or(CONNECT_TIMEOUT, Duration::from_secs)
}

/// How long to wait for a sign of progress. It learns how slow the link is.
#[derive(Debug)]
struct Patience {
    limits: BucketLimits,
    drain_bytes_per_second: AtomicU64,
}

impl Patience {
    fn after(&self, sent_bytes: u64) -> Duration {
        let drain = sent_bytes as f64 / self.drain_bytes_per_second.load(Relaxed) as f64;
        let stall = self.limits.stall;
        stall + Duration::from_secs_f64(drain).min(stall * DRAIN_STALLS_MAX)
    }

    /// The link may be slower than assumed, so the next upload waits longer.
    fn note_stall(&self) {
        let halved = self.drain_bytes_per_second.load(Relaxed) / 2;
        (self.drain_bytes_per_second).store(halved.max(DRAIN_BYTES_PER_SECOND_MIN), Relaxed);
    }

    fn note_upload(&self, bytes: u64, took: Duration) {
        let half_speed = (bytes as f64 / took.as_secs_f64() / 2.0) as u64;
        let assumed = half_speed.min(self.limits.drain_bytes_per_second);
        self.drain_bytes_per_second.fetch_max(assumed, Relaxed);
    }
}

/// How much of a request's body the socket has taken, and when it last took some.
#[derive(Clone, Copy, PartialEq)]
struct Sent {
    bytes: u64,
    at: Instant,
}

#[derive(Debug)]
struct Service {
    client: reqwest::Client,
    patience: Arc<Patience>,
    secrets: Arc<Secrets>,
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let url = reqwest::Url::parse(&head.uri.to_string());
        let url = url.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        self.secrets.learn(&url, &head.headers);
        let mut request = reqwest::Request::new(head.method, url);
        *request.headers_mut() = head.headers;
        let response = self.send(request, body).await?;
        let (head, body) = hyper::Response::from(response).into_parts();
        let stall = self.patience.limits.stall;
        let body = HttpResponseBody::new(Watched {
            body,
            stall,
            timer: Box::pin(sleep(stall)),
            secrets: self.secrets.clone(),
        });
        let body = match head.status.is_success() {
            true => body,
            false => self.summary_of(body).await.into(),
        };
        Ok(HttpResponse::from_parts(head, body))
    }
}

impl Service {
    async fn send(
        &self,
        mut request: reqwest::Request,
        body: HttpRequestBody,
    ) -> Result<reqwest::Response, HttpError> {
        let began = Instant::now();
        let sent = Arc::new(Mutex::new(Sent {
            bytes: 0,
            at: began,
        }));
        *request.body_mut() = Some(counted(body, sent.clone()).await?);
        let progress = || *sent.locked();
        let mut response = pin!(self.client.execute(request));
        loop {
            let before = progress();
            let wait = self.patience.after(before.bytes);
            match timeout_at(before.at + wait, &mut response).await {
                Ok(Ok(response)) => {
                    if response.status().is_success() {
                        self.patience.note_upload(progress().bytes, began.elapsed());
                    }
                    return Ok(response);
                }
                Ok(Err(error)) => return Err(broken(&error, &self.secrets)),
                Err(_) if progress() != before => {}
                Err(_) => {
                    if before.bytes > 0 {
                        self.patience.note_stall();
                    }
                    return Err(stalled(wait));
                }
            }
        }
    }

    /// The reason for a refusal. The rest of S3's document repeats the request, with its token.
    async fn summary_of(&self, body: HttpResponseBody) -> String {
        let (mut chunks, mut bytes) = (body.bytes_stream(), Vec::new());
        while bytes.len() < REFUSAL_BYTES_MAX
            && let Some(Ok(chunk)) = chunks.next().await
        {
            bytes.extend_from_slice(&chunk);
        }
        let document = String::from_utf8_lossy(&bytes);
        let element = |name: &&str| {
            let (_, rest) = document.split_once(&format!("<{name}>"))?;
            Some(rest.split_once(&format!("</{name}>"))?.0)
        };
        let reasons = ["Code", "Message", "Region", "Endpoint"];
        let reasons = Vec::from_iter(reasons.iter().filter_map(element));
        let text = match reasons.is_empty() {
            true => self.secrets.redact(document.trim()),
            false => self.secrets.redact(&reasons.join(": ")),
        };
        text.chars().take(REFUSAL_CHARS_SHOWN).collect()
    }
}

/// An object's bytes as a body that notes in `sent` how much of it was taken.
async fn counted(
    mut body: HttpRequestBody,
    sent: Arc<Mutex<Sent>>,
) -> Result<reqwest::Body, HttpError> {
    if let Some(document) = body.as_bytes() {
        // It is short. Its length is not among the headers, so it cannot be a stream.
        sent.locked().bytes = document.len() as u64;
        return Ok(document.clone().into());
    }
    let mut frames = Vec::new();
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let data = frame?.into_data().unwrap_or_default();
        frames.extend(data.chunks(FRAME_BYTES).map(|chunk| data.slice_ref(chunk)));
    }
    let frames = stream::iter(frames).map(move |frame| {
        let mut sent = sent.locked();
        sent.bytes += frame.len() as u64;
        sent.at = Instant::now();
        io::Result::Ok(frame)
    });
    Ok(reqwest::Body::wrap_stream(frames))
}

/// A response's body, which fails when no bytes arrive.
struct Watched {
    body: reqwest::Body,
    stall: Duration,
    timer: Pin<Box<Sleep>>,
    secrets: Arc<Secrets>,
}

impl Body for Watched {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            ready!(self.timer.as_mut().poll(cx));
            return Poll::Ready(Some(Err(stalled(self.stall))));
        };
        let deadline = Instant::now() + self.stall;
        self.timer.as_mut().reset(deadline);
        Poll::Ready(frame.map(|frame| frame.map_err(|error| broken(&error, &self.secrets))))
    }
}

fn stalled(waited: Duration) -> HttpError {
    let text = format!("timed out: no progress for {waited:.0?}");
    HttpError::new(HttpErrorKind::Timeout, io::Error::other(text))
}

/// `object_store` logs these errors, and their kind decides whether it repeats the request.
fn broken(error: &reqwest::Error, secrets: &Secrets) -> HttpError {
    let kind = if error.is_builder() || error.is_redirect() {
        HttpErrorKind::Unknown
    } else if error.is_connect() {
        HttpErrorKind::Connect
    } else {
        // The archive's requests can all be sent twice.
        HttpErrorKind::Request
    };
    HttpError::new(kind, io::Error::other(secrets.redact(&root_cause(error))))
}
