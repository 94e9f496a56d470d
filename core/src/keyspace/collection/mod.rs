//! The storage of every structured value: a few counted B+trees whose pages are engine values.
//!
//! A tree maps byte keys to byte values and finds an entry by key or by rank in O(log n). It is
//! either *sorted* and written with [`Collection::put`], or *unsorted* and written with
//! [`Collection::insert`]. Only point reads reach the engine, so a queue never scans tombstones.
//!
//! The roots are in the key's record, so a small collection has no pages:
//!
//! ```text
//! payload  attributes | next page varint | page bytes varint | (entries varint | root page)...
//! ```
//!
//! The attributes and each root follow their varint length.
//!
//! A command opens a collection from a [`View`], changes it in memory, and passes
//! [`Collection::finish`] to [`Txn::save`](super::Txn::save), which writes each page once.

mod bulk;
mod page;
mod pager;
mod scan;
mod search;
#[cfg(test)]
mod tests;
mod update;

use bytes::Bytes;
use smallvec::SmallVec;

pub(super) use self::bulk::Found;
pub(crate) use self::page::{PAGE_BYTES, damaged, padded, put_sized, put_varint, sized, varint};
use self::pager::{DirtyPages, Pager};
pub(crate) use self::scan::Row;
use super::record::{FieldDeadlines, Header, Kind, Layout};
use super::source::Source;
use super::{Failure, View};
use crate::work::Work;

/// The maximum size of a page or of a collection's record.
pub const ENGINE_VALUE_BYTES: u64 = 32 << 10;

/// The room to grow that a root gets when it is copied, and the most that a changed page keeps.
pub(super) const SPARE_BYTES_MAX: usize = 160;

/// The number of a tree within its collection. A tree that was never written is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tree(pub(crate) usize);

impl Tree {
    /// The elements. Except for streams and strings, the key is deleted when this tree is empty.
    pub(crate) const MAIN: Tree = Tree(0);
}

/// A key of a tree with its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
}

/// An open collection. After a failure it must be dropped.
pub(crate) struct Collection<'a> {
    kind: Kind,
    /// The record that it was opened from.
    origin: Option<Header>,
    attributes: SmallVec<u8, 48>,
    roots: Vec<Root>,
    pager: Pager<'a>,
    changed: bool,
}

struct Root {
    entries: u64,
    page: Vec<u8>,
}

/// The changes to a collection, which no longer borrow the transaction.
pub(crate) struct Edit {
    pub(super) kind: Kind,
    pub(super) origin: Option<Header>,
    pub(super) changed: bool,
    /// The key is to be deleted.
    pub(super) is_empty: bool,
    pub(super) has_pages: bool,
    pub(super) layout: Layout,
    pub(super) pages: DirtyPages,
    attributes: SmallVec<u8, 48>,
    roots: Vec<Root>,
    next_page: u64,
    page_bytes: u64,
}

impl Edit {
    /// The payload of the collection's record.
    pub(super) fn payload(&self) -> Vec<u8> {
        let roots: usize = self.roots.iter().map(|root| root.page.len() + 12).sum();
        let mut payload = Vec::with_capacity(self.attributes.len() + 16 + roots);
        put_sized(&mut payload, &self.attributes);
        put_varint(&mut payload, self.next_page);
        put_varint(&mut payload, self.page_bytes);
        for root in &self.roots {
            put_varint(&mut payload, root.entries);
            put_sized(&mut payload, &root.page);
        }
        payload
    }

    /// Opens the collection as if this edit had been saved.
    fn resume(self, source: Source<'_>) -> Collection<'_> {
        let mut pager = Pager::new(source, self.layout.pages, self.next_page, self.page_bytes);
        pager.dirty = self.pages;
        Collection {
            kind: self.kind,
            origin: self.origin,
            attributes: self.attributes,
            roots: self.roots,
            pager,
            changed: false,
        }
    }
}

impl<'a> View<'a> {
    /// Opens the collection at `key`, or an empty one if the key is absent. Fails with `WrongType`.
    pub(crate) fn collection(&self, key: &[u8], kind: Kind) -> Result<Collection<'a>, Failure> {
        self.collection_of(key, &[kind])
    }

    /// As [`Self::collection`], for any of several types. An absent key gets the first.
    pub(crate) fn collection_of(
        &self,
        key: &[u8],
        kinds: &[Kind],
    ) -> Result<Collection<'a>, Failure> {
        let collection = self.open(key, kinds)?;
        Work::Read.count(collection.roots.iter().map(|root| root.page.len()).sum());
        Ok(collection)
    }

    fn open(&self, key: &[u8], kinds: &[Kind]) -> Result<Collection<'a>, Failure> {
        if let Some(edit) = self.source().resume(key) {
            return match kinds.contains(&edit.kind) {
                true => Ok(edit.resume(self.source())),
                false => Err(Failure::WrongType),
            };
        }
        let opened = self.record(key, &mut |header, payload| {
            if !kinds.contains(&header.meta.kind) {
                return Err(Failure::WrongType);
            }
            if let Some(FieldDeadlines { first_ms, .. }) = header.layout.fields {
                // An overdue first deadline says nothing about later ones, which may be due too.
                self.meet_deadline(first_ms.max(self.replicated_ms() + 1));
            }
            Collection::decode(self.source(), header, payload)
        })?;
        opened.unwrap_or_else(|| Ok(Collection::empty(self.source(), kinds[0])))
    }

    /// An empty collection. Saving it replaces whatever the key holds, and clears its expiry.
    pub(crate) fn new_collection(&self, kind: Kind) -> Collection<'a> {
        Collection {
            changed: true,
            ..Collection::empty(self.source(), kind)
        }
    }

    /// The stored size of the value of `key`, of any type, in bytes.
    pub(crate) fn value_bytes(&self, key: &[u8]) -> Result<Option<u64>, Failure> {
        self.record(key, &mut |header, payload| match header.paged_value() {
            Some(value) => value.len as u64,
            None => payload.len() as u64 + header.page_bytes,
        })
    }
}

