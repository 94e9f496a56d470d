//! JSON documents. The payload of a record is the document's compact text, and is never chunked.

use crate::keyspace::{Failure, Kind, View};

impl View<'_> {
    /// Calls `read` with the text of the document at `key`, if there is one. `read` must not use the
    /// view. Fails with `WrongType`.
    pub(crate) fn document<T>(
        &self,
        key: &[u8],
        mut read: impl FnMut(&[u8]) -> T,
    ) -> Result<Option<T>, Failure> {
        let found = self.record(key, &mut |header, payload| match header.meta.kind {
            Kind::Json => Ok(read(payload)),
            _ => Err(Failure::WrongType),
        })?;
        found.transpose()
    }
}
