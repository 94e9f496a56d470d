//! Finds the folder of this cluster's history, and begins a new one after a rollback or a copy.

use std::io;
use std::sync::Arc;

use tokio::time::{Instant, sleep};

use super::log::{POLL, RETRY};
use super::{Archiver, Cursor, Destination, Progress, TimelineId};
use crate::archive::piece::Piece;
use crate::archive::{Claim, Folder, Judge, Listing, Source, Store};
use crate::raft::apply::position::Position;

/// The most that is read at once, because a read delays appends.
const READ_BYTES: usize = 256 << 10;

impl Archiver {
    /// The folder, and the last piece of this history. Retries until the archive answers, even
    /// without data, so that wrong settings show at once.
    pub(super) async fn claim_folder(
        &self,
        store: &Arc<Store>,
        trusts_progress: bool,
    ) -> (Destination, Option<Piece>) {
        let claim = loop {
            // First, since a store that hangs takes long to fail.
            if self.has_data().await {
                let mut state = self.state();
                state.behind_since.get_or_insert(Instant::now());
            }
            let claimed = self.try_claim(store, trusts_progress).await;
            self.note(&claimed, |progress| &mut progress.log_error);
            if let Ok(claim) = claimed {
                break claim;
            }
            sleep(RETRY).await;
        };
        let (folder, progress) = (claim.folder, &mut self.state().progress);
        // A leader of release 0.3.0 names no folder, and uses the first.
        let last_used = progress.folder(self.core.cluster);
        if last_used.unwrap_or(Folder::first_of(self.core.cluster)) != folder {
            *progress = Progress::default();
        }
        progress.timeline = Some(TimelineId(folder.id));
        let store = store.clone();
        (Destination { store, folder }, claim.end)
    }

    async fn try_claim(&self, store: &Arc<Store>, trusts_progress: bool) -> io::Result<Claim> {
        let progress = self.progress();
        let last_used = progress.folder(self.core.cluster);
        // After a failover the tail is enough, where a whole listing takes many requests.
        if let Some(folder) = last_used.filter(|_| trusts_progress) {
            let listed = store.clone();
            let list = move || Listing::read_tail(&listed, folder, progress.newest_piece);
            let tail = self.on_worker(list).await?;
            if let end @ Some(_) = tail.end()
                && (self.judge(store, move |judge| judge.accepts_tail(&tail))).await?
            {
                return Ok(Claim::resume(folder, end));
            }
        }
        let (listed, cluster) = (store.clone(), self.core.cluster);
        let listings = self.on_worker(move || Listing::of_cluster(&listed, cluster));
        let listings = listings.await?;
        let random = || u128::from(self.core.env.random.next());
        let unused = Folder {
            cluster,
            id: random() << 64 | random(),
        };
        let claim = self.judge(store, move |judge| {
            judge.claim(&listings, last_used, unused)
        });
        let claim = claim.await?;
        if let Some(departure) = claim.departure {
            let store = store.clone();
            self.on_worker(move || departure.write(&store)).await?;
            tracing::warn!(
                timeline = %format!("{:032x}", departure.to.id),
                parent = %format!("{:032x}", departure.from.id),
                "beginning a new timeline, because the archive has another history of this \
                 cluster: was a directory rolled back, or is a copy running?"
            );
        }
        Ok(claim)
    }

    /// Compares what has been listed with this member's log. The read barrier comes first, or a
    /// deposed leader would take its successor's pieces for another history.
    pub(super) async fn judge<T: Send + 'static>(
        &self,
        store: &Arc<Store>,
        compare: impl FnOnce(&mut Judge<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        while self.barrier.pass().await.is_err() {
            sleep(POLL).await;
        }
        let (store, inner) = (store.clone(), self.inner_hashes.clone());
        let source = self.source().await?;
        self.on_worker(move || {
            compare(&mut Judge {
                store: &store,
                inner: &inner,
                source,
            })
        })
        .await
    }

    pub(super) async fn applied_cursor(&self) -> io::Result<Cursor> {
        let state = self.core.machine.store().clone();
        let mark = self.read_state(move || state.mark().map_err(io::Error::other));
        let mark = mark.await?;
        Ok(Cursor {
            next: mark.index + 1,
            time_ms: Position::time_of(&mark),
            history: Some(Position::history_of(&mark)),
        })
    }

    pub(super) async fn source(&self) -> io::Result<Source> {
        let (applied, log) = (self.applied_cursor().await?, self.core.log.clone());
        Ok(Source::new(
            Box::new(move |range| {
                crate::env::note_progress();
                log.read(*range.start(), range.end() + 1, READ_BYTES)
            }),
            applied.next - 1,
            applied.history.unwrap_or_default(),
        ))
    }
}
