//! The flags and variables that tell a subcommand how to reach a node.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use kvd::config::{self, ConfigError, Sources, reachable};

use super::Endpoint;

/// The variables from which a node takes its client address.
const ADDRESS_VARIABLES: &[&str] = &[
    "KVD_ADDR",
    "KVD_BIND",
    "KVD_PORT",
    "KVD_TLS_ADDR",
    "KVD_TLS_PORT",
];

const HEADING: &str = "Connection";

/// How to reach a running node.
// The variables are the node's own, and clap does not read them: a flag must override the variable
// of its alternative, and a node's TLS files must not turn TLS on for its plain port.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct ConnectFlags {
    /// Client address of any member, or a redis:// or rediss:// URL [env: KVD_ADDR, KVD_BIND,
    /// KVD_PORT, KVD_TLS_ADDR, KVD_TLS_PORT] [default: localhost:6379]
    #[arg(long, value_name = "HOST:PORT", help_heading = HEADING)]
    pub(crate) addr: Option<String>,
    /// ACL user to authenticate as
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub(crate) user: Option<String>,
    /// Password [env: KVD_REQUIREPASS]
    #[arg(long, visible_alias = "requirepass", alias = "pass", help_heading = HEADING)]
    pub(crate) password: Option<String>,
    /// File with the password [env: KVD_REQUIREPASS_FILE]
    #[arg(long, alias = "requirepass-file", value_name = "FILE", conflicts_with = "password", help_heading = HEADING)]
    pub(crate) password_file: Option<PathBuf>,
    /// Connect with TLS; the other --tls flags imply it
    #[arg(long, help_heading = HEADING)]
    pub(crate) tls: bool,
    /// CAs that verify the node [env: KVD_TLS_CA_CERT_FILE] [default: the system's]
    #[arg(long, alias = "cacert", value_name = "FILE", help_heading = HEADING)]
    pub(crate) tls_ca_cert_file: Option<PathBuf>,
    /// Client certificate [env: KVD_TLS_CERT_FILE]
    #[arg(long, alias = "cert", value_name = "FILE", help_heading = HEADING)]
    pub(crate) tls_cert_file: Option<PathBuf>,
    /// Private key of the client certificate [env: KVD_TLS_KEY_FILE]
    #[arg(long, alias = "key", value_name = "FILE", help_heading = HEADING)]
    pub(crate) tls_key_file: Option<PathBuf>,
    /// Name that the node's certificate must have, as behind a tunnel [default: the host]
    #[arg(long, alias = "sni", value_name = "NAME", help_heading = HEADING)]
    pub(crate) tls_server_name: Option<String>,
}

impl ConnectFlags {
    /// Combines the flags with the environment, and reads the files that they name.
    pub(crate) fn endpoint(&self) -> Result<Endpoint, ConfigError> {
        let files = [
            &self.tls_ca_cert_file,
            &self.tls_cert_file,
            &self.tls_key_file,
        ];
        let tls =
            self.tls || self.tls_server_name.is_some() || files.iter().any(|file| file.is_some());
        let (endpoint, tls) = match &self.addr {
            Some(url) if url.contains("://") => (Endpoint::from_url(url)?, tls),
            Some(addr) => (Endpoint::new(addr), tls),
            None => local_node(tls)?,
        };
        let endpoint = endpoint.or_login(self.user.as_deref(), self.password()?.as_deref());
        if !tls && !endpoint.is_tls() {
            return Ok(endpoint);
        }
        let [ca, cert, key] = files.map(Clone::clone);
        let ca = ca.or_else(|| path_variable("KVD_TLS_CA_CERT_FILE"));
        let cert = cert.or_else(|| path_variable("KVD_TLS_CERT_FILE"));
        let key = key.or_else(|| path_variable("KVD_TLS_KEY_FILE"));
        endpoint.with_tls(
            ca.as_deref(),
            cert.as_deref(),
            key.as_deref(),
            self.tls_server_name.as_deref(),
        )
    }

    fn password(&self) -> Result<Option<String>, ConfigError> {
        let (password, file) = match (self.password.clone(), self.password_file.clone()) {
            (None, None) => (
                std::env::var("KVD_REQUIREPASS").ok(),
                path_variable("KVD_REQUIREPASS_FILE"),
            ),
            flags => flags,
        };
        match password.filter(|password| !password.is_empty()) {
            Some(password) => Ok(Some(password)),
            None => file.as_deref().map(read_password).transpose(),
        }
    }
}

/// Reads a password file, and prints any warning about it to standard error.
pub(crate) fn read_password(path: &Path) -> Result<String, ConfigError> {
    let (password, warning) = config::read_password(path)?;
    if let Some(warning) = warning {
        // A closed standard error must not stop the subcommand.
        let _ = writeln!(io::stderr(), "warning: {warning}");
    }
    Ok(password)
}

/// Where a node that was started with this process's environment listens, and whether to use TLS.
fn local_node(wants_tls: bool) -> Result<(Endpoint, bool), ConfigError> {
    let mut sources = Sources::default();
    sources.read_environment(
        std::env::vars_os().filter(|(name, _)| ADDRESS_VARIABLES.iter().any(|known| name == known)),
    );
    let (addr, tls) = sources.client_addr(wants_tls)?;
    Ok((Endpoint::new(&reachable(&addr, "localhost:0")), tls))
}

fn path_variable(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(PathBuf::from)
}
