//! Copies applied entries to the archive.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Cursor;
use crate::archive::piece::{Kind, Piece, put_entry};
use crate::archive::{Store, Timeline};
use crate::config::ArchiveSettings;
use crate::env::Watched as _;
use crate::node::core::Core;
use crate::raft::apply::inspect::time_after;
use crate::raft::log::LogStore;

/// A piece ends after this many bytes of entries.
const PIECE_BYTES: usize = 8 << 20;

/// The most that is read at once, because a read delays appends.
const READ_BYTES: usize = 256 << 10;

const POLL: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(1);

impl Core {
    /// The leader's loop. Never ends.
    pub(super) async fn copy_log(&self, store: &Arc<Store>, settings: &ArchiveSettings) {
        let mut cursor = self.resume(store).await;
        let (mut copied_bytes, mut is_behind) = (self.log.stats().appended_bytes, true);
        let mut previous = None;
        // A burst must not reach the bound of the backlog while the archive waits for its time.
        let bytes_due = (settings.backlog_bytes_max / 4).min(PIECE_BYTES as u64);
        loop {
            let (applied, now) = (self.machine.progress().current(), Instant::now());
            let appended = self.log.stats().appended_bytes;
            let is_due = cursor.next <= applied.index && {
                let since = *self.archiver.state().behind_since.get_or_insert(now);
                is_behind
                    || now - since >= settings.lag_max / 2
                    || appended - copied_bytes >= bytes_due
                    || self.archiver.is_flushing.load(Relaxed)
            };
            if !is_due {
                sleep(POLL).await;
                continue;
            }
            let copied = match self.has_purged(cursor.next) {
                true => self.skip_gap(store, cursor).await,
                false => self.copy_piece(store, cursor, applied.index).await,
            };
            self.archiver
                .note(&copied, |progress| &mut progress.log_error);
            let Ok(piece) = copied else {
                sleep(RETRY).await;
                continue;
            };
            if let Some(previous) = previous.replace(piece) {
                self.check_kept(store, previous).await;
            }
            (cursor, copied_bytes) = (after(&piece), appended);
            is_behind = cursor.next <= applied.index;
            let mut state = self.archiver.state();
            state.progress.next = cursor.next;
            state.is_copying = true;
            if piece.kind == Kind::Log {
                state.progress.newest_piece = piece.first;
            }
            let age = Duration::from_millis(applied.time_ms.saturating_sub(cursor.time_ms));
            state.behind_since = state
                .behind_since
                .max(now.checked_sub(age))
                .filter(|_| is_behind);
        }
    }

    /// Notices an archive that was emptied or unmounted, which would still accept new pieces.
    async fn check_kept(&self, store: &Arc<Store>, piece: Piece) {
        let store = store.clone();
        if let Ok(false) = self.on_worker(move || store.exists(&piece.path())).await {
            self.archiver.base_wanted.notify_one();
        }
    }

    fn has_purged(&self, index: u64) -> bool {
        let purged = self.log.stats().purged_index;
        purged > 0 && purged >= index
    }

    /// Waits until there is something to archive, and finds where the archive ends.
    async fn resume(&self, store: &Arc<Store>) -> Cursor {
        // Asked even without data, so that wrong settings show at once.
        let mut end = self.find_end(store).await;
        while end.is_none() && !self.has_data().await {
            sleep(POLL).await;
        }
        let cursor = end.take().unwrap_or_else(|| match self.has_purged(0) {
            true => self.applied_cursor(),
            false => Cursor::default(),
        });
        let mut state = self.archiver.state();
        state.progress.next = cursor.next;
        // Otherwise the first piece comes first, or the record of a gap.
        if cursor.next > self.machine.progress().current().index {
            (state.is_copying, state.behind_since) = (true, None);
        }
        cursor
    }

    /// `None` if the timeline is empty. Retries until the archive answers.
    async fn find_end(&self, store: &Arc<Store>) -> Option<Cursor> {
        loop {
            let (store, cluster) = (store.clone(), self.cluster);
            let known = self.archiver.progress().newest_piece;
            let find = move || {
                for (kind, from) in [(Kind::Log, known), (Kind::Log, 0), (Kind::Base, 0)] {
                    let pieces = Piece::list(&store, cluster, kind, from)?;
                    if let Some(last) = pieces.into_iter().max_by_key(|piece| piece.last) {
                        return Ok(Some(after(&last)));
                    }
                }
                Ok(None)
            };
            let found = self.on_worker(find).await;
            self.archiver
                .note(&found, |progress| &mut progress.log_error);
            if let Ok(end) = found {
                return end;
            }
            if self.has_data().await {
                self.archiver
                    .state()
                    .behind_since
                    .get_or_insert(Instant::now());
            }
            sleep(RETRY).await;
        }
    }

