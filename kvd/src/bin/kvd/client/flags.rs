//! The flags and variables that tell a subcommand how to reach a node.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use kvd::config::{self, ConfigError, NodeAccess, Sources};
use kvd_core::address;

use super::Endpoint;
use crate::Failed;

/// The variables from which a node takes its addresses, without `KVD_` or `KVD_DEFAULT_`.
const ADDRESS_VARIABLES: &[&str] = &[
    "ADDR",
    "BIND",
    "HTTP_ADDR",
    "HTTP_TLS",
    "PORT",
    "TLS_ADDR",
    "TLS_PORT",
    "UNIXSOCKET",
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
    /// Port, in place of the one in the address
    #[arg(long, short, help_heading = HEADING)]
    port: Option<u16>,
    /// Unix socket, in place of an address
    #[arg(long, short = 's', value_name = "PATH", conflicts_with_all = ["addr", "port"], help_heading = HEADING)]
    unixsocket: Option<PathBuf>,
    /// The node's TOML file or redis.conf, for its address, password and TLS files [env: KVD_CONFIG]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    config: Option<PathBuf>,
    /// ACL user to authenticate as
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub(crate) user: Option<String>,
    /// Password [env: KVD_REQUIREPASS]
    #[arg(long, short = 'a', visible_alias = "requirepass", alias = "pass", help_heading = HEADING)]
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
    /// Whether a flag says where the node is. The environment and the default do not count.
    pub(crate) fn names_a_node(&self) -> bool {
        self.addr.is_some()
            || self.port.is_some()
            || self.unixsocket.is_some()
            || self.config.is_some()
    }

    /// Combines the flags with the environment and the configuration file, and reads the files that they name.
    pub(crate) fn endpoint(&self) -> Result<Endpoint, Failed> {
        (self.resolve()).map_err(|error| Failed::new(kvd::exit::USAGE, error))
    }

    fn resolve(&self) -> Result<Endpoint, ConfigError> {
        let files = [
            &self.tls_ca_cert_file,
            &self.tls_cert_file,
            &self.tls_key_file,
        ];
        let tls =
            self.tls || self.tls_server_name.is_some() || files.iter().any(|file| file.is_some());
        let is_local = self.addr.is_none() && self.unixsocket.is_none();
        let node = match is_local || self.config.is_some() {
            true => node_access(self.config.as_deref(), is_local)?,
            false => NodeAccess::default(),
        };
        let (endpoint, tls) = self.locate(&node, tls)?;
        let endpoint = endpoint.or_login(self.user.as_deref(), self.password(&node)?.as_deref());
        if !tls && !endpoint.is_tls() {
            return Ok(endpoint);
        }
        let [ca, cert, key] = files.map(Clone::clone);
        let ca = ca.or_else(|| path_variable("KVD_TLS_CA_CERT_FILE"));
        let cert = cert.or_else(|| path_variable("KVD_TLS_CERT_FILE"));
        let key = key.or_else(|| path_variable("KVD_TLS_KEY_FILE"));
        let (cert, key) = match cert {
            None if key.is_none() => (node.tls_cert_file, node.tls_key_file),
            cert => (cert, key),
        };
        let ca = ca.or(node.tls_ca_cert_file);
        endpoint.with_tls(
            ca.as_deref(),
            cert.as_deref(),
            key.as_deref(),
            self.tls_server_name.as_deref(),
        )
    }

    /// Where to connect, and whether with TLS.
    fn locate(&self, node: &NodeAccess, wants_tls: bool) -> Result<(Endpoint, bool), ConfigError> {
        let local = match (&node.plain_addr, &node.tls_addr) {
            (Some(addr), _) if !wants_tls => Some(addr),
            (plain, tls) => tls.as_ref().or(plain.as_ref()),
        };
        let is_unnamed = self.addr.is_none() && self.port.is_none();
        let only_socket = node
            .unixsocket
            .as_ref()
            .filter(|_| is_unnamed && local.is_none());
        if let Some(path) = self.unixsocket.as_ref().or(only_socket) {
            let path = std::path::absolute(path)
                .map_err(|error| ConfigError(format!("unixsocket: {error}")))?;
            return Ok((Endpoint::new(&path.to_string_lossy()), false));
        }
        let mut endpoint = match &self.addr {
            Some(url) if url.contains("://") => Endpoint::from_url(url)?,
            Some(addr) => Endpoint::new(addr),
            None => Endpoint::new(local.unwrap_or(&address::join(&node.host, 0))),
        };
        if let Some(port) = self.port {
            let addr = endpoint.addr();
            let host = address::split_port(addr).map_or(addr, |(host, _)| host);
            endpoint = endpoint.at(&address::join(address::bare(host), port));
        }
        let port = |addr| address::split_port(addr).map(|(_, port)| port);
        let is_tls_port = node
            .tls_addr
            .as_deref()
            .is_some_and(|tls| port(tls) == port(endpoint.addr()));
        Ok((endpoint, wants_tls || is_tls_port))
    }

    fn password(&self, node: &NodeAccess) -> Result<Option<String>, ConfigError> {
        let flags = (self.password.clone(), self.password_file.clone());
        let variables = (
            std::env::var("KVD_REQUIREPASS")
                .ok()
                .filter(|text| !text.is_empty()),
            path_variable("KVD_REQUIREPASS_FILE"),
        );
        let configured = (node.password.clone(), node.password_file.clone());
        let mut sources = [flags, variables, configured].into_iter();
        let (password, file) = sources
            .find(|given| *given != (None, None))
            .unwrap_or_default();
        match password.filter(|password| !password.is_empty()) {
            Some(password) => Ok(Some(password)),
            None => file.as_deref().map(read_password).transpose(),
        }
    }
}

/// Reads a password file, and prints any warning about it to standard error.
pub(super) fn read_password(path: &Path) -> Result<String, ConfigError> {
    let (password, warning) = config::read_password(path)?;
    if let Some(warning) = warning {
        warn(&warning);
    }
    Ok(password)
}

fn warn(warning: &str) {
    // A closed standard error must not stop the subcommand.
    let _ = writeln!(io::stderr(), "warning: {warning}");
}

/// How to reach a node that has this configuration file. A local one also has this process's
/// environment, which may name the file.
pub(crate) fn node_access(file: Option<&Path>, is_local: bool) -> Result<NodeAccess, ConfigError> {
    let mut sources = Sources::default();
    let is_address = |name: &str| {
        let name = name
            .strip_prefix("KVD_DEFAULT_")
            .or(name.strip_prefix("KVD_"));
        is_local && name.is_some_and(|name| ADDRESS_VARIABLES.contains(&name))
    };
    let variables = std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_address));
    sources.read_environment(variables);
    // The node's own user may be the only one who can read its file.
    let inherited = path_variable("KVD_CONFIG").filter(|path| is_local && File::open(path).is_ok());
    if let Some(file) = file.or(inherited.as_deref()) {
        sources.set_file(file);
    }
    let access = sources.node_access()?;
    if let Some(warning) = &access.warning {
        warn(&format!("a line is ignored: {warning}"));
    }
    Ok(access)
}

pub(crate) fn path_variable(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(PathBuf::from)
}
