//! Maps requests to responses.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use prometheus_client::encoding::prometheus_text;

use super::metrics;
use crate::env;
use crate::node::Node;
use crate::server::RespServer;

pub(super) type Response = hyper::Response<String>;

/// The only path that changes anything. A grant stops nothing, so it needs no login, like the probes.
const STOP_GRANT: &str = "/v1/stop-grant";

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The files of the status page: path, content type and content.
const PAGE: [(&str, &str, &str); 7] = [
    (
        "/",
        "text/html; charset=utf-8",
        include_str!("page/index.html"),
    ),
    ("/style.css", "text/css", include_str!("page/style.css")),
    ("/main.js", SCRIPT, include_str!("page/main.js")),
    ("/dom.js", SCRIPT, include_str!("page/dom.js")),
    ("/format.js", SCRIPT, include_str!("page/format.js")),
    ("/plots.js", SCRIPT, include_str!("page/plots.js")),
    ("/shards.js", SCRIPT, include_str!("page/shards.js")),
];

const CONTENT_POLICY: &str =
    "default-src 'self'; img-src data:; base-uri 'none'; form-action 'none'";

#[derive(Clone)]
pub(super) struct Routes {
    pub(super) node: Node,
    pub(super) server: RespServer,
    /// Whether all paths but the probes need credentials.
    pub(super) authenticates: bool,
}

impl Routes {
    pub(super) async fn respond(&self, request: &Parts, client: &str) -> Response {
        if request.uri.path() == STOP_GRANT {
            if request.method != Method::POST {
                return with_header(
                    text(StatusCode::METHOD_NOT_ALLOWED, "use POST"),
                    header::ALLOW,
                    "POST",
                );
            }
            let or_all = request.uri.query() == Some("or-all");
            return probe(self.node.grant_stop(or_all).await);
        }
        if ![Method::GET, Method::HEAD].contains(&request.method) {
            let refusal = text(StatusCode::METHOD_NOT_ALLOWED, "this port is read-only");
            return with_header(refusal, header::ALLOW, "GET, HEAD");
        }
        match request.uri.path() {
            "/livez" => probe(self.node.check_live()),
            "/readyz" => probe(self.node.check_ready().await),
            "/stopz" => probe(self.node.check_stop().await),
            _ if !self.admits(request, client).await => {
                let reason = "give the name and password of a user who may run INFO";
                let refusal = text(StatusCode::UNAUTHORIZED, reason);
                let challenge = r#"Basic realm="kvd", charset="UTF-8""#;
                with_header(refusal, header::WWW_AUTHENTICATE, challenge)
            }
            "/metrics" => {
                let metrics = metrics::render(&self.node, &self.server).await;
                content(prometheus_text::CONTENT_TYPE, metrics)
            }
            "/v1/status" => {
                let status = self.node.cluster_status().await;
                content("application/json", status.to_json() + "\n")
            }
            path => match PAGE.iter().find(|(known, ..)| *known == path) {
                Some((_, kind, file)) => content(kind, (*file).to_owned()),
                None => text(
                    StatusCode::NOT_FOUND,
                    "try /, /metrics, /livez, /readyz, /stopz or /v1/status",
                ),
            },
        }
    }

    async fn admits(&self, request: &Parts, client: &str) -> bool {
        !self.authenticates
            || match basic_credentials(request) {
                Some((user, password)) => self.server.may_observe(&user, &password, client).await,
                None => false,
            }
    }
}

fn probe(checked: Result<(), impl ToString>) -> Response {
    match checked {
        Ok(()) => text(StatusCode::OK, "ok"),
        Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, &reason.to_string()),
    }
}

/// The refusal of a request for a grant that comes from another host.
pub(super) fn refuse_remote_grant(request: &Parts, client: &str) -> Option<Response> {
    let asks_for_grant = request.method == Method::POST && request.uri.path() == STOP_GRANT;
    if !asks_for_grant || client.parse().is_ok_and(env::is_own_source) {
        return None;
    }
    let reason =
        "--local-stop-grant is set, so only the node's own host may ask for a grant to stop";
    Some(text(StatusCode::FORBIDDEN, reason))
}

/// The response to a probe while the node starts. Other requests wait.
pub(super) fn while_starting(request: &Parts) -> Option<Response> {
    match request.uri.path() {
        "/livez" | "/stopz" | STOP_GRANT => Some(text(StatusCode::OK, "ok")),
        "/readyz" => Some(text(
            StatusCode::SERVICE_UNAVAILABLE,
            "the node is starting",
        )),
        _ => None,
    }
}

/// The user and the password of RFC 7617. As in a `redis://` URL, no user means `default`.
fn basic_credentials(request: &Parts) -> Option<(Vec<u8>, Vec<u8>)> {
    let value = request.headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = value.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    let user = parts.next().filter(|user| !user.is_empty());
    Some((user.unwrap_or(b"default").to_vec(), parts.next()?.to_vec()))
}

fn content(kind: &'static str, body: String) -> Response {
    hyper::Response::builder()
        .header(header::CONTENT_TYPE, kind)
        .header(header::CACHE_CONTROL, "no-store")
        .header(header::CONTENT_SECURITY_POLICY, CONTENT_POLICY)
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .body(body)
        .expect("the headers are valid")
}

fn text(status: StatusCode, line: &str) -> Response {
    let mut response = content("text/plain; charset=utf-8", format!("{line}\n"));
    *response.status_mut() = status;
    response
}

fn with_header(mut response: Response, name: HeaderName, value: &'static str) -> Response {
    response
        .headers_mut()
        .insert(name, HeaderValue::from_static(value));
    response
}
