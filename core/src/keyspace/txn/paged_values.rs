//! Writes and frees the pages of large strings and documents. See `paged_value`.

use bytes::Bytes;

use super::Txn;
use super::records::Value;
use crate::keyspace::paged_value::{INLINE_VALUE_BYTES_MAX, PagedValue};
use crate::level::PAGED_VALUES_LEVEL;
use crate::work::Work;

impl Txn<'_> {
    /// Whether the payload of `value` is too large for its record.
    #[inline]
    pub(super) fn needs_pages(&self, value: &Value<'_>) -> bool {
        value.payload.len() > INLINE_VALUE_BYTES_MAX
            && value.layout.is_inline()
            && self.level >= PAGED_VALUES_LEVEL
    }

    /// Writes `value` to new pages, or over those of the value that it replaces.
    pub(super) fn write_value_pages(
        &mut self,
        value: &Value<'_>,
        old: Option<PagedValue>,
    ) -> PagedValue {
        let new = PagedValue {
            id: old.map_or_else(|| self.new_collection_id(), |old| old.id),
            len: value.payload.len(),
            kind: value.kind,
        };
        for (number, page) in value.payload.chunks(new.page_bytes()).enumerate() {
            self.change(&new.page_key(number), Some(Bytes::copy_from_slice(page)));
        }
        if let Some(old) = old {
            self.free_value_pages(old, new.page_count());
        }
        new
    }

    /// Deletes the pages of `value` from the number `first` on.
    pub(super) fn free_value_pages(&mut self, value: PagedValue, first: usize) {
        /// About the memory of a deletion until its flush.
        const DELETION_BYTES: usize = 128;
        for number in first..value.page_count() {
            Work::Written.count(DELETION_BYTES);
            self.change(&value.page_key(number), None);
        }
    }
}
