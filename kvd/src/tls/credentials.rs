//! Builds the rustls configurations of a node's ports from its files.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::pki_types::UnixTime;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, Error, ServerConfig};

use super::client_auth::Verifier;
use super::explain::certificate_problem;
use super::files::{Identity, file_error};
use super::trust::{CaFile, Trust};
use super::{PROVIDER, dialing, server_name};
use crate::config::{ClientAuth, ConfigError, TlsFiles, Values, is_wildcard};

/// Everything that one reading of the TLS files gave.
pub(crate) struct Credentials {
    /// The settings that they were loaded for.
    pub(super) values: Values,
    pub(super) clients: Option<Arc<ServerConfig>>,
    pub(super) http: Option<Arc<ServerConfig>>,
    pub(super) members: Option<Members>,
    /// When the first of the node's own certificates expires, and its file.
    pub(super) expiry: (UnixTime, PathBuf),
    paths: Vec<PathBuf>,
    /// The state of the files just before they were read.
    pub(super) versions: FileVersions,
}

#[derive(Clone)]
pub(super) struct Members {
    pub(super) accepting: Arc<ServerConfig>,
    pub(super) dialing: Arc<ClientConfig>,
}

/// The inode, size and change time of each file, following symbolic links.
pub(super) type FileVersions = Vec<Option<(u64, u64, i64, i64)>>;

impl Credentials {
    /// Reads and checks all files. `None` if no port uses TLS.
    pub(crate) fn load(values: &Values) -> Result<Option<Self>, ConfigError> {
        let (clients, members) = (values.client_tls_files()?, values.raft_tls_files()?);
        let http = values.http_tls_files()?;
        let paths = regular_files(clients.iter().chain(&http).chain(&members))?;
        let versions = versions(&paths);
        let clients_ca = clients.as_ref().and_then(|files| files.ca.clone());
        let is_strict = values.tls_strict_key_usage;
        let mut expiries = Vec::new();
        let mut identity = |files: &TlsFiles| {
            Identity::read(&files.cert, &files.key)
                .inspect(|identity| expiries.push((identity.expires, files.cert.clone())))
        };
        let clients = clients
            .map(|files| {
                for_clients(
                    &identity(&files)?,
                    &files,
                    values.tls_auth_clients,
                    is_strict,
                )
            })
            .transpose()?;
        let http = http
            .map(|files| for_clients(&identity(&files)?, &files, ClientAuth::No, is_strict))
            .transpose()?;
        let members = members
            .map(|files| {
                let verifies_clients = files.ca == clients_ca;
                for_members(
                    &identity(&files)?,
                    &files,
                    &values.announce_raft_addr,
                    verifies_clients,
                )
            })
            .transpose()?;
        Ok(expiries.into_iter().min().map(|expiry| Credentials {
            values: values.clone(),
            clients,
            http,
            members,
            expiry,
            paths,
            versions,
        }))
    }

    pub(super) fn versions_on_disk(&self) -> FileVersions {
        versions(&self.paths)
    }
}

/// The paths of all files. A pipe is refused, because reading it again could block for ever.
fn regular_files<'a>(
    ports: impl Iterator<Item = &'a TlsFiles>,
) -> Result<Vec<PathBuf>, ConfigError> {
    ports
        .flat_map(|files| [&files.cert, &files.key].into_iter().chain(&files.ca))
        .map(|path| match path.exists() && !path.is_file() {
            true => Err(file_error("file", path, "not a regular file")),
            false => Ok(path.clone()),
        })
        .collect()
}

fn versions(paths: &[PathBuf]) -> FileVersions {
    let version = |path: &PathBuf| {
        let file = path.metadata().ok()?;
        Some((file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
    };
    paths.iter().map(version).collect()
}

fn for_clients(
    identity: &Identity,
    files: &TlsFiles,
    auth: ClientAuth,
    is_strict: bool,
) -> Result<Arc<ServerConfig>, ConfigError> {
    let file = files.ca.as_deref().map(CaFile::read).transpose()?;
    Ok(accepting(
        identity,
        file.map(|file| Verifier::of_clients(file, auth == ClientAuth::Required, is_strict)),
    ))
}

/// Checks the node's certificate as its peers will. Otherwise a bad one would go unnoticed until
/// the next reconnection, such as during an election.
fn for_members(
    identity: &Identity,
    files: &TlsFiles,
    addr: &str,
    verifies_clients: bool,
) -> Result<Members, ConfigError> {
    let ca = files.ca.as_ref().expect("members always have a CA file");
    let chain = identity.chain();
    let trust = Arc::new(Trust::new(
        CaFile::read(ca)?,
        verifies_clients,
        chain.first(),
    ));
    let name = server_name(addr).ok().filter(|_| !is_wildcard(addr));
    if let Err(error) = trust.verify_server(&chain[0], &chain[1..], name.as_ref(), UnixTime::now())
    {
        let problem = match error {
            Error::InvalidCertificate(error) => certificate_problem(&error),
            error => format!("is invalid: {error}"),
        };
        let reason = format!(
            "it {problem}, so members that dial {addr} and trust {} would refuse it",
            ca.display()
        );
        return Err(file_error("certificate", &files.cert, reason));
    }
    Ok(Members {
        accepting: accepting(identity, Some(Verifier::of_members(trust.clone()))),
        dialing: dialing(trust, Some(identity)),
    })
}

fn accepting(identity: &Identity, verifier: Option<Verifier>) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions");
    let verifies = verifier.is_some();
    let mut config = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(Arc::new(verifier)),
        None => builder.with_no_client_auth(),
    }
    .with_cert_resolver(identity.resolver());
    if verifies {
        // A resumed session skips verification, so it could outlive the caller's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Arc::new(config)
}
