//! The settings of the continuous archive.

use std::time::Duration;

use super::syntax::Invalid;
use super::{ConfigError, Values};
use crate::archive::Location;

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
