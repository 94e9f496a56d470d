//! What a subcommand learns from a node's settings about how to reach it.

use std::path::PathBuf;

use super::address::{is_off, join, split};
use super::{ClientAuth, ConfigError, Sources, reachable};

/// Where a node listens, as seen from its own machine, and what it asks of a client.
#[derive(Debug, Default)]
pub struct NodeAccess {
    /// The host of the client ports.
    pub host: String,
    /// The address without TLS, unless it is off.
    pub plain_addr: Option<String>,
    /// The TLS address.
    pub tls_addr: Option<String>,
    /// The unix socket.
    pub unixsocket: Option<PathBuf>,
    /// The HTTP address, and whether it uses TLS.
    pub http: Option<(String, bool)>,
    /// `requirepass`.
    pub password: Option<String>,
    /// `requirepass-file`.
    pub password_file: Option<PathBuf>,
    /// The certificates that verify the node: its CAs, or else its own.
    pub tls_ca_cert_file: Option<PathBuf>,
    /// The node's certificate, if a client needs one.
    pub tls_cert_file: Option<PathBuf>,
    /// The key of that certificate.
    pub tls_key_file: Option<PathBuf>,
    /// Names the first line that was not understood. It may have been meant for one of the above.
    #[doc(hidden)]
    pub warning: Option<String>,
}

impl Sources {
    /// How to reach a node with these settings. Directives that a node would refuse are ignored,
    /// since its flags may have overridden them.
    #[doc(hidden)]
    pub fn node_access(self) -> Result<NodeAccess, ConfigError> {
        let merged = self.merge()?;
        let warning = merged.redis.check_understood().err().map(|error| error.0);
        let mut values = merged.values;
        values.resolve_tls_addr();
        let local = |addr: &str| reachable(addr, "localhost:0");
        let needs_certificate = values.tls_auth_clients == ClientAuth::Required;
        let host = split(&local(&join(split(&values.addr).0, 0))).0.to_owned();
        Ok(NodeAccess {
            host,
            warning,
            plain_addr: (!is_off(&values.addr)).then(|| local(&values.addr)),
            tls_addr: values.tls_addr.as_deref().map(local),
            unixsocket: values.unixsocket,
            http: (values.http_addr.as_deref()).map(|addr| (local(addr), values.http_tls)),
            password: values.requirepass,
            password_file: values.requirepass_file,
            tls_ca_cert_file: values.tls_ca_cert_file.or(values.tls_cert_file.clone()),
            tls_cert_file: values.tls_cert_file.filter(|_| needs_certificate),
            tls_key_file: values.tls_key_file.filter(|_| needs_certificate),
        })
    }
}
