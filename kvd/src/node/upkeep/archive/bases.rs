//! Takes the archive's base snapshots, and deletes what has expired.

use std::fs::File;
use std::io;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Archiver, Destination, Forked};
use crate::archive::piece::{Kind, Piece};
use crate::archive::{Listing, shard_name};
use crate::env::Watched as _;
use crate::raft::apply::entries::history::HistoryHash;
use crate::raft::apply::position::Position;
use crate::raft::snapshot;
use crate::routing::Table;

/// The bounds of the time between two listings of the timeline, and between two attempts.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(900);

/// After a gap, the followers have this long to fill it before it is counted again.
const RECOUNT_AFTER: Duration = Duration::from_secs(5);

/// The name of a shard that has others.
fn name_in(table: Option<&Table>) -> Option<&str> {
    let state = &table
        .filter(|it| it.state.is_shared() && !it.state.is_stand_in())?
        .state;
    Some(&state.own().name)
}

impl Archiver {
    /// Lets an operator tell the timelines of shards apart.
    async fn record_name(&self, to: &Destination, name: Option<String>) -> io::Result<()> {
        let Some(name) = name else { return Ok(()) };
        let to = to.clone();
        let index = self.core.machine.progress().current().index;
        self.on_worker(move || shard_name::record(&to.store, to.folder, index, &name))
            .await
    }

    /// The leader's loop.
    pub(super) async fn keep_bases(&self, to: &Destination) -> Forked {
        let interval = self.settings.base_interval.min(self.settings.retention);
        let mut retry = PAUSE_MIN;
        loop {
            // The log must reach back to a base, so it starts first.
            while !self.state().is_copying {
                sleep(PAUSE_MIN / 5).await;
            }
            let name = name_in(self.routing.table().as_deref()).map(str::to_owned);
            let named = self.record_name(to, name.clone()).await;
            let tended = match self.tend(to, interval).await.transpose() {
                Some(tended) => named.and(tended),
                None => return Forked,
            };
            self.note(&tended, |progress| &mut progress.base_error);
            let pause = match tended {
                Ok(took_base) => {
                    retry = PAUSE_MIN;
                    (interval / 4)
                        .clamp(PAUSE_MIN, if took_base { RECOUNT_AFTER } else { PAUSE_MAX })
                }
                Err(_) => {
                    retry = (2 * retry).min(PAUSE_MAX / 15);
                    retry
                }
            };
            let mut tables = self.routing.changes();
            let renamed = tables.wait_for(|table| name_in(table.as_deref()) != name.as_deref());
            tokio::select! {
                biased;
                _ = timeout(pause, self.base_wanted.notified()) => {}
                true = async { renamed.await.is_ok() } => {}
            }
        }
    }

    /// Returns whether it took a base; `None` if the folder is not this history's alone.
    async fn tend(&self, to: &Destination, interval: Duration) -> io::Result<Option<bool>> {
        let Destination { store, folder } = to.clone();
        let listing = self
            .on_worker(move || Listing::read(&store, folder))
            .await?;
        let judged = self.judge(&to.store, move |judge| judge.own_timeline(&listing));
        let Some(timeline) = judged.await? else {
            return Ok(None);
        };
        // Deleting comes first, since it makes room in a full archive.
        let expired = timeline.expired(self.settings.retention.as_millis() as u64);
        let expired = Vec::from_iter(expired.into_iter().map(Piece::path));
        let store = to.store.clone();
        let deleted = self.on_worker(move || store.delete(&expired)).await;
        self.reopen_gap(to, &timeline).await;
        let (applied, newest) = (
            self.core.machine.progress().current(),
            timeline.bases.last(),
        );
        let next = {
            let progress = &mut self.state().progress;
            progress.gaps = timeline.holes().len() as u64;
            if progress.base_ms.is_some() && newest.is_none() {
                tracing::error!("the archive has lost its bases: was it emptied or unmounted?");
                progress.losses += 1;
            }
            progress.base_ms = newest.map(|base| base.end_ms);
            progress.next
        };
        let is_old = newest.is_some_and(|base| {
            Duration::from_millis(applied.time_ms.abs_diff(base.end_ms)) >= interval
        });
        // Pieces without hashes may hide a fork, so later moments should not depend on them.
        let is_unproven = newest.is_some_and(|base| !base.is_hashed())
            && self.applied_cursor().await?.history != Some(HistoryHash::NONE);
        let is_due = is_old || is_unproven || timeline.lacks_base_for(next);
        if is_due {
            self.take_base(to.clone()).await?;
        }
        deleted.map(|()| Some(is_due))
    }

    async fn take_base(&self, to: Destination) -> io::Result<()> {
        let (_, spool) = self
            .exporter
            .guarded_backup()
            .await
            .map_err(|reply| match reply {
                kvd_core::resp::Reply::Error(text) => io::Error::other(text),
                other => io::Error::other(format!("{other:?}")),
            })?;
        let upload = move || {
            let (mark, time_ms, ..) = snapshot::describe(&spool.path)?;
            let mut base = Piece::at(to.folder, Kind::Base, mark.index, time_ms);
            base.before = Position::history_of(&mark);
            base.after = base.before;
            let mut file = File::open(&spool.path)?;
            base.bytes = file.metadata()?.len();
            base.write(&to.store, &mut |out| io::copy(&mut file, out).map(drop))?;
            drop(spool);
            Ok(base)
        };
        let base = self.on_worker(upload).await?;
        tracing::info!(index = base.last, "base snapshot archived");
        self.state().progress.base_ms = Some(base.end_ms);
        Ok(())
    }
}
