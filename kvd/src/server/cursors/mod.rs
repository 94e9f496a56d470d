//! The open cursors of aggregations. Their rows wait in the reply spool, so they hold no view.
//!
//! A cursor is out of the table while it is read. If anything fails it stays out, so that the next
//! read gets an error instead of a result with a gap.
//!
//! Some programs take the first page and abandon the cursor. When a user has no place left, or the
//! spool has no space, the user's oldest unread cursor makes room.

mod rows;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use derive_new::new;
use kvd_core::allowance;
use kvd_core::command::data::search::session::{CursorRequest, check_cursor_access};
use kvd_core::lock::Locked as _;
use kvd_core::resp::{OutputBuffer, Protocol, Reply, refusal};
use kvd_core::search::cursor::{CursorSink, Paging};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use self::rows::StoredRows;
use super::session::Session;
use crate::env::{self, next_poll};
use crate::node::{ReplySpool, SpooledPiece};

const USER_CURSORS_MAX: usize = 1024;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The name of its user, and its id.
type CursorKey = (Bytes, u64);

#[derive(new)]
pub(crate) struct Cursors {
    spool: Option<Arc<ReplySpool>>,
    #[new(default)]
    open: Mutex<BTreeMap<CursorKey, Cursor>>,
    /// By user. A cursor also holds its place while it is written or read.
    #[new(default)]
    places: Mutex<BTreeMap<Bytes, Arc<Semaphore>>>,
}

struct Cursor {
    paging: Paging,
    rows: StoredRows,
    _place: Option<OwnedSemaphorePermit>,
    /// `None` until its id is sent.
    idle_since: Option<Instant>,
    /// `None` after the first FT.CURSOR READ.
    unread_since: Option<Instant>,
}

impl Cursor {
    fn has_expired(&self) -> bool {
        self.idle_since
            .is_some_and(|since| since.elapsed() >= self.paging.idle_max)
    }
}

/// The cursor of a query that may still run again. Dropping this closes it, unless it was kept.
pub(super) struct NewCursor {
    cursors: Arc<Cursors>,
    key: Option<CursorKey>,
}

impl NewCursor {
    /// The client gets its id.
    pub(super) fn keep(mut self) {
        if let Some(key) = self.key.take()
            && let Some(cursor) = self.cursors.open.locked().get_mut(&key)
        {
            cursor.idle_since = Some(Instant::now());
        }
    }
}

impl Drop for NewCursor {
    fn drop(&mut self) {
        if let Some(key) = &self.key {
            self.cursors.open.locked().remove(key);
        }
    }
}

/// The next rows of a cursor, mostly still in the spool. Dropping it closes the cursor.
pub(crate) struct CursorPage {
    key: CursorKey,
    cursor: Cursor,
    rows: StoredRows,
}

impl CursorPage {
    /// The bytes of its reply before and after the rows.
    pub(super) fn frame(&self, protocol: Protocol) -> [OutputBuffer; 2] {
        self.cursor
            .paging
            .frame(self.rows.count(), self.next_id(), protocol)
    }

    /// Some of its rows; none at its end.
    pub(super) async fn next_rows(&mut self) -> io::Result<Vec<Reply>> {
        self.rows.take_piece().await
    }

    fn next_id(&self) -> u64 {
        if self.cursor.rows.count() == 0 {
            0
        } else {
            self.key.1
        }
    }
}

/// Takes the rows of one query.
#[derive(new)]
pub(super) struct CursorWriter<'a> {
    cursors: &'a Arc<Cursors>,
    user: &'a Bytes,
    #[new(default)]
    rows: RefCell<StoredRows>,
    #[new(default)]
    place: RefCell<Option<OwnedSemaphorePermit>>,
    #[new(default)]
    pub(super) finished: RefCell<Option<NewCursor>>,
}

impl CursorSink for CursorWriter<'_> {
    fn add(&self, row: &Reply) -> Result<(), Reply> {
        let rows = &mut *self.rows.borrow_mut();
        if rows.count() == 0 {
            self.place
                .replace(Some(self.cursors.take_place(self.user)?));
        }
        rows.push(row);
        let Some(spool) = &self.cursors.spool else {
            return Ok(());
        };
        rows.spool_full_piece(|piece| {
            allowance::excluding(|| self.cursors.store(spool, piece, self.user))
        })
        .or_else(|error| refusal(format!("ERR cannot store the rows of the cursor: {error}")))
    }

    fn finish(&self, paging: Paging) -> u64 {
        let mut open = self.cursors.open.locked();
        let key = loop {
            // Some clients keep it in a signed number of 32 bits.
            let id = env::secret_bytes(4)
                .iter()
                .fold(0, |id, byte| id << 8 | u64::from(*byte))
                >> 1;
            let key = (self.user.clone(), id);
            if id != 0 && !open.contains_key(&key) {
                break key;
            }
        };
        let id = key.1;
        let cursor = Cursor {
            paging,
            rows: self.rows.take(),
            _place: self.place.take(),
            idle_since: None,
            unread_since: Some(Instant::now()),
        };
        open.insert(key.clone(), cursor);
        drop(open);
        self.finished.replace(Some(NewCursor {
            cursors: self.cursors.clone(),
            key: Some(key),
        }));
        id
    }
}