impl<'a> Collection<'a> {
    pub(super) fn empty(source: Source<'a>, kind: Kind) -> Self {
        Collection {
            kind,
            origin: None,
            attributes: SmallVec::new(),
            roots: Vec::new(),
            pager: Pager::new(source, None, 0, 0),
            changed: false,
        }
    }

    /// Opens a record without reading from `source`, so a read callback may call it.
    pub(super) fn decode(
        source: Source<'a>,
        header: &Header,
        payload: &[u8],
    ) -> Result<Self, Failure> {
        let mut at = 0;
        let (attributes, next, bytes) = payload_head(payload, &mut at).ok_or_else(damaged)?;
        let mut roots = Vec::new();
        while at < payload.len() {
            match (varint(payload, &mut at), sized(payload, &mut at)) {
                (Some(entries), Some(page @ [_, ..])) => roots.push(Root {
                    entries,
                    page: page::copy(page, SPARE_BYTES_MAX),
                }),
                _ => return Err(damaged()),
            }
        }
        Ok(Collection {
            kind: header.meta.kind,
            origin: Some(*header),
            attributes: SmallVec::from(attributes),
            roots,
            pager: Pager::new(source, header.layout.pages, next, bytes),
            changed: false,
        })
    }

    /// An empty collection that replaces the record `origin` and keeps its expiry.
    pub(super) fn replacing(source: Source<'a>, kind: Kind, origin: Option<Header>) -> Self {
        Collection {
            origin,
            changed: true,
            ..Collection::empty(source, kind)
        }
    }

    /// An empty collection to save instead of this one, with the same expiry. Copying a few
    /// survivors into it is cheaper than removing everything else.
    pub(crate) fn replacement(&self) -> Collection<'a> {
        Collection::replacing(self.pager.source, self.kind, self.origin)
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    /// Whether the key existed when it was opened.
    pub(crate) fn exists(&self) -> bool {
        self.origin.is_some()
    }

    /// The number of entries in `tree`.
    pub(crate) fn len(&self, tree: Tree) -> u64 {
        self.roots.get(tree.0).map_or(0, |root| root.entries)
    }

    /// The total size of its pages; 0 while it fits into its record.
    pub(crate) fn page_bytes(&self) -> u64 {
        self.pager.bytes
    }

    /// The number of pages written or freed since it was opened. Those changes are held in memory.
    pub(crate) fn changed_pages(&self) -> u64 {
        self.pager.dirty.len() as u64
    }

    /// The type's own data beside the trees, at most a few dozen bytes.
    pub(crate) fn attributes(&self) -> &[u8] {
        &self.attributes
    }

    pub(crate) fn set_attributes(&mut self, attributes: &[u8]) {
        self.changed |= self.attributes() != attributes;
        self.attributes = SmallVec::from(attributes);
    }

    /// Counts the collection as modified, for WATCH and events, even if its contents are equal.
    pub(crate) fn touch(&mut self) {
        self.changed = true;
    }

    pub(crate) fn finish(self) -> Edit {
        Edit {
            kind: self.kind,
            origin: self.origin,
            changed: self.changed,
            is_empty: self.len(Tree::MAIN) == 0
                && !matches!(self.kind, Kind::Stream | Kind::String),
            has_pages: self.pager.bytes > 0,
            layout: Layout {
                structured: true,
                pages: self.pager.id,
                fields: None,
            },
            pages: self.pager.dirty,
            attributes: self.attributes,
            roots: self.roots,
            next_page: self.pager.next,
            page_bytes: self.pager.bytes,
        }
    }

    /// The trees that hold entries.
    pub(super) fn trees(&self) -> impl Iterator<Item = Tree> {
        (0..self.roots.len())
            .map(Tree)
            .filter(|tree| self.len(*tree) > 0)
    }

    fn root(&self, tree: Tree) -> &[u8] {
        self.roots
            .get(tree.0)
            .map_or(page::EMPTY_LEAF, |root| &root.page)
    }
}

/// A key or value made of two parts, on the stack if it is short.
pub(super) fn concat(first: &[u8], second: &[u8]) -> SmallVec<u8, 128> {
    let mut bytes = SmallVec::with_capacity(first.len() + second.len());
    bytes.extend_from_slice_copy(first);
    bytes.extend_from_slice_copy(second);
    bytes
}

/// The total size of the pages that a record's payload declares.
pub(super) fn page_bytes(payload: &[u8]) -> Option<u64> {
    payload_head(payload, &mut 0).map(|(_, _, bytes)| bytes)
}

/// The attributes, the next page number and the total size of the pages.
pub(super) fn payload_head<'p>(payload: &'p [u8], at: &mut usize) -> Option<(&'p [u8], u64, u64)> {
    Some((
        sized(payload, at)?,
        varint(payload, at)?,
        varint(payload, at)?,
    ))
}
