//! Overlaps the waits of a loop whose items each need a few reads of a slow engine.

use super::View;
use crate::keyspace::page_sizes::STRING_PAGE_BYTES;
use crate::keyspace::record::Header;
use crate::keyspace::{Failure, encoding};
use crate::storage::{Read, between, continue_if};

/// The items that are read together double between these numbers, since the loop may end early.
const WINDOW_MIN: usize = 16;
const WINDOW_MAX: usize = 64;

/// A scan of a larger collection overlaps its own reads.
const FIRST_PAGES_BYTES: usize = 16 << 10;

/// The longest string or document that is fetched although its command might not read it.
const SHORT_VALUE_BYTES_MAX: usize = 32 << 10;

impl<'a> View<'a> {
    pub(crate) fn can_read_ahead(&self) -> bool {
        self.source.can_read_ahead()
    }

    /// Yields `items`, each after a trial has brought what it needs into memory. A trial sees neither
    /// expiry nor the changes of this view's transaction.
    pub(crate) fn reading_ahead<'i, T: Sync, R, F>(
        &self,
        items: &'i [T],
        trial: F,
    ) -> impl Iterator<Item = &'i T> + use<'a, 'i, T, R, F>
    where
        F: Fn(&View<'_>, &T) -> Result<R, Failure> + Sync,
    {
        let View {
            source,
            databases,
            db,
            state,
            level,
            ..
        } = *self;
        let (mut end, mut size, mut pinned) = (0, WINDOW_MIN, Vec::new());
        items.iter().enumerate().map(move |(at, item)| {
            if at >= end && source.can_read_ahead() {
                end = items.len().min(at + size);
                size = WINDOW_MAX.min(2 * size);
                pinned.clear();
                pinned = source.read_ahead(end - at, &|read, n| {
                    let view = View {
                        databases,
                        db,
                        level,
                        ..View::with_state(read, state, 0, 0)
                    };
                    // A real failure recurs in the loop.
                    drop(trial(&view, &items[at + n]));
                });
            }
            item
        })
    }

    /// Brings the pages of the string or document at `key` into memory, unless it is long.
    pub(crate) fn warm_short_value(&self, key: &[u8]) -> Result<(), Failure> {
        let value = self
            .peek(key, &mut |header, _| header.paged_value())?
            .flatten();
        if let Some(value) = value.filter(|value| value.len <= SHORT_VALUE_BYTES_MAX) {
            for (number, _) in value.pages_from(0) {
                self.source.get(&value.page_key(number), &mut |_| {})?;
            }
        }
        Ok(())
    }

    /// Brings the first pages of the value at `key` into memory.
    pub(crate) fn warm_pages(&self, key: &[u8]) -> Result<(), Failure> {
        match self.peek(key, &mut |header, _| *header)? {
            Some(header) => self.warm_pages_of(&header),
            None => Ok(()),
        }
    }

    /// Brings the first pages of the record with this `header` into memory.
    pub(in crate::keyspace) fn warm_pages_of(&self, header: &Header) -> Result<(), Failure> {
        if let Some(value) = header.paged_value() {
            let pages = value.pages_from(0);
            for (number, _) in pages.take_while(|(_, page)| page.start < STRING_PAGE_BYTES) {
                self.source.get(&value.page_key(number), &mut |_| {})?;
            }
        } else if let Some(id) = header.layout.pages {
            let ([from, to], mut bytes) = ([id, id + 1].map(|id| encoding::page_key(id, 0)), 0);
            let mut keys = Vec::new();
            self.source.scan(between(&from, &to), &mut |key, page| {
                keys.push(key.to_vec());
                bytes += page.len();
                continue_if(bytes < FIRST_PAGES_BYTES)
            })?;
            for key in keys {
                self.source.get(&key, &mut |_| {})?;
            }
        }
        Ok(())
    }
}
