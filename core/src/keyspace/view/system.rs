//! Reads of the cluster's metadata, which is outside all databases.

use bytes::Bytes;

use super::View;
use crate::keyspace::{Failure, encoding};
use crate::storage::{Flow, starting_at};

impl View<'_> {
    /// The cluster metadata stored under `name`.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn system(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let mut value = None;
        self.read()
            .get(encoding::system_key(name).as_slice(), &mut |bytes| {
                value = Some(Bytes::copy_from_slice(bytes));
            })?;
        Ok(value)
    }

    /// The metadata values whose names begin with `prefix`, in the order of their names.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn systems(&self, prefix: &str) -> Result<Vec<(String, Bytes)>, Failure> {
        self.systems_at_most(prefix, usize::MAX)
    }

    /// The first `max` of them.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn systems_at_most(
        &self,
        prefix: &str,
        max: usize,
    ) -> Result<Vec<(String, Bytes)>, Failure> {
        let mut found = Vec::new();
        self.scan_systems(prefix, &mut |name, value| {
            if found.len() == max {
                return Flow::Stop;
            }
            found.push((name.to_owned(), Bytes::copy_from_slice(value)));
            Flow::Continue
        })?;
        Ok(found)
    }

    pub(crate) fn scan_systems(
        &self,
        prefix: &str,
        out: &mut dyn FnMut(&str, &[u8]) -> Flow,
    ) -> Result<(), Failure> {
        let from = encoding::system_key(prefix);
        let range = starting_at(from.as_slice());
        self.read().scan(range, &mut |key, value| {
            if !key.starts_with(from.as_slice()) {
                return Flow::Stop;
            }
            out(
                &String::from_utf8_lossy(&key[encoding::SYSTEM_PREFIX.len()..]),
                value,
            )
        })?;
        Ok(())
    }
}
