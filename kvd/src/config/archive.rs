//! The settings of the continuous archive.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, str};

use clap::builder::{StringValueParser, TypedValueParser, ValueParser, ValueParserFactory};

use super::syntax::Invalid;
use super::{ConfigError, Values};

/// Why a location with a query is refused, and the remedy.
pub(crate) const QUERY_REFUSED: &str = "takes no query: write s3://BUCKET/PREFIX, and set \
    AWS_ENDPOINT_URL for the server and the other AWS_* variables for the region and the keys";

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
                let prefix = object_store::path::Path::parse(prefix);
                // A query that is a valid folder may hold an archive, which only the store can tell.
                if name.contains('?') || rest.contains('?') && prefix.is_err() {
                    return Err(QUERY_REFUSED.to_owned());
                }
                if name.is_empty() || !name.chars().all(is_plain) {
                    return Err("needs a bucket's name after s3://; the server and the \
                                credentials come from the AWS_* variables"
                        .to_owned());
                }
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

/// A refused value for a message. A URL loses its user, password and query.
pub(super) fn without_secrets(value: &str) -> String {
    let Some((scheme, rest)) = value.split_once("://") else {
        return value.to_owned();
    };
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let place = match place.rsplit_once('@') {
        Some((_, host)) => format!("...@{host}"),
        None => place.to_owned(),
    };
    let query = if query.is_empty() { "" } else { "?..." };
    format!("{scheme}://{place}{query}")
}

/// Parses a subcommand's argument. clap's own parser would repeat a refused value in full.
#[derive(Clone)]
struct LocationParser;

impl TypedValueParser for LocationParser {
    type Value = Location;

    fn parse_ref(
        &self,
        command: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<Location, clap::Error> {
        let text = StringValueParser::new().parse_ref(command, arg, value)?;
        text.parse().or_else(|reason: String| {
            let refuse = move |_: &str| Err::<Location, _>(reason.clone());
            refuse.parse_ref(command, arg, without_secrets(&text).as_ref())
        })
    }
}

#[doc(hidden)]
impl ValueParserFactory for Location {
    type Parser = ValueParser;

    fn value_parser() -> ValueParser {
        ValueParser::new(LocationParser)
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
pub struct ArchiveSettings {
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
    pub(super) fn resolve_archive(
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
