//! The calls that openraft makes to its state machine.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _};
use kvd_core::crash_point;
use kvd_core::lock::Locked as _;
use kvd_core::storage::Store;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use openraft::{OptionalSend, RaftSnapshotBuilder};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{BATCH_BYTES_MAX, ENTRIES_PER_BATCH_MAX, StateMachine, ended};
use crate::env::Watched as _;
use crate::raft::apply::jobs::ApplyJob;
use crate::raft::apply::position::Position;
use crate::raft::snapshot::meta_of;
use crate::raft::snapshot::spool::{SnapshotData, SnapshotMeta};
use crate::raft::types::{LogId, StoredMembership, TypeConfig, proposal_bytes};

/// The limit on a batch while disk space is short: it is flushed as a whole.
const LIMITED_BATCH_BYTES_MAX: usize = 8 << 10;

/// The bytes of entries that may be applied as one batch, which no short write can split.
fn short_batch_bytes(store: &Store) -> usize {
    /// A byte of short commands adds about this much to the weight of a write.
    const WEIGHT_PER_BYTE: usize = 32;
    let weight_max = store.counters().write_weight_max;
    weight_max.map_or(usize::MAX, |weight| weight / WEIGHT_PER_BYTE)
}

impl StateMachine {
    /// Applies committed entries, in batches.
    async fn apply_all<S>(&self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut entries = std::pin::pin!(entries.and_then(|(entry, responder)| async move {
            Ok((self.inner.log.with_proposal(entry).await?, responder))
        }));
        let mut more = true;
        while more && let Some(first) = entries.try_next().await? {
            let mut bytes = proposal_bytes(&first.0);
            let mut batch = vec![first];
            let fetcher = self.fetcher();
            let bytes_max = match self.inner.flusher.is_limited() {
                true => LIMITED_BATCH_BYTES_MAX,
                false if fetcher.is_some() => self.inner.fetcher.window_bytes(),
                false => BATCH_BYTES_MAX,
            };
            let bytes_max = bytes_max.min(short_batch_bytes(self.store()));
            while batch.len() < ENTRIES_PER_BATCH_MAX && bytes < bytes_max {
                match entries.next().now_or_never() {
                    Some(Some(next)) => {
                        let next = next?;
                        bytes += proposal_bytes(&next.0);
                        batch.push(next);
                    }
                    Some(None) => {
                        more = false;
                        break;
                    }
                    None => break,
                }
            }
            let (began, count) = (Instant::now(), batch.len());
            self.inner.apply_time.locked().running_since = Some(began);
            let mut _fetched = Vec::new();
            if let Some(fetcher) = fetcher {
                // The leader has fetched for its own entries before their append.
                let entries = batch
                    .iter()
                    .map(|(entry, responder)| (entry, responder.is_none()));
                let floor_ms = self
                    .progress()
                    .current()
                    .expiring
                    .then(|| self.expiry_floor().1);
                _fetched = fetcher
                    .for_entries(&*self.inner.workers, entries.collect(), floor_ms)
                    .await;
            }
            // The state must not get ahead of the local durable log, or a crash could keep the
            // state and lose its entries.
            let last = batch.last().map_or(0, |(entry, _)| entry.log_id.index);
            self.inner.log.wait_flushed(last).await?;
            self.inner.log.phases().committed(last);
            while !batch.is_empty() {
                let undelayed = batch.iter().filter(|(_, responder)| responder.is_none());
                self.inner.flusher.room(undelayed.count()).await?;
                let (done, wait) = oneshot::channel();
                let since = Instant::now();
                let job = ApplyJob::Apply { batch, since, done };
                if self.place_batch(bytes) {
                    self.inner.apply.run(job);
                } else {
                    self.inner.apply.submit(job);
                }
                batch = wait.await.map_err(|_| ended())??;
            }
            self.inner
                .apply_time
                .locked()
                .record(count, began.elapsed());
        }
        Ok(())
    }

    fn snapshot_of(&self, position: &Position) -> SnapshotOf<TypeConfig, SnapshotData> {
        SnapshotOf::<TypeConfig, SnapshotData> {
            meta: meta_of(position),
            snapshot: SnapshotData::Live(Arc::new(self.clone())),
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let position = self.position();
        Ok((position.log_id, position.membership))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        match self.apply_all(entries).await {
            // Raft's worker outlives it for a moment. The next start applies what it brings.
            Err(_) if self.inner.closed.load(Ordering::Acquire) => Ok(()),
            done => done,
        }
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let spool = match snapshot {
            SnapshotData::Spool(spool) => spool,
            // A snapshot from another state machine in this process also goes through a file, so
            // that the install can be completed after a crash.
            SnapshotData::Live(source) => self.inner.dir.take_in(source.spool().await?.1)?,
        };
        // The state never moves backwards: its entries after the snapshot were acknowledged.
        let own = self.position().log_id;
        let _checked = self.inner.shared.routing.while_replacing();
        if !self.inner.flusher.install(spool, own).await? {
            tracing::warn!(?own, "ignored a snapshot that is not newer than the state");
            return Ok(());
        }
        let asked = self.inner.apply.ask(|done| ApplyJob::Reload { done });
        asked.await.ok_or_else(ended)?
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotData>>> {
        Ok(self.durable().map(|position| self.snapshot_of(&position)))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, SnapshotData>> {
        crash_point!("snapshot_build_before");
        // Upkeep makes the state durable just before it purges; a volatile engine would be written
        // out twice.
        if !self.inner.durable_since_snapshot.load(Ordering::Relaxed) {
            self.make_durable().await?;
        }
        self.inner
            .durable_since_snapshot
            .store(false, Ordering::Relaxed);
        crash_point!("snapshot_build_after");
        let durable = self.durable().ok_or_else(ended)?;
        Ok(self.snapshot_of(&durable))
    }
}
