//! The TLS settings of a subcommand's connections.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

use super::files::Identity;
use super::trust::{CaFile, Trust};
use super::{dialing, server_name};
use crate::config::ConfigError;

/// Starts TLS sessions with servers. Cheap to clone.
#[derive(Clone)]
pub struct Dialer {
    config: Arc<ClientConfig>,
    /// Sent as SNI in place of the host.
    name: Option<ServerName<'static>>,
}

impl Dialer {
    /// Without `ca`, the system's CAs verify the server. Its certificate must be for `name`, or
    /// else for the host that is dialed.
    pub fn new(
        ca: Option<&Path>,
        cert: Option<&Path>,
        key: Option<&Path>,
        name: Option<&str>,
    ) -> Result<Self, ConfigError> {
        let mut trust = match ca {
            Some(ca) => Trust::new(CaFile::read(ca)?, false, None),
            None => Trust::system(),
        };
        let identity = match (cert, key) {
            (Some(cert), key) => Some(Identity::read(cert, key.unwrap_or(cert))?),
            (None, Some(_)) => {
                return Err(ConfigError("a TLS key needs its certificate".to_owned()));
            }
            (None, None) => None,
        };
        let name = name.map(|name| kvd_core::address::bare(name).to_owned());
        trust.expected_name.clone_from(&name);
        Ok(Dialer {
            config: dialing(Arc::new(trust), identity.as_ref()),
            name: name.and_then(|name| name.try_into().ok()),
        })
    }

    /// A session with the server at `HOST:PORT`, before its handshake.
    pub fn session(&self, addr: &str) -> io::Result<ClientConnection> {
        let name = self.name.clone().map_or_else(|| server_name(addr), Ok)?;
        ClientConnection::new(self.config.clone(), name).map_err(io::Error::other)
    }
}

/// The settings of a client that trusts the certificates in `ca` as well as the system's CAs.
pub(crate) fn trusting_also(ca: &Path) -> Result<ClientConfig, ConfigError> {
    let trust = Trust::new(CaFile::read(ca)?, false, None).and_system();
    Ok(Arc::unwrap_or_clone(dialing(Arc::new(trust), None)))
}
