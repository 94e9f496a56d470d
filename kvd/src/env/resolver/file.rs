//! The file with the last known addresses: JSON, by host name. It is a cache, so no failure is fatal.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::name::Known;

pub(super) type Contents = BTreeMap<String, Known>;

pub(super) struct AddressFile {
    path: PathBuf,
    pub(super) saved: Contents,
    has_failed: bool,
}

impl AddressFile {
    pub(super) fn read(path: &Path) -> Self {
        let read = || io::Result::Ok(serde_json::from_slice(&std::fs::read(path)?)?);
        let saved = read().unwrap_or_else(|error| {
            if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) {
                tracing::warn!(file = %path.display(), %error, "the saved addresses are ignored");
            }
            Contents::new()
        });
        AddressFile {
            path: path.to_owned(),
            saved,
            has_failed: false,
        }
    }

    /// Replaces the file if its contents differ.
    pub(super) fn save(&mut self, contents: Contents) {
        if contents == self.saved {
            return;
        }
        let bytes = serde_json::to_vec_pretty(&contents).expect("plain data serialises");
        let outcome = crate::fs::replace_file(&self.path, &bytes);
        let had_failed = std::mem::replace(&mut self.has_failed, outcome.is_err());
        match outcome {
            Ok(()) => self.saved = contents,
            Err(_) if had_failed => {}
            Err(error) => {
                tracing::warn!(file = %self.path.display(), %error, "cannot save the addresses");
            }
        }
    }
}
