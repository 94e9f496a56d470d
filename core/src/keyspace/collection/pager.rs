//! A collection's pages: reads them, allocates them, and buffers one command's changes.
//!
//! A page is searched where the table holds it, and copied only for a change.

use std::borrow::Cow;
use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hint::black_box;
use std::ops::{Deref, Range};

use bytes::Bytes;

use super::page::{self, Field, INLINE_BYTES_MAX, PREFIX_BYTES, damaged};
use crate::keyspace::source::Source;
use crate::keyspace::{Failure, encoding};
use crate::storage::{Fetched, Read, SharedValue};
use crate::work::{self, Work};

/// The size of a full overflow page. With its key it stays below a power of two.
const OVERFLOW_BYTES: usize = super::ENGINE_VALUE_BYTES as usize - 64;

/// Changed pages by number; `None` is a freed page.
pub(in crate::keyspace) type DirtyPages = BTreeMap<u64, Option<Vec<u8>>>;

/// The bytes of a page, which are copied only for a change.
pub(super) enum Page<'p> {
    Borrowed(&'p [u8]),
    Shared(SharedValue),
    Owned(Vec<u8>),
}

impl Default for Page<'_> {
    fn default() -> Self {
        Page::Borrowed(&[])
    }
}

impl Deref for Page<'_> {
    type Target = [u8];

    #[inline(always)]
    fn deref(&self) -> &[u8] {
        match self {
            Page::Borrowed(page) => page,
            Page::Shared(page) => page,
            Page::Owned(page) => page,
        }
    }
}

impl Page<'_> {
    /// The bytes for a change. A copy gets room to grow by `spare` bytes.
    pub(super) fn edit(&mut self, spare: usize) -> &mut Vec<u8> {
        if !matches!(self, Page::Owned(_)) {
            *self = Page::Owned(page::copy(self, spare));
        }
        let Page::Owned(page) = self else {
            unreachable!("it was copied")
        };
        page
    }

    pub(super) fn into_vec(mut self) -> Vec<u8> {
        std::mem::take(self.edit(0))
    }
}

pub(super) struct Pager<'a> {
    pub(super) source: Source<'a>,
    /// The id of the stored pages; `None` while there are none.
    pub(super) id: Option<u64>,
    /// The next page number. Numbers are not reused.
    pub(super) next: u64,
    /// The total size of the pages.
    pub(super) bytes: u64,
    pub(super) dirty: DirtyPages,
    /// Pages from this number on have never been stored.
    first_new: u64,
    /// A long field has been read, so a scan will probably need more of them.
    pub(super) reads_overflow: Cell<bool>,
}

impl<'a> Pager<'a> {
    pub(super) fn new(source: Source<'a>, id: Option<u64>, next: u64, bytes: u64) -> Self {
        Pager {
            source,
            id,
            next,
            bytes,
            dirty: BTreeMap::new(),
            first_new: next,
            reads_overflow: false.into(),
        }
    }

