//! Writes and frees the pages of large strings and documents. See `paged_value`.

use bytes::Bytes;

use super::Txn;
use super::records::Value;
use crate::keyspace::page_sizes::PageSizes;
use crate::keyspace::paged_value::{PagedPayload, PagedValue};
use crate::work::Work;

impl Txn<'_> {
    /// How to divide `value`, if its payload is too large for its record.
    #[inline]
    pub(super) fn page_sizes_for(&self, value: &Value<'_>) -> Option<PageSizes> {
        PageSizes::for_new_value(value.payload.len(), self.level)
            .filter(|_| value.layout.is_inline())
    }

    /// Writes `value` to new pages, or over those of the value that it replaces. Returns their id, and
    /// the payload of its record.
    pub(super) fn write_value_pages(
        &mut self,
        value: &Value<'_>,
        sizes: PageSizes,
        old: Option<PagedValue>,
    ) -> (u64, Vec<u8>) {
        let new = PagedValue {
            id: old.map_or_else(|| self.new_collection_id(), |old| old.id),
            len: value.payload.len(),
            kind: value.kind,
            sizes,
        };
        let mut page_count = 0;
        let mut tail = value.payload;
        for (number, page) in new.pages_from(0) {
            page_count += 1;
            tail = &value.payload[page.end..];
            let bytes = Bytes::copy_from_slice(&value.payload[page]);
            self.change(&new.page_key(number), Some(bytes));
        }
        if let Some(old) = old {
            self.free_value_pages(old, page_count);
        }
        let len = new.len as u64;
        (new.id, PagedPayload { len, sizes, tail }.encode())
    }

    /// Deletes the pages of `value` from the number `first` on.
    pub(super) fn free_value_pages(&mut self, value: PagedValue, first: usize) {
        /// About the memory of a deletion until its flush.
        const DELETION_BYTES: usize = 128;
        for (number, _) in value.pages_from(0).skip(first) {
            Work::Written.count(DELETION_BYTES);
            self.change(&value.page_key(number), None);
        }
    }
}
