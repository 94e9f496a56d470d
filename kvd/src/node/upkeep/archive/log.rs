//! Copies applied entries to the archive.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Archiver, Cursor, Destination, Forked};
use crate::archive::piece::{Kind, Piece};
use crate::archive::{Listing, PIECE_BYTES, Timeline};
use crate::env::Watched as _;
use crate::raft::apply::entries::history::HistoryHash;

pub(super) const POLL: Duration = Duration::from_millis(100);
pub(super) const RETRY: Duration = Duration::from_secs(1);

impl Archiver {
    /// The leader's loop, which goes on after the piece `end`.
    pub(super) async fn copy_log(&self, to: &Destination, end: Option<Piece>) -> Forked {
        let mut cursor = self.resume(end).await;
        let (mut copied_bytes, mut is_behind) = (self.core.log.stats().appended_bytes, true);
        let mut newest = end.filter(|it| it.kind == Kind::Log && it.folder == to.folder);
        let mut checked_at = Instant::now();
        // A burst must not reach the bound of the backlog while the archive waits for its time.
        let bytes_due = (self.settings.backlog_bytes_max / 4).min(PIECE_BYTES as u64);
        loop {
            let (applied, now) = (self.core.machine.progress().current(), Instant::now());
            let appended = self.core.log.stats().appended_bytes;
            let is_due = cursor.next <= applied.index && {
                let since = *self.state().behind_since.get_or_insert(now);
                is_behind
                    || now - since >= self.settings.lag_max / 2
                    || appended - copied_bytes >= bytes_due
                    || self.is_flushing.load(Relaxed)
            };
            // A copy of an idle cluster can continue its log, and only the original can tell.
            if cursor.next > applied.index && now - checked_at >= self.settings.lag_max {
                let checked = self.check_tail(to, cursor.next, &mut newest, None).await;
                self.note(&checked, |progress| &mut progress.log_error);
                if let Ok(Some(forked)) = checked {
                    return forked;
                }
                checked_at = Instant::now();
            }
            if !is_due {
                sleep(POLL).await;
                continue;
            }
            let copied = match self.has_purged(cursor.next) {
                true => self.skip_gap(to, cursor).await,
                false => self.copy_piece(to, cursor, applied.index).await,
            };
            self.note(&copied, |progress| &mut progress.log_error);
            let Ok((piece, after)) = copied else {
                sleep(RETRY).await;
                continue;
            };
            // Of two histories that both write and then list, at least one sees the other.
            let written = Some(piece).filter(|piece| piece.kind == Kind::Log);
            let checked = self.check_tail(to, cursor.next, &mut newest, written).await;
            if let Ok(Some(forked)) = checked {
                return forked;
            }
            if cursor.history == Some(HistoryHash::NONE) && after.history != cursor.history {
                self.base_wanted.notify_one();
            }
            (cursor, copied_bytes) = (after, appended);
            (newest, checked_at) = (written.or(newest), Instant::now());
            is_behind = cursor.next <= applied.index;
            let mut state = self.state();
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

    /// Looks for pieces of another history from the `newest` that is known on, or else from entry
    /// `next`. It also notices an archive that was emptied or unmounted, which would still accept
    /// new pieces, and then forgets `newest`.
    async fn check_tail(
        &self,
        to: &Destination,
        next: u64,
        newest: &mut Option<Piece>,
        written: Option<Piece>,
    ) -> io::Result<Option<Forked>> {
        let Destination { store, folder } = to.clone();
        let from = newest.map_or(next, |piece| piece.first);
        let list = move || Listing::read_tail(&store, folder, from);
        let mut tail = self.on_worker(list).await?;
        let is_same = |one: &Piece, other: &Piece| one.path() == other.path();
        let is_listed = |piece: &Piece| tail.logs.iter().any(|it| is_same(it, piece));
        if newest.take_if(|piece| !is_listed(piece)).is_some() {
            self.base_wanted.notify_one();
        }
        let known = [*newest, written];
        (tail.logs).retain(|log| !known.iter().flatten().any(|it| is_same(it, log)));
        let is_own = tail.logs.is_empty() && tail.departures.is_empty()
            || (self.judge(&to.store, move |judge| judge.accepts_tail(&tail))).await?;
        Ok((!is_own).then_some(Forked))
    }

    fn has_purged(&self, index: u64) -> bool {
        let purged = self.core.log.stats().purged_index;
        purged > 0 && purged >= index
    }

    /// Waits until there is something to archive, and finds the first entry to copy.
    async fn resume(&self, end: Option<Piece>) -> Cursor {
        let cursor = loop {
            match end {
                Some(end) => break after(&end),
                None if !self.has_data().await => {}
                None if !self.has_purged(0) => break Cursor::default(),
                None if let Ok(cursor) = self.applied_cursor().await => break cursor,
                None => {}
            }
            sleep(POLL).await;
        };
        let mut state = self.state();
        state.progress.next = cursor.next;
        // Otherwise the first piece comes first, or the record of a gap.
        if cursor.next > self.core.machine.progress().current().index {
            (state.is_copying, state.behind_since) = (true, None);
        }
        cursor
    }

    /// Gives up the entries from `from` to the applied one, and records that.
    async fn skip_gap(&self, to: &Destination, from: Cursor) -> io::Result<(Piece, Cursor)> {
        // Only if the archive answers, so that an outage leaves one gap.
        let Destination { store, folder } = to.clone();
        self.on_worker(move || Listing::read_tail(&store, folder, from.next))
            .await?;
        let (store, after) = (to.store.clone(), self.applied_cursor().await?);
        let gap = Piece {
            last: after.next - 1,
            end_ms: after.time_ms,
            ..Piece::at(folder, Kind::Gap, from.next, from.time_ms)
        };
        self.on_worker(move || gap.write(&store, &mut |_| Ok(())))
            .await?;
        tracing::error!(
            first = gap.first,
            last = gap.last,
            "the archive has a gap, because entries were purged before they were archived"
        );
        self.state().progress.gap = Some((from, gap.last));
        self.base_wanted.notify_one();
        Ok((gap, after))
    }

    /// Lets this leader and its followers fill the newest gap, which an earlier leader may have left.
    pub(super) async fn reopen_gap(&self, to: &Destination, timeline: &Timeline) {
        let Some(hole) = timeline.holes().pop().filter(|hole| hole.is_recorded) else {
            return;
        };
        let before = timeline.logs.iter().find(|log| log.last + 1 == hole.first);
        let Some(from) = before.map(after) else {
            return;
        };
        self.state().progress.gap = Some((from, hole.last));
        self.fill_gap(to, from, hole.last).await;
    }

    /// Copies the entries that the leader lacked, as after it was sent a snapshot. Returns `false`
    /// if that should be tried again.
    pub(super) async fn fill_gap(&self, to: &Destination, mut from: Cursor, last: u64) -> bool {
        while from.next <= last && !self.has_purged(from.next) {
            if self.core.machine.progress().current().index < last {
                return false;
            }
            match self.copy_piece(to, from, last).await {
                Ok((_, after)) => from = after,
                Err(_) => return false,
            }
        }
        true
    }

    async fn copy_piece(
        &self,
        to: &Destination,
        from: Cursor,
        last: u64,
    ) -> io::Result<(Piece, Cursor)> {
        let (mut source, Destination { store, folder }) = (self.source().await?, to.clone());
        if let Some(history) = from.history {
            source.remember(from.next, history);
        }
        self.on_worker(move || {
            // This drops the log, so that a slow archive does not keep it open.
            let (piece, body) = source.cut(folder, from.next..=last, from.time_ms)?;
            piece.write(&store, &mut |out| out.write_all(&body))?;
            let history = Some(piece.after);
            Ok((
                piece,
                Cursor {
                    history,
                    ..after(&piece)
                },
            ))
        })
        .await
    }
}

fn after(piece: &Piece) -> Cursor {
    Cursor {
        next: piece.last + 1,
        time_ms: piece.end_ms,
        history: None,
    }
}