    fn read(&self, number: u64) -> Result<Page<'_>, Failure> {
        let page = match self.dirty.get(&number) {
            Some(page) => Page::Borrowed(page.as_deref().ok_or_else(damaged)?),
            None => self.stored(number)?,
        };
        Work::Read.count(page.len());
        work::check_limit().map_err(crate::storage::Error::from)?;
        Ok(page)
    }

    /// A page as it was before this command.
    fn stored(&self, number: u64) -> Result<Page<'a>, Failure> {
        let id = self.id.ok_or_else(damaged)?;
        let (key, mut page) = (encoding::page_key(id, number), Page::default());
        if let Some(changed) = self.source.changed_page(id, number) {
            page = Page::Borrowed(changed.unwrap_or_default());
        } else if let Some(shared) = self.source.share(&key) {
            // A search would wait for each cache line in turn. These loads overlap.
            black_box(shared.iter().step_by(64).fold(0, |sum, byte| sum ^ byte));
            page = Page::Shared(shared);
        } else {
            let mut copy = |bytes: &[u8]| page = Page::Owned(bytes.to_vec());
            self.source.get(&key, &mut copy)?;
        }
        if page.is_empty() {
            return Err(Failure::corrupt("a page of a collection is missing"));
        }
        Ok(page)
    }

    /// A hint that these pages are about to be read.
    pub(super) fn prefetch(&self, numbers: impl Iterator<Item = u64>) {
        if let Some(id) = self.id {
            let mut keys = numbers.map(|number| encoding::page_key(id, number)[..].into());
            self.source.prefetch(&mut keys, |_| None);
        }
    }

    /// Reads these pages in parallel, and keeps them in memory with the result.
    pub(super) fn read_ahead(&self, numbers: &[u64]) -> Vec<Fetched> {
        let Some(id) = self.id else { return Vec::new() };
        // Neighbours share a page of the engine, which each of several threads would read.
        let runs: Vec<_> = numbers
            .chunk_by(|left, right| left / 8 == right / 8)
            .collect();
        self.source.read_ahead(runs.len(), &|read, n| {
            for number in runs[n] {
                drop(read.get(&encoding::page_key(id, *number), &mut |_| {}));
            }
        })
    }

    /// Overlaps the waits for these pages: for a slow engine, or else for main memory.
    pub(super) fn prepare(&self, numbers: &[u64]) -> Vec<Fetched> {
        if numbers.len() > 1 && self.source.can_read_ahead() {
            return self.read_ahead(numbers);
        }
        self.prefetch(numbers.iter().copied());
        Vec::new()
    }

    /// Reads a child of `parent`.
    pub(super) fn child(&self, parent: &[u8], number: u64) -> Result<Page<'_>, Failure> {
        let page = self.read(number)?;
        check_height(parent, &page)?;
        Ok(page)
    }

    /// Frees a child of `parent` and returns its contents. [`Self::put`] may then reuse the number.
    pub(super) fn take(&mut self, parent: &[u8], number: u64) -> Result<Vec<u8>, Failure> {
        let (page, _) = self.check_out(parent, number)?;
        self.release(number);
        Ok(page.into_vec())
    }

    /// Takes a child of `parent` for editing, and says whether this command has changed it before.
    /// [`Self::put`], [`Self::put_unchanged`] or [`Self::release`] must follow.
    pub(super) fn check_out(
        &mut self,
        parent: &[u8],
        number: u64,
    ) -> Result<(Page<'a>, bool), Failure> {
        let (page, dirty) = match self.dirty.get_mut(&number) {
            Some(page) => (Page::Owned(page.take().ok_or_else(damaged)?), true),
            None => (self.stored(number)?, false),
        };
        check_height(parent, &page)?;
        self.subtract(page.len())?;
        Work::Edited.count(page.len());
        Ok((page, dirty))
    }

    /// Returns a page that still equals the stored one.
    pub(super) fn put_unchanged(&mut self, page: &[u8]) {
        self.bytes += page.len() as u64;
    }

    pub(super) fn put(&mut self, number: u64, page: Vec<u8>) {
        self.bytes += page.len() as u64;
        self.dirty.insert(number, Some(page));
    }

    pub(super) fn allocate(&mut self) -> u64 {
        Work::Written.count(page::PAGE_BYTES);
        self.next += 1;
        self.next - 1
    }

    /// Frees a page whose size is no longer counted.
    pub(super) fn release(&mut self, number: u64) {
        if number < self.first_new {
            self.dirty.insert(number, None);
        } else {
            self.dirty.remove(&number);
        }
    }

    fn subtract(&mut self, bytes: usize) -> Result<(), Failure> {
        self.bytes = self.bytes.checked_sub(bytes as u64).ok_or_else(damaged)?;
        Ok(())
    }

    /// Appends `bytes` to `out` as a field, with overflow pages if it needs them.
    pub(super) fn put_field(&mut self, out: &mut Vec<u8>, bytes: &[u8]) {
        if bytes.len() <= INLINE_BYTES_MAX {
            return page::put_sized(out, bytes);
        }
        Work::Written.count(bytes.len());
        page::put_varint(out, bytes.len() as u64);
        out.extend_from_slice(&bytes[..PREFIX_BYTES]);
        page::put_varint(out, self.next);
        for part in bytes[PREFIX_BYTES..].chunks(OVERFLOW_BYTES) {
            let number = self.allocate();
            self.put(number, part.to_vec());
        }
    }

    pub(super) fn free_field(&mut self, field: Field<'_>) -> Result<(), Failure> {
        self.subtract(field.len - field.inline.len())?;
        overflow_pages(field).for_each(|number| self.release(number));
        Ok(())
    }

    /// A copy of the whole field. Sharing the page instead would let a short reply pin much memory.
    pub(super) fn load(&self, field: Field<'_>) -> Result<Bytes, Failure> {
        Ok(self.whole(field)?.into_owned().into_boxed_slice().into())
    }

    /// The whole field, borrowed unless it has overflow pages.
    #[inline(always)]
    pub(super) fn whole<'p>(&self, field: Field<'p>) -> Result<Cow<'p, [u8]>, Failure> {
        match field.overflow {
            None => Ok(Cow::Borrowed(field.inline)),
            Some(_) => self.read_overflow(field).map(Cow::Owned),
        }
    }

    /// The last `len` bytes of the field. They are not copied if they fill one overflow page.
    pub(super) fn with_tail<T>(
        &self,
        field: Field<'_>,
        len: usize,
        visit: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, Failure> {
        let start = field.len.checked_sub(len).ok_or_else(damaged)?;
        match field.overflow {
            Some(number) if start == PREFIX_BYTES && len <= OVERFLOW_BYTES => {
                let page = self.read(number)?;
                (page.len() == len)
                    .then(|| visit(&page))
                    .ok_or_else(damaged)
            }
            _ => Ok(visit(&self.whole(field)?[start..])),
        }
    }

    /// The same bytes, if they fill one unchanged page that the table holds. None of them is read.
    pub(super) fn shared_tail(&self, field: Field<'_>, len: usize) -> Option<SharedValue> {
        let (id, number) = (self.id?, field.overflow?);
        let is_changed =
            self.dirty.contains_key(&number) || self.source.changed_page(id, number).is_some();
        if is_changed || field.len != PREFIX_BYTES + len || len > OVERFLOW_BYTES {
            return None;
        }
        let page = self.source.share(&encoding::page_key(id, number));
        page.filter(|page| page.len() == len)
            .inspect(|_| Work::Read.count(len))
    }

    fn read_overflow(&self, field: Field<'_>) -> Result<Vec<u8>, Failure> {
        self.reads_overflow.set(true);
        let mut bytes = field.inline.to_vec();
        for number in overflow_pages(field) {
            bytes.extend_from_slice(&self.read(number)?);
        }
        if bytes.len() == field.len {
            Ok(bytes)
        } else {
            Err(damaged())
        }
    }

    #[inline(always)]
    pub(super) fn equals(&self, field: Field<'_>, bytes: &[u8]) -> Result<bool, Failure> {
        match field.overflow {
            None => Ok(field.inline == bytes),
            Some(_) => Ok(field.len == bytes.len() && self.compare(field, bytes)?.is_eq()),
        }
    }

    /// Compares `field` with `key`, reading only the overflow pages that matter.
    pub(super) fn compare(&self, field: Field<'_>, key: &[u8]) -> Result<Ordering, Failure> {
        let (mut part, mut key) = (Page::Borrowed(field.inline), key);
        for number in overflow_pages(field) {
            let Some(rest) = key.strip_prefix(&*part) else {
                break;
            };
            (part, key) = (self.read(number)?, rest);
        }
        Ok((*part).cmp(key))
    }
}

/// Checks the child's height, so that a corrupt page cannot cause a cycle.
fn check_height(parent: &[u8], child: &[u8]) -> Result<(), Failure> {
    (child[0] == parent[0] - 1)
        .then_some(())
        .ok_or_else(damaged)
}

fn overflow_pages(field: Field<'_>) -> Range<u64> {
    let first = field.overflow.unwrap_or(0);
    first..first.saturating_add((field.len - field.inline.len()).div_ceil(OVERFLOW_BYTES) as u64)
}