impl Cursors {
    fn take_place(&self, user: &Bytes) -> Result<OwnedSemaphorePermit, Reply> {
        let mut places = self.places.locked();
        let own = places
            .entry(user.clone())
            .or_insert_with(|| Arc::new(Semaphore::new(USER_CURSORS_MAX)));
        if own.available_permits() == 0 {
            allowance::excluding(|| self.close_oldest_unread(user, |_| true));
        }
        own.clone().try_acquire_owned().or_else(|_| {
            refusal(format!(
                "ERR too many open cursors: the limit is {USER_CURSORS_MAX} for each user"
            ))
        })
    }

    fn store(
        &self,
        spool: &Arc<ReplySpool>,
        piece: &OutputBuffer,
        user: &Bytes,
    ) -> io::Result<SpooledPiece> {
        loop {
            match spool.write(piece) {
                Err(error)
                    if error.kind() == io::ErrorKind::StorageFull
                        && self.close_oldest_unread(user, StoredRows::uses_spool) => {}
                written => return written,
            }
        }
    }

    /// Closes the user's oldest unread cursor among those that `make_room`. Returns whether it has one.
    fn close_oldest_unread(&self, user: &Bytes, make_room: fn(&StoredRows) -> bool) -> bool {
        let mut open = self.open.locked();
        let oldest = open
            .range((user.clone(), 0)..=(user.clone(), u64::MAX))
            .filter(|(_, cursor)| make_room(&cursor.rows))
            .filter_map(|((_, id), cursor)| Some((cursor.unread_since?, *id)))
            .min();
        oldest.is_some_and(|(_, id)| open.remove(&(user.clone(), id)).is_some())
    }

    /// Frees the space of expired cursors, for ever.
    pub(super) async fn expire(self: Arc<Self>) {
        loop {
            next_poll(EXPIRY_INTERVAL).await;
            self.open.locked().retain(|_, cursor| !cursor.has_expired());
            self.places
                .locked()
                .retain(|_, own| own.available_permits() < USER_CURSORS_MAX);
        }
    }

    /// FT.CURSOR, with its whole reply in memory, as a transaction needs it.
    pub(super) async fn handle(
        &self,
        session: &Session,
        request: CursorRequest,
    ) -> Result<Reply, Reply> {
        let mut page = match request {
            CursorRequest::Delete { id } => {
                let cursor = self.take(&(session.login().name.clone(), id));
                return cursor
                    .map(|_| Reply::Ok)
                    .ok_or(Reply::error("Cursor does not exist"));
            }
            CursorRequest::Read { id, count } => self.begin_page(session, id, count).await?,
        };
        let mut rows = Vec::new();
        while page.rows.count() > 0 {
            rows.extend(page.next_rows().await.map_err(unreadable)?);
        }
        let reply = page
            .cursor
            .paging
            .reply(rows, page.next_id(), session.protocol());
        self.end_page(page);
        Ok(reply)
    }

    /// Takes the cursor out of the table, until [`Self::end_page`].
    pub(super) async fn begin_page(
        &self,
        session: &Session,
        id: u64,
        count: Option<usize>,
    ) -> Result<CursorPage, Reply> {
        let key = (session.login().name.clone(), id);
        let mut cursor = self
            .take(&key)
            .ok_or_else(|| Reply::error(format!("Cursor not found, id: {id}")))?;
        check_cursor_access(
            session.login().restricted().map(|user| &**user),
            &cursor.paging,
        )?;
        cursor.paging.count = count.unwrap_or(cursor.paging.count);
        let rows = cursor
            .rows
            .split_page(cursor.paging.count)
            .await
            .map_err(unreadable)?;
        Ok(CursorPage { key, cursor, rows })
    }

    /// The client has all rows of the page.
    pub(super) fn end_page(&self, page: CursorPage) {
        let CursorPage {
            key, mut cursor, ..
        } = page;
        if cursor.rows.count() > 0 {
            cursor.idle_since = Some(Instant::now());
            cursor.unread_since = None;
            self.open.locked().insert(key, cursor);
        }
    }

    fn take(&self, key: &CursorKey) -> Option<Cursor> {
        let cursor = self.open.locked().remove(key);
        cursor.filter(|cursor| !cursor.has_expired())
    }
}

fn unreadable(error: io::Error) -> Reply {
    Reply::error(format!("ERR cannot read the rows of the cursor: {error}"))
}
