//! Writes of whole keys: set, delete, copy, rename and expire.

use bytes::Bytes;

use super::records::Value;
use super::{Expire, Txn};
use crate::keyspace::collection::damaged;
use crate::keyspace::encoding::{self, Place};
use crate::keyspace::record::{Header, Kind, Layout, RecordMeta};
use crate::keyspace::types::pieces::ValuePieces;
use crate::keyspace::{Db, Failure, What};
use crate::level::PAGED_VALUES_LEVEL;
use crate::storage::{Flow, Read, between};
use crate::work::Work;

impl Txn<'_> {
    /// Sets `key` to a string, replacing a value of any type.
    ///
    /// # Errors
    ///
    /// `TooLarge`, or an engine error.
    pub fn set_string(&mut self, key: &[u8], value: &[u8], expire: Expire) -> Result<(), Failure> {
        self.set_whole(Kind::String, key, value, expire)
    }

    /// As [`Self::set_string`], for a document. `text` must be compact and within the limits of `json`.
    pub(crate) fn set_document(
        &mut self,
        key: &[u8],
        text: &[u8],
        expire: Expire,
    ) -> Result<(), Failure> {
        self.set_whole(Kind::Json, key, text, expire)
    }

    fn set_whole(
        &mut self,
        kind: Kind,
        key: &[u8],
        value: &[u8],
        expire: Expire,
    ) -> Result<(), Failure> {
        self.check(What::Key, key.len())?;
        self.check(What::Value, value.len())?;
        Work::Written.count(value.len());
        let place = Place::of(key);
        let old = match expire {
            Expire::At(at) if at <= self.replicated_ms => self.old(place, key)?,
            _ => self.replaced(place, key)?,
        };
        let expires_at_ms = match expire {
            Expire::Keep => old
                .as_ref()
                .filter(|old| !old.due(self.replicated_ms))
                .and_then(|old| old.meta.expires_at_ms),
            Expire::Clear => None,
            Expire::At(at) => Some(at),
        };
        self.put(
            place,
            key,
            old,
            Value {
                kind,
                expires_at_ms,
                layout: Layout::default(),
                payload: value,
            },
        );
        Ok(())
    }

    /// Removes `key` and returns whether it existed.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Failure> {
        let place = Place::of(key);
        let old = self.old(place, key)?;
        let inline = old.filter(|old| old.layout.is_inline());
        Work::Read.count(inline.map_or(0, |old| old.meta.payload_len));
        self.remove(place, key, old);
        Ok(old.is_some_and(|old| !old.due(self.replicated_ms)))
    }

    /// Evicts `key` if it exists and `may_go`. That is no client's write, and is never rolled back.
    pub(crate) fn evict(
        &mut self,
        key: &[u8],
        may_go: impl FnOnce(&RecordMeta) -> bool,
    ) -> Result<(), Failure> {
        let place = Place::of(key);
        let old = self.old(place, key)?;
        if old.is_some_and(|old| !old.due(self.replicated_ms) && may_go(&old.meta)) {
            self.unwatched(|txn| txn.remove(place, key, old));
            self.tell("evicted", key);
            self.evicted += 1;
        }
        Ok(())
    }

    /// Sets the expiry of `key`, in milliseconds since the Unix epoch, or clears it with `None`.
    /// Returns whether the key existed. A time that has passed removes the key.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn set_expiry(&mut self, key: &[u8], at_ms: Option<u64>) -> Result<bool, Failure> {
        let Some((header, payload)) = self.take(key)? else {
            return Ok(false);
        };
        if at_ms.is_some() || header.meta.expires_at_ms.is_some() {
            let value = Value {
                expires_at_ms: at_ms,
                ..Value::of(&header, &payload)
            };
            let touched = self.touched.len();
            self.put(Place::of(key), key, Some(header), value);
            // An index holds no expiry, so only a removal concerns it.
            if at_ms.is_none_or(|at| at > self.replicated_ms) {
                self.touched.truncate(touched);
            }
        }
        Ok(true)
    }

    /// Copies the value and expiry of `from` to `to`, which is replaced, and returns whether `from`
    /// existed.
    ///
    /// # Errors
    ///
    /// `TooLarge`, or an engine error.
    pub fn copy(&mut self, from: &[u8], to: &[u8]) -> Result<bool, Failure> {
        self.copy_to(from, self.db, to)
    }

    /// As [`Self::copy`], into any database. The caller limits the size.
    pub(crate) fn copy_to(&mut self, from: &[u8], db: Db, to: &[u8]) -> Result<bool, Failure> {
        if self.level < PAGED_VALUES_LEVEL {
            self.flatten_string(from)?;
        }
        self.transfer(from, db, to, |txn, header, payload| {
            if let Some(pieces) = ValuePieces::open(txn.source(), header, payload)? {
                *payload = pieces.load()?;
                header.layout = Layout::default();
                Work::Written.count(payload.len());
            } else if let Some(id) = header.layout.pages {
                header.layout.pages = Some(txn.copy_pages(id)?);
            }
            Ok(())
        })
    }

    /// Moves the value and expiry of `from` to `to`, which is replaced, and returns whether `from`
    /// existed. Renaming a key to itself changes nothing.
    ///
    /// # Errors
    ///
    /// `TooLarge`, or an engine error.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<bool, Failure> {
        self.move_to(from, self.db, to)
    }

    /// As [`Self::rename`], into any database. Pages stay where they are.
    pub(crate) fn move_to(&mut self, from: &[u8], db: Db, to: &[u8]) -> Result<bool, Failure> {
        self.transfer(from, db, to, |txn, header, _| {
            let old = txn.disown(*header);
            txn.remove(Place::of(from), from, Some(old));
            Ok(())
        })
    }

    /// Writes the record of `from` to another key, after `release` has detached it from the old one.
    fn transfer(
        &mut self,
        from: &[u8],
        db: Db,
        to: &[u8],
        release: impl FnOnce(&mut Self, &mut Header, &mut Vec<u8>) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        self.check(What::Key, to.len())?;
        let Some((mut header, mut payload)) = self.take(from)? else {
            return Ok(false);
        };
        if (self.db, from) == (db, to) {
            return Ok(true);
        }
        release(self, &mut header, &mut payload)?;
        self.in_database(db, |txn| {
            let place = Place::of(to);
            let old = txn.replaced(place, to)?;
            // Redis deletes the destination first, so the key counts as new.
            if old.is_some_and(|old| !old.due(txn.replicated_ms)) {
                txn.tell("new", to);
            }
            txn.put(place, to, old, Value::of(&header, &payload));
            Ok(true)
        })
    }

    /// Stores a chunked string flat again. Repeated copies then overwrite one record, instead of
    /// writing a set of pages each. The record keeps its version, so WATCH sees no change.
    fn flatten_string(&mut self, key: &[u8]) -> Result<(), Failure> {
        let place = Place::of(key);
        let chunked = |old: &Header| old.meta.kind == Kind::String && old.layout.structured;
        if let Some(old) = self.old(place, key)?.filter(chunked)
            && let Some(string) = self.view().get_string(key)?
        {
            self.check(What::Value, string.len())?;
            let value = Value {
                layout: Layout::default(),
                ..Value::of(&old, &string)
            };
            let current = std::mem::replace(&mut self.version, old.meta.version());
            // `put` takes the next ordinal.
            self.version.ordinal -= 1;
            self.put(place, key, Some(old), value);
            self.version = current;
        }
        Ok(())
    }

    /// Copies the pages of a collection to a new id.
    fn copy_pages(&mut self, id: u64) -> Result<u64, Failure> {
        let (from, to) = (encoding::page_key(id, 0), encoding::page_key(id + 1, 0));
        let mut pages = Vec::new();
        self.source().scan(between(&from, &to), &mut |key, page| {
            pages.push((encoding::page_number(key), Bytes::copy_from_slice(page)));
            Flow::Continue
        })?;
        let copy = self.new_collection_id();
        for (number, page) in pages {
            self.change(
                &encoding::page_key(copy, number.ok_or_else(damaged)?),
                Some(page),
            );
        }
        self.pages.copy(id, copy);
        Ok(copy)
    }
}
