//! The open cursors of aggregations. Their rows wait in the reply spool, so they hold no view.
//!
//! A cursor is out of the table while it is read. If anything fails it stays out, so that the next
//! read gets an error instead of a result with a gap.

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
    /// Each with the time at which it expires.
    #[new(default)]
    open: Mutex<BTreeMap<CursorKey, (Instant, Cursor)>>,
    /// By user. A cursor also holds its place while it is written or read.
    #[new(default)]
    places: Mutex<BTreeMap<Bytes, Arc<Semaphore>>>,
}

pub(super) struct Cursor {
    key: CursorKey,
    paging: Paging,
    rows: StoredRows,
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

/// Takes the rows of one query. The query may run again, so only [`Cursors::open`] publishes them.
#[derive(new)]
pub(super) struct CursorWriter<'a> {
    cursors: &'a Cursors,
    user: &'a Bytes,
    #[new(default)]
    rows: RefCell<StoredRows>,
    #[new(default)]
    pub(super) finished: RefCell<Option<Cursor>>,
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
            match allowance::excluding(|| spool.write(&piece)) {
                Ok(spooled) => rows.spooled.push_back(spooled),
                Err(error) => {
                    return refusal(format!("ERR cannot store the rows of the cursor: {error}"));
                }
            }
        }
        Ok(())
    }

    fn finish(&self, paging: Paging) -> u64 {
        let key = loop {
            // Some clients keep it in a signed number of 32 bits.
            let id = env::secret_bytes(4)
                .iter()
                .fold(0, |id, byte| id << 8 | u64::from(*byte))
                >> 1;
            let key = (self.user.clone(), id);
            if id != 0 && !self.cursors.open.locked().contains_key(&key) {
                break key;
            }
        };
        self.finished
            .borrow_mut()
            .insert(Cursor {
                key,
                paging,
                rows: self.rows.take(),
            })
            .key
            .1
    }
}

impl Cursors {
    pub(super) fn open(&self, cursor: Cursor) {
        let expires = Instant::now() + cursor.paging.idle_max;
        self.open
            .locked()
            .insert(cursor.key.clone(), (expires, cursor));
    }

    fn take_place(&self, user: &Bytes) -> Result<OwnedSemaphorePermit, Reply> {
        let mut places = self.places.locked();
        let own = places
            .entry(user.clone())
            .or_insert_with(|| Arc::new(Semaphore::new(USER_CURSORS_MAX)));
        own.clone().try_acquire_owned().or_else(|_| {
            refusal(format!(
                "ERR too many open cursors: the limit is {USER_CURSORS_MAX} for each user"
            ))
        })
    }

    /// Frees the space of expired cursors, for ever.
    pub(super) async fn expire(self: Arc<Self>) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let now = Instant::now();
            self.open.locked().retain(|_, (expires, _)| *expires > now);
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
        let take = |id| {
            let (expires, cursor) = self
                .open
                .locked()
                .remove(&(session.login.name.clone(), id))?;
            (expires > Instant::now()).then_some(cursor)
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
            session.login.restricted().map(|user| &**user),
            &cursor.paging,
        )?;
        cursor.paging.count = count.unwrap_or(cursor.paging.count);
        let rows = cursor.rows.page(cursor.paging.count).await;
        let rows = rows.map_err(|error| {
            Reply::error(format!("ERR cannot read the rows of the cursor: {error}"))
        })?;
        if cursor.rows.count == 0 {
            return Ok(cursor.paging.reply(rows, 0, session.protocol));
        }
        let reply = cursor.paging.reply(rows, id, session.protocol);
        self.open(cursor);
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
