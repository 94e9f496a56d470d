//! Writes and removes records, keeping the expiry index and the ownership of pages in step.
//!
//! A record with pages has an owner row in its space. When a collection goes, its row moves to the
//! garbage queue, so deleting a collection of any size is two small changes. See `sweep`.

use bytes::Bytes;

use super::Txn;
use crate::keyspace::collection::Edit;
use crate::keyspace::encoding::{self, Place};
use crate::keyspace::record::{self, Header, Kind, Layout, Row};
use crate::keyspace::{Failure, KEY_BYTES_MAX, What};
use crate::storage::Read;
use crate::work::Work;

/// The contents of a new record.
#[derive(Clone, Copy)]
pub(super) struct Value<'p> {
    pub(super) kind: Kind,
    pub(super) expires_at_ms: Option<u64>,
    pub(super) layout: Layout,
    pub(super) payload: &'p [u8],
}

impl<'p> Value<'p> {
    pub(super) fn of(header: &Header, payload: &'p [u8]) -> Self {
        Value {
            kind: header.meta.kind,
            expires_at_ms: header.meta.expires_at_ms,
            layout: header.layout,
            payload,
        }
    }
}

impl Txn<'_> {
    /// Writes a changed collection and emits `events`. If it has become empty, the key is deleted and
    /// `del` follows. Does nothing if it is unchanged.
    ///
    /// A collection that was opened from a key must be saved there before that key is written again.
    pub(crate) fn save(
        &mut self,
        key: &[u8],
        edit: Edit,
        events: &[&'static str],
    ) -> Result<(), Failure> {
        let Some(mut edit) = self.park(key, edit, events).filter(|edit| edit.changed) else {
            return Ok(());
        };
        // An existing key may exceed a limit that was lowered since, and its fields must still expire.
        if edit.origin.is_none() {
            self.check(What::Key, key.len())?;
        }
        let place = Place::of(key);
        let mut old = match edit.origin {
            Some(origin) => {
                debug_assert_eq!(self.old(place, key)?, Some(origin), "the edit is stale");
                Some(origin)
            }
            None if edit.is_empty => self.old(place, key)?,
            None => self.replaced(place, key)?,
        };
        let payload = edit.payload();
        let layout = self.write_pages(&mut edit, &mut old);
        if edit.is_empty {
            self.remove(place, key, old);
            if old.is_some_and(|old| !old.due(self.replicated_ms)) {
                events
                    .iter()
                    .chain(&["del"])
                    .for_each(|event| self.tell(event, key));
            }
        } else {
            let expires_at_ms = edit.origin.and_then(|origin| origin.meta.expires_at_ms);
            self.put(
                place,
                key,
                old,
                Value {
                    kind: edit.kind,
                    expires_at_ms,
                    layout,
                    payload: &payload,
                },
            );
            events.iter().for_each(|event| self.tell(event, key));
        }
        Ok(())
    }

    /// Writes the changed pages of `edit`, which replaces `old`, and returns its record's layout.
    pub(super) fn write_pages(&mut self, edit: &mut Edit, old: &mut Option<Header>) -> Layout {
        let mut layout = edit.layout;
        if edit.is_empty && edit.has_pages {
            // The stored pages become garbage as they are.
            layout.pages = None;
        } else if edit.has_pages && layout.pages.is_none() {
            layout.pages = Some(self.new_collection_id());
        }
        if let Some(id) = layout.pages {
            for (number, page) in std::mem::take(&mut edit.pages) {
                self.pages.set(id, number, page);
            }
            if !edit.has_pages {
                (*old, layout.pages) = (old.map(|old| self.disown(old)), None);
            }
        }
        layout
    }

    pub(super) fn new_collection_id(&mut self) -> u64 {
        self.databases.collections += 1;
        self.databases.collections
    }

    /// Calls `f` with the stored record of `key`, expired or not.
    pub(super) fn stored<T>(
        &self,
        place: Place,
        key: &[u8],
        mut f: impl FnMut(Header, &[u8]) -> T,
    ) -> Result<Option<T>, Failure> {
        let mut result = Ok(None);
        if key.len() <= KEY_BYTES_MAX {
            self.source().get(
                encoding::record_key_at(self.space().id(), place, key).as_slice(),
                &mut |bytes| {
                    result =
                        record::decode(bytes).map(|(header, payload)| Some(f(header, payload)));
                },
            )?;
        }
        Ok(result?)
    }

    /// The record that a write of `key` replaces. The lookup is skipped if that record cannot need
    /// clean-up, since the store counts keys at apply. The `new` event always needs the lookup.
    pub(super) fn replaced(&self, place: Place, key: &[u8]) -> Result<Option<Header>, Failure> {
        match self.space().allows_blind_write(place) && self.events.is_none() {
            true => Ok(None),
            false => self.old(place, key),
        }
    }

    pub(super) fn old(&self, place: Place, key: &[u8]) -> Result<Option<Header>, Failure> {
        self.stored(place, key, |header, _| header)
    }

    /// The record of `key`, if the key exists, with its payload.
    pub(super) fn take(&self, key: &[u8]) -> Result<Option<(Header, Vec<u8>)>, Failure> {
        let found = self.stored(Place::of(key), key, |header, payload| {
            (!header.due(self.replicated_ms)).then(|| (header, payload.to_vec()))
        })?;
        // The caller writes the copy.
        Ok(found
            .flatten()
            .inspect(|(_, payload)| Work::Written.count(payload.len())))
    }

    /// Writes a value over `old`, with pages if it is large. An expiry in the past removes `old` instead.
    pub(super) fn put(&mut self, place: Place, key: &[u8], old: Option<Header>, value: Value<'_>) {
        if value
            .expires_at_ms
            .is_some_and(|at| at <= self.replicated_ms)
        {
            return self.remove(place, key, old);
        }
        let Some(sizes) = self.page_sizes_for(&value) else {
            return self.put_record(place, key, old, value);
        };
        let old_pages = old.and_then(|old| old.paged_value());
        let (id, payload) = self.write_value_pages(&value, sizes, old_pages);
        let layout = Layout {
            pages: Some(id),
            ..value.layout
        };
        self.put_record(
            place,
            key,
            old,
            Value {
                layout,
                payload: &payload,
                ..value
            },
        );
    }

    /// Writes a record over `old`, in the given layout. It must not have expired.
    pub(super) fn put_record(
        &mut self,
        place: Place,
        key: &[u8],
        old: Option<Header>,
        value: Value<'_>,
    ) {
        let Value {
            kind,
            expires_at_ms,
            layout,
            payload,
        } = value;
        self.note_write(place);
        self.touch(key);
        let expired = old.is_some_and(|old| self.tell_if_expired(&old, key));
        if expired && let Some(removed) = &mut self.removed {
            removed.push((self.db, place));
        }
        if expired || old.is_none() {
            self.tell("new", key);
        }
        let space = self.space_mut().id();
        self.version.ordinal += 1;
        let early_row_ms = self.keep_row(place, old.as_ref(), &value);
        let record = record::encode(
            kind,
            self.version,
            expires_at_ms,
            early_row_ms,
            layout,
            payload,
        );
        self.change(
            encoding::record_key_at(space, place, key).as_slice(),
            Some(record.into()),
        );
        self.replace_row(
            place,
            key,
            old.and_then(|old| old.row()),
            Row::of(layout.deadlines(expires_at_ms), early_row_ms),
        );

        self.replace_pages(place, old, layout, payload);
    }

    /// Makes a new record the owner of its pages, and discards those that only `old` has.
    pub(super) fn replace_pages(
        &mut self,
        place: Place,
        old: Option<Header>,
        layout: Layout,
        payload: &[u8],
    ) {
        let space = self.space().id();
        let kept = old.filter(|old| old.layout.pages == layout.pages);
        if let (Some(old), None) = (old, kept) {
            self.discard(old);
        }
        if let Some(id) = layout.pages {
            let bytes = layout
                .page_bytes(payload)
                .expect("the payload fits its layout");
            self.space_mut().add_pages(place, bytes);
            match kept {
                Some(old) => self.space_mut().remove_pages(old.page_bytes),
                None => self.change(
                    encoding::owner_key(space, id).as_slice(),
                    Some(Bytes::new()),
                ),
            }
        }
    }

    /// Removes the record `old`.
    pub(super) fn remove(&mut self, place: Place, key: &[u8], old: Option<Header>) {
        let Some(old) = old else { return };
        if !self.tell_if_expired(&old, key) {
            self.note_write(place);
        }
        self.touch(key);
        let space = self.space().id();
        self.change(encoding::record_key_at(space, place, key).as_slice(), None);
        if let Some(removed) = &mut self.removed {
            removed.push((self.db, place));
        } else {
            let index = Bytes::copy_from_slice(&self.version.index.to_le_bytes());
            self.change(encoding::removal_key(space, place).as_slice(), Some(index));
        }
        self.replace_row(place, key, old.row(), None);
        self.discard(old);
    }

    /// Ends a record's ownership of its pages, and returns its header without them.
    pub(super) fn disown(&mut self, mut header: Header) -> Header {
        if let Some(id) = header.layout.pages.take() {
            self.change(encoding::owner_key(self.space().id(), id).as_slice(), None);
            self.space_mut().remove_pages(header.page_bytes);
        }
        header
    }

    /// Frees a record's pages. A collection's go to the garbage queue. Those that this transaction wrote
    /// go at once, or an entry that replaces a large collection many times would hold every version.
    pub(super) fn discard(&mut self, header: Header) {
        if let Some(value) = header.paged_value() {
            self.disown(header);
            self.free_value_pages(value, 0);
        } else if let Some(id) = header.layout.pages {
            self.disown(header);
            self.pages.discard(id);
            let (from, to) = (encoding::page_key(id, 0), encoding::page_key(id + 1, 0));
            self.undo.extend(self.layer.take_points(&from, &to));
            self.change(
                encoding::garbage_key(self.databases.discarded, id).as_slice(),
                Some(Bytes::new()),
            );
            self.databases.discarded += 1;
        }
    }

    fn tell_if_expired(&mut self, header: &Header, key: &[u8]) -> bool {
        let due = header.due(self.replicated_ms);
        if header.meta.due(self.replicated_ms) {
            self.tell("expired", key);
        } else if due {
            self.tell("hexpired", key);
            self.tell("del", key);
        }
        due
    }
}
