//! TLS on rustls: for a node's clients, between members, and for the subcommands.
//!
//! `files` reads PEM, `trust` and `client_auth` verify the other side, and `credentials` combines
//! them for each port. [`Tls`] holds the current credentials. The rest of the node sees only
//! [`Stream`](crate::env::Stream)s.

mod certificate;
mod client_auth;
mod credentials;
mod explain;
mod files;
mod members;
mod reload;
mod stream;
mod trust;

use std::io;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;

pub(crate) use self::credentials::Credentials;
pub use self::explain::{ERROR_PREFIX, explain};
use self::files::Identity;
pub use self::members::member_net;
pub use self::reload::Tls;
use self::trust::{CaFile, Trust};
use crate::config::{ConfigError, address};

#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but aws-lc is a far larger C build"
)]
static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// The settings of a subcommand's connections. Without `ca`, the system's CAs verify the server.
pub fn client_config(
    ca: Option<&Path>,
    cert: Option<&Path>,
    key: Option<&Path>,
) -> Result<Arc<ClientConfig>, ConfigError> {
    let trust = match ca {
        Some(ca) => Trust::new(CaFile::read(ca)?, false, None),
        None => Trust::system(),
    };
    let identity = match (cert, key) {
        (Some(cert), key) => Some(Identity::read(cert, key.unwrap_or(cert))?),
        (None, Some(_)) => return Err(ConfigError("a TLS key needs its certificate".to_owned())),
        (None, None) => None,
    };
    Ok(dialing(Arc::new(trust), identity.as_ref()))
}

fn dialing(trust: Arc<Trust>, identity: Option<&Identity>) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(trust);
    Arc::new(match identity {
        Some(identity) => builder.with_client_cert_resolver(identity.resolver()),
        None => builder.with_no_client_auth(),
    })
}

/// The name that the certificate at `HOST:PORT` must have.
pub fn server_name(addr: &str) -> io::Result<ServerName<'static>> {
    let host = address::split(addr).0;
    let without_zone = host.split('%').next().unwrap_or(host);
    ServerName::try_from(without_zone.to_owned()).map_err(|_| {
        let text = format!("{ERROR_PREFIX}{host:?} is neither a DNS name nor an IP address");
        io::Error::new(io::ErrorKind::InvalidInput, text)
    })
}
