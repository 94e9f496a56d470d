//! The settings of the HTTP listener.

use super::{ConfigError, NodeConfig, Values, is_loopback};

impl NodeConfig {
    /// The address to listen on for HTTP, if any.
    pub fn http_addr(&self) -> Option<&str> {
        self.values.http_addr.as_deref()
    }
}

impl Values {
    /// Whether HTTP requests need credentials.
    pub(crate) fn http_authenticates(&self) -> bool {
        !self.insecure_http
            && self
                .http_addr
                .as_ref()
                .is_some_and(|addr| !is_loopback(addr))
    }

    /// ACL users do not replace the password here: a node has none until it has joined.
    pub(super) fn check_http(&self) -> Result<(), ConfigError> {
        match &self.http_addr {
            Some(addr) if self.http_authenticates() && self.requirepass.is_none() => {
                Err(ConfigError(format!(
                    "http-addr {addr} can be reached from elsewhere, and there is no password; set \
                     --requirepass, or --insecure-http to serve it without authentication"
                )))
            }
            _ => Ok(()),
        }
    }
}
