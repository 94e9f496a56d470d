//! JSON documents. A document is stored as its compact text, and always written whole.

use crate::keyspace::{Failure, Kind, View};

impl View<'_> {
    /// Calls `read` with the text of the document at `key`, if there is one. `read` must not use the
    /// view. Fails with `WrongType`.
    pub(crate) fn document<T>(
        &self,
        key: &[u8],
        mut read: impl FnMut(&[u8]) -> T,
    ) -> Result<Option<T>, Failure> {
        self.whole_value(key, Kind::Json, |text| read(&text))
    }
}
