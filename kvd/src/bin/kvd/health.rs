//! `kvd health`: a node's probes, for containers without an HTTP client. It needs no login.

use std::io::{self, Read as _, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use kvd::exit;

use crate::Failed;
use crate::client::{Endpoint, node_access, path_variable};
use crate::output::{printable, say};

/// Longer than a node takes to ask all members twice.
const TIMEOUT: Duration = Duration::from_secs(8);

const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// A node that misses this many answers in a row does nothing for the quorum either.
const MISSED_ANSWERS_MAX: u32 = 3;

const RESPONSE_BYTES_MAX: u64 = 16 << 10;

#[derive(Debug, clap::Args)]
pub(crate) struct HealthFlags {
    /// HTTP address of the node [env: KVD_HTTP_ADDR]
    #[arg(long, value_name = "HOST:PORT")]
    http_addr: Option<String>,
    /// The node's TOML file or redis.conf, for its HTTP address and TLS [env: KVD_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Wait until the cluster can keep its quorum without this node, and take its one grant to stop
    #[arg(long)]
    wait_to_stop: bool,
    /// With --wait-to-stop: also return once every voter waits with this flag or has stopped with it
    #[arg(long, requires = "wait_to_stop")]
    or_all: bool,
}

pub(crate) fn run(flags: &HealthFlags) -> Result<(), Failed> {
    let usage = |error| Failed::new(exit::USAGE, error);
    let node = node_access(flags.config.as_deref(), flags.http_addr.is_none()).map_err(usage)?;
    let (addr, tls) = node.http.unzip();
    let addr = flags.http_addr.clone().or(addr).ok_or_else(|| {
        Failed::new(exit::USAGE, "no HTTP address is configured").with_hint(Some(
            "pass the same --http-addr to the node and to this command",
        ))
    })?;
    let mut endpoint = Endpoint::new(&addr);
    if tls == Some(true) {
        let variables = ["KVD_TLS_CA_CERT_FILE", "KVD_TLS_CERT_FILE"].map(path_variable);
        let ca = variables
            .into_iter()
            .flatten()
            .next()
            .or(node.tls_ca_cert_file);
        endpoint = endpoint
            .with_tls(ca.as_deref(), None, None, None)
            .map_err(usage)?;
    }
    // Docker takes 1 for unhealthy, and reserves other codes.
    let unhealthy =
        |reason: &str| Failed::new(exit::NO_QUORUM, printable(&format!("{addr}: {reason}")));
    if flags.wait_to_stop {
        wait_to_stop(&endpoint, flags.or_all).map_err(|error| unhealthy(&error.to_string()))?;
        say!("the node can stop");
        return Ok(());
    }
    let refusal = probe(&endpoint, "/readyz").map_err(|error| unhealthy(&error.to_string()))?;
    if let Some(reason) = refusal {
        return Err(unhealthy(&reason));
    }
    say!("ready");
    Ok(())
}

fn wait_to_stop(endpoint: &Endpoint, or_all: bool) -> io::Result<()> {
    let (mut missed, mut has_reported) = (0, false);
    loop {
        match ask_to_stop(endpoint, or_all) {
            Ok(None) => return Ok(()),
            Ok(Some(reason)) => {
                missed = 0;
                if !std::mem::replace(&mut has_reported, true) {
                    say!("waiting: {}", printable(&reason));
                }
            }
            Err(error) if missed + 1 == MISSED_ANSWERS_MAX => return Err(error),
            Err(_) => missed += 1,
        }
        #[expect(clippy::disallowed_methods, reason = "polls another process")]
        std::thread::sleep(ASK_AGAIN_AFTER);
    }
}

/// Why the node must stay; `None` if it has the grant to stop.
fn ask_to_stop(endpoint: &Endpoint, or_all: bool) -> io::Result<Option<String>> {
    let path = "/v1/stop-grant";
    // A node of release 0.6.0 ignores the query.
    let query = if or_all { "?or-all" } else { "" };
    let response = ask(endpoint, "POST", &format!("{path}{query}"))?;
    if response.split(' ').nth(1) == Some("405") {
        // A node of release 0.5.0 has no grants.
        return probe(endpoint, "/stopz");
    }
    refusal_in(&response, path)
}

/// Why the probe fails; `None` if it passes.
fn probe(endpoint: &Endpoint, path: &str) -> io::Result<Option<String>> {
    refusal_in(&ask(endpoint, "GET", path)?, path)
}

fn refusal_in(response: &str, path: &str) -> io::Result<Option<String>> {
    let body = response.split_once("\r\n\r\n").map(|(_, body)| body.trim());
    match (response.split(' ').nth(1), body) {
        (Some("200"), Some(_)) => Ok(None),
        (Some("503"), Some(reason)) => Ok(Some(reason.to_owned())),
        (Some("403"), Some(reason)) => Err(io::Error::other(reason.to_owned())),
        _ => Err(io::Error::other(format!(
            "this is not a node's HTTP port, or it has no {path}"
        ))),
    }
}

fn ask(endpoint: &Endpoint, method: &str, path: &str) -> io::Result<String> {
    let mut stream = endpoint.connect(TIMEOUT)?.into_stream();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: {endpoint}\r\nConnection: close\r\n\r\n"
    )?;
    stream.flush()?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}
