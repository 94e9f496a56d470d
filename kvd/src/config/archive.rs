//! The settings of the continuous archive.

use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, str};

use super::syntax::Invalid;
use super::{ConfigError, Values};

/// The value of `--archive`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A local or mounted directory.
    Directory(PathBuf),
    /// An S3-compatible bucket.
    Bucket {
        /// The bucket's name.
        name: String,
        /// The folder in it, without a slash at either end.
        prefix: String,
    },
}

impl str::FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_mistyped = text.to_ascii_lowercase().starts_with("s3:");
        let bare = if is_mistyped { "" } else { "file" };
        let (scheme, rest) = text.split_once("://").unwrap_or((bare, text));
        match &*scheme.to_ascii_lowercase() {
            "file" if !rest.is_empty() => Ok(Location::Directory(rest.into())),
            "s3" => {
                let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
                if name.is_empty() || !name.chars().all(is_plain) {
                    return Err("needs a bucket's name after s3://; the server and the \
                                credentials come from the AWS_* variables"
                        .to_owned());
                }
                let prefix = object_store::path::Path::parse(prefix);
                Ok(Location::Bucket {
                    name: name.to_owned(),
                    prefix: prefix.map_err(|error| error.to_string())?.to_string(),
                })
            }
            _ => Err("must be a directory or s3://BUCKET/PREFIX; \
                      AWS_ENDPOINT_URL names a server other than Amazon's"
                .to_owned()),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => path.display().fmt(f),
            Location::Bucket { name, prefix } if prefix.is_empty() => write!(f, "s3://{name}"),
            Location::Bucket { name, prefix } => write!(f, "s3://{name}/{prefix}"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ArchiveSettings {
    pub(crate) location: Location,
    pub(crate) lag_max: Duration,
    pub(crate) retention: Duration,
    pub(crate) base_interval: Duration,
    pub(crate) backlog_bytes_max: u64,
}

pub(super) fn parse_location(text: &str) -> Result<String, Invalid> {
    text.parse::<Location>().map_err(Invalid::Other)?;
    Ok(text.to_owned())
}

impl Values {
    pub(super) fn archive_settings(
        &self,
        warnings: &mut Vec<String>,
    ) -> Result<Option<ArchiveSettings>, ConfigError> {
        let Some(text) = &self.archive else {
            return Ok(None);
        };
        let location = text.parse().map_err(ConfigError)?;
        if matches!(&location, Location::Directory(path) if path.starts_with(&self.directory)) {
            warnings.push("the archive is in the data directory, and is lost with it".to_owned());
        }
        Ok(Some(ArchiveSettings {
            location,
            lag_max: self.archive_max_lag,
            retention: self.archive_retention,
            base_interval: self.archive_base_interval,
            backlog_bytes_max: self.archive_max_backlog,
        }))
    }
}