    fn applied_cursor(&self) -> Cursor {
        let position = self.machine.position();
        Cursor {
            next: position.index() + 1,
            time_ms: position.time_ms,
        }
    }

    /// Gives up the entries from `from` to the applied one, and records that.
    async fn skip_gap(&self, store: &Arc<Store>, from: Cursor) -> io::Result<Piece> {
        // Only if the archive answers, so that an outage leaves one gap.
        let (listed, cluster) = (store.clone(), self.cluster);
        self.on_worker(move || Piece::list(&listed, cluster, Kind::Gap, from.next))
            .await?;
        let (store, to) = (store.clone(), self.applied_cursor());
        let gap = Piece {
            last: to.next - 1,
            end_ms: to.time_ms,
            ..Piece::at(cluster, Kind::Gap, from.next, from.time_ms)
        };
        self.on_worker(move || gap.write(&store, &mut |_| Ok(())))
            .await?;
        tracing::error!(
            first = gap.first,
            last = gap.last,
            "the archive has a gap, because entries were purged before they were archived"
        );
        self.archiver.state().progress.gap = Some((from, gap.last));
        self.archiver.base_wanted.notify_one();
        Ok(gap)
    }

    /// Lets this leader and its followers fill the newest gap, which an earlier leader may have left.
    pub(super) async fn reopen_gap(&self, store: &Arc<Store>, timeline: &Timeline) {
        let Some(hole) = timeline.holes().pop().filter(|hole| hole.is_recorded) else {
            return;
        };
        let before = timeline.logs.iter().find(|log| log.last + 1 == hole.first);
        let Some(from) = before.map(after) else {
            return;
        };
        self.archiver.state().progress.gap = Some((from, hole.last));
        self.fill_gap(store, from, hole.last).await;
    }

    /// Copies the entries that the leader lacked, as after it was sent a snapshot. Returns `false`
    /// if that should be tried again.
    pub(super) async fn fill_gap(&self, store: &Arc<Store>, mut from: Cursor, last: u64) -> bool {
        while from.next <= last && !self.has_purged(from.next) {
            if self.machine.progress().current().index < last {
                return false;
            }
            match self.copy_piece(store, from, last).await {
                Ok(piece) => from = after(&piece),
                Err(_) => return false,
            }
        }
        true
    }

    async fn copy_piece(&self, store: &Arc<Store>, from: Cursor, last: u64) -> io::Result<Piece> {
        let (log, store, cluster) = (self.log.clone(), store.clone(), self.cluster);
        self.on_worker(move || {
            let (piece, body) = read_piece(log, cluster, from, last)?;
            piece.write(&store, &mut |out| out.write_all(&body))?;
            Ok(piece)
        })
        .await
    }
}

fn after(piece: &Piece) -> Cursor {
    Cursor {
        next: piece.last + 1,
        time_ms: piece.end_ms,
    }
}

/// Takes the log by value, so that a slow archive does not keep it open.
fn read_piece(
    log: LogStore,
    cluster: u128,
    from: Cursor,
    last: u64,
) -> io::Result<(Piece, Vec<u8>)> {
    let mut piece = Piece::at(cluster, Kind::Log, from.next, from.time_ms);
    let (mut body, mut next) = (Vec::new(), from.next);
    while next <= last && body.len() < PIECE_BYTES {
        let entries = log.read(next, last + 1, READ_BYTES)?;
        if entries
            .first()
            .is_none_or(|entry| entry.log_id.index != next)
        {
            return Err(io::Error::other(format!("entry {next} has been purged")));
        }
        for entry in &entries {
            let time_ms = time_after(entry, piece.end_ms);
            if next == piece.first {
                piece.begin_ms = time_ms;
            } else if time_ms < piece.end_ms || piece.end_ms == 0 && time_ms > 0 {
                // The names must show where time is reset, and where it begins.
                return Ok((piece, body));
            }
            put_entry(&mut body, entry);
            (piece.last, piece.end_ms) = (next, time_ms);
            next += 1;
        }
    }
    Ok((piece, body))
}
