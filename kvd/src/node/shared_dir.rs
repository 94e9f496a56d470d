//! The data directory, for the tasks that read or update its identity. Readers get a copy, so they
//! never wait for the disk.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::timeout;

use crate::data_dir::incarnation::{Incarnation, Incarnations};
use crate::data_dir::{DataDir, Identity};
use crate::env::{self, Workers};
use crate::raft::NodeId;

#[derive(Clone)]
pub(super) struct SharedDir(Arc<Inner>);

struct Inner {
    dir: Mutex<DataDir>,
    stored: Mutex<Identity>,
    /// Lets handshakes occupy only one worker.
    noting: Arc<tokio::sync::Mutex<()>>,
}

/// Publishes the identity when it is dropped.
pub(super) struct DirGuard<'a> {
    dir: MutexGuard<'a, DataDir>,
    stored: &'a Mutex<Identity>,
}

impl SharedDir {
    pub(super) fn new(dir: DataDir) -> Self {
        SharedDir(Arc::new(Inner {
            stored: Mutex::new(dir.identity().clone()),
            dir: Mutex::new(dir),
            noting: Arc::default(),
        }))
    }

    /// Waits for a running update, and so for the disk.
    pub(super) fn lock(&self) -> DirGuard<'_> {
        DirGuard {
            dir: self.0.dir.locked(),
            stored: &self.0.stored,
        }
    }

    pub(super) fn identity(&self) -> Identity {
        self.0.stored.locked().clone()
    }

    /// [`DataDir::note_peer`] on a worker. If the disk takes longer than `patience`, a later
    /// handshake may have to store the start: a hung leader must reach its peers to hand over.
    pub(super) async fn note_peer(
        &self,
        workers: &dyn Workers,
        node: NodeId,
        starts: &Incarnations,
        patience: Duration,
    ) -> Result<Result<(), Incarnation>, String> {
        match self.identity().last_seen(node) {
            seen if seen == starts.latest() => Ok(Ok(())),
            Some(seen) if starts.latest().is_some() && starts.lack(seen) => Ok(Err(seen)),
            _ => timeout(patience, self.store_peer(workers, node, starts))
                .await
                .unwrap_or(Ok(Ok(()))),
        }
    }

    async fn store_peer(
        &self,
        workers: &dyn Workers,
        node: NodeId,
        starts: &Incarnations,
    ) -> Result<Result<(), Incarnation>, String> {
        let noting = self.0.noting.clone().lock_owned().await;
        let (dir, starts) = (self.clone(), starts.clone());
        let noted = env::blocking(workers, move || {
            let _noting = noting;
            dir.lock().note_peer(node, &starts)
        });
        let noted = noted.await.ok_or("the worker has ended")?;
        noted.map_err(|error| error.to_string())
    }
}

impl Deref for DirGuard<'_> {
    type Target = DataDir;

    fn deref(&self) -> &DataDir {
        &self.dir
    }
}

impl DerefMut for DirGuard<'_> {
    fn deref_mut(&mut self) -> &mut DataDir {
        &mut self.dir
    }
}

impl Drop for DirGuard<'_> {
    fn drop(&mut self) {
        *self.stored.locked() = self.dir.identity().clone();
    }
}
