//! The open cursors of aggregations. Their rows wait in the reply spool, so they hold no view.
//!
//! A cursor is out of the table while it is read. If anything fails it stays out, so that the next
//! read gets an error instead of a result with a gap.
//!
//! Some programs take the first page and abandon the cursor. When a user has no place left, or the
//! spool has no space, the user's oldest unread cursor makes room.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use derive_new::new;
use kvd_core::allowance;
use kvd_core::command::data::search::session::{CursorRequest, check_cursor_access};
use kvd_core::lock::Locked as _;
use kvd_core::resp::{self, OutputBuffer, Protocol, Reply, ReplyDecoder, refusal};
use kvd_core::search::cursor::{CursorSink, PAGE_BYTES_MAX, Paging};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use super::session::Session;
use crate::env;
use crate::node::{ReplySpool, SpooledPiece};

/// An idle cursor has at most two pieces of about this size in memory.
const PIECE_BYTES: usize = 32 << 10;

const USER_CURSORS_MAX: usize = 1024;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
const READ_TIME_MAX: Duration = Duration::from_secs(30);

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

/// Rows in RESP3: first those in the decoder, and last those in the tail.
#[derive(Default)]
struct StoredRows {
    count: usize,
    decoder: ReplyDecoder,
    spooled: VecDeque<SpooledPiece>,
    tail: OutputBuffer,
    _place: Option<OwnedSemaphorePermit>,
}

/// Takes the rows of one query.
#[derive(new)]
pub(super) struct CursorWriter<'a> {
    cursors: &'a Arc<Cursors>,
    user: &'a Bytes,
    #[new(default)]
    rows: RefCell<StoredRows>,
    #[new(default)]
    pub(super) finished: RefCell<Option<NewCursor>>,
}

impl CursorSink for CursorWriter<'_> {
    fn add(&self, row: &Reply) -> Result<(), Reply> {
        let rows = &mut *self.rows.borrow_mut();
        if rows.count == 0 {
            rows._place = Some(self.cursors.take_place(self.user)?);
        }
        rows.count += 1;
        resp::write(row, Protocol::Resp3, &mut rows.tail);
        if let Some(spool) = self
            .cursors
            .spool
            .as_ref()
            .filter(|_| rows.tail.len() >= PIECE_BYTES)
        {
            let piece = std::mem::take(&mut rows.tail);
            match allowance::excluding(|| self.cursors.store(spool, &piece, self.user)) {
                Ok(spooled) => rows.spooled.push_back(spooled),
                Err(error) => {
                    return refusal(format!("ERR cannot store the rows of the cursor: {error}"));
                }
            }
        }
        Ok(())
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
                        && self.close_oldest_unread(user, |rows| !rows.spooled.is_empty()) => {}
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
            sleep(EXPIRY_INTERVAL).await;
            self.open.locked().retain(|_, cursor| !cursor.has_expired());
            self.places
                .locked()
                .retain(|_, own| own.available_permits() < USER_CURSORS_MAX);
        }
    }

    /// FT.CURSOR.
    pub(super) async fn handle(
        &self,
        session: &Session,
        request: CursorRequest,
    ) -> Result<Reply, Reply> {
        let key = |id| (session.login().name.clone(), id);
        let take = |id| {
            let cursor = self.open.locked().remove(&key(id));
            cursor.filter(|cursor| !cursor.has_expired())
        };
        let (id, count) = match request {
            CursorRequest::Delete { id } => {
                return take(id)
                    .map(|_| Reply::Ok)
                    .ok_or(Reply::error("Cursor does not exist"));
            }
            CursorRequest::Read { id, count } => (id, count),
        };
        let mut cursor =
            take(id).ok_or_else(|| Reply::error(format!("Cursor not found, id: {id}")))?;
        check_cursor_access(
            session.login().restricted().map(|user| &**user),
            &cursor.paging,
        )?;
        cursor.paging.count = count.unwrap_or(cursor.paging.count);
        let rows = cursor.rows.page(cursor.paging.count).await;
        let rows = rows.map_err(|error| {
            Reply::error(format!("ERR cannot read the rows of the cursor: {error}"))
        })?;
        if cursor.rows.count == 0 {
            return Ok(cursor.paging.reply(rows, 0, session.protocol()));
        }
        let reply = cursor.paging.reply(rows, id, session.protocol());
        cursor.idle_since = Some(Instant::now());
        cursor.unread_since = None;
        self.open.locked().insert(key(id), cursor);
        Ok(reply)
    }
}

impl StoredRows {
    async fn page(&mut self, count: usize) -> io::Result<Vec<Reply>> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while self.count > 0 && rows.len() < count && bytes < PAGE_BYTES_MAX {
            if let Some(row) = self.decoder.next().map_err(io::Error::other)? {
                self.count -= 1;
                bytes += row.bytes();
                rows.push(row);
            } else if let Some(piece) = self.spooled.pop_front() {
                let read = timeout(READ_TIME_MAX, piece.take()).await?;
                self.decoder.feed(&read.map_err(io::Error::other)??);
            } else if self.tail.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            } else {
                std::mem::take(&mut self.tail)
                    .chunks()
                    .for_each(|chunk| self.decoder.feed(chunk));
            }
        }
        Ok(rows)
    }
}
