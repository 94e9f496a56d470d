//! The flags that tell a subcommand how to log in to a Redis that it copies from.

use std::path::{Path, PathBuf};

use kvd::config::ConfigError;

use super::Endpoint;
use super::flags::read_password;

const HEADING: &str = "Source server";

/// What a source's URL cannot say, or should not.
#[derive(Debug, clap::Args)]
pub(crate) struct SourceFlags {
    /// File with the source's password, which keeps it out of the process list
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    source_password_file: Option<PathBuf>,
    /// CAs that verify the source [default: the system's]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    source_tls_ca_cert_file: Option<PathBuf>,
    /// Client certificate for the source
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    source_tls_cert_file: Option<PathBuf>,
    /// Private key of that certificate
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    source_tls_key_file: Option<PathBuf>,
    /// Name that the source's certificate must have, as behind a tunnel [default: the host]
    #[arg(long, alias = "source-sni", value_name = "NAME", help_heading = HEADING)]
    source_tls_server_name: Option<String>,
}

impl SourceFlags {
    /// Combines the flags with the source's URL, and reads the files that they name.
    pub(crate) fn endpoint(&self, url: &str) -> Result<Endpoint, ConfigError> {
        let password = self
            .source_password_file
            .as_deref()
            .map(read_password)
            .transpose()?;
        let server = Endpoint::from_url(url)?.or_login(None, password.as_deref());
        let files = [
            &self.source_tls_ca_cert_file,
            &self.source_tls_cert_file,
            &self.source_tls_key_file,
        ];
        match (
            files.map(Option::as_deref),
            self.source_tls_server_name.as_deref(),
        ) {
            ([None, None, None], None) => Ok(server),
            ([ca, cert, key], name) => server.with_tls(ca, cert, key, name),
        }
    }
}

/// Whether a source is meant as a URL. A mistyped one must not be echoed as a file name, with its
/// password.
pub(crate) fn is_url(source: &Path) -> bool {
    let word = source.to_string_lossy();
    !source.exists() && (word.contains("://") || word.contains('@'))
}
