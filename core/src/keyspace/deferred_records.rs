//! Lets a pass over all records read their pages too.
//!
//! A scan's callback cannot read pages, so the scan has to stop for them. A new scan reads a chunk of
//! every delta, which costs far more than a value of a few kilobytes. So one stop serves many records.

use super::View;
use super::encoding::Place;
use super::record::Header;
use crate::storage::{Flow, continue_if};

/// About the memory of a copy beside its key and payload. It decides where a digest's scan stops, which
/// every member must count alike.
const RECORD_OVERHEAD_BYTES: usize = 192;

pub(super) struct DeferredRecord {
    pub(super) place: Place,
    pub(super) key: Vec<u8>,
    pub(super) header: Header,
    pub(super) payload: Vec<u8>,
}

impl DeferredRecord {
    /// Where a scan goes on after this record.
    pub(super) fn successor(&self) -> (Place, Vec<u8>) {
        (self.place, [&self.key[..], &[0]].concat())
    }
}

/// Copies of a scan's records, from the first one with pages on.
pub(super) struct DeferredRecords {
    records: Vec<DeferredRecord>,
    /// The size of the copies and of their pages.
    bytes: u64,
}

impl DeferredRecords {
    pub(super) fn new() -> Self {
        DeferredRecords {
            records: Vec::new(),
            bytes: 0,
        }
    }

    /// Whether the scan's next record must be deferred, because of its pages or to keep the order.
    pub(super) fn must_take(&self, header: &Header) -> bool {
        header.layout.pages.is_some() || !self.records.is_empty()
    }

    /// Defers a record. The scan is to stop once they all have `bytes_max`, with their pages.
    pub(super) fn push(
        &mut self,
        place: Place,
        key: &[u8],
        header: &Header,
        payload: &[u8],
        bytes_max: u64,
    ) -> Flow {
        let copy_bytes = RECORD_OVERHEAD_BYTES + key.len() + payload.len();
        self.bytes += copy_bytes as u64 + header.page_bytes;
        self.records.push(DeferredRecord {
            place,
            key: key.to_vec(),
            header: *header,
            payload: payload.to_vec(),
        });
        continue_if(self.bytes < bytes_max)
    }

    pub(super) fn last(&self) -> Option<&DeferredRecord> {
        self.records.last()
    }

    /// The records in their order. On a slow engine, their first pages are read in parallel.
    pub(super) fn iter(&self, view: &View<'_>) -> impl Iterator<Item = &DeferredRecord> {
        view.reading_ahead(&self.records, |view, record| {
            view.warm_pages_of(&record.header)
        })
    }
}
