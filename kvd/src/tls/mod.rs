//! TLS on rustls: for a node's clients, between members, and for the subcommands.
//!
//! `files` reads PEM, `trust` and `client_auth` verify the other side, and `credentials` combines
//! them for each port. [`Tls`] holds the current credentials. The rest of the node sees only
//! [`Stream`](crate::env::Stream)s.

mod certificate;
mod client_auth;
mod credentials;
mod diagnosis;
mod dialer;
mod explain;
mod files;
mod members;
mod provider;
mod reload;
mod stream;
mod trust;
mod usage;

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;

pub(crate) use self::credentials::Credentials;
pub use self::dialer::Dialer;
pub(crate) use self::dialer::trusting_also;
pub use self::explain::{ERROR_PREFIX, explain, is_name_mismatch};
use self::files::Identity;
pub use self::members::member_net;
pub(crate) use self::provider::PROVIDER;
pub use self::reload::Tls;
use self::trust::Trust;
use crate::config::address;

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
fn server_name(addr: &str) -> io::Result<ServerName<'static>> {
    let host = address::split(addr).0;
    let without_zone = host.split('%').next().unwrap_or(host);
    ServerName::try_from(without_zone.to_owned()).map_err(|_| {
        let text = format!("{ERROR_PREFIX}{host:?} is neither a DNS name nor an IP address");
        io::Error::new(io::ErrorKind::InvalidInput, text)
    })
}
