//! Recovery of the state at startup.

use std::collections::BTreeMap;
use std::io;

use kvd_core::crash_point;
use kvd_core::storage::{self, Caps, Store};
use openraft::{EntryPayload, Membership};

use crate::raft::apply::entries::executor::Executor;
use crate::raft::apply::position::Position;
use crate::raft::log::LogStore;
use crate::raft::snapshot::{self, SnapshotDir};
use crate::raft::types::{Member, NodeId, StoredMembership, log_id};

/// Recovers the state: removes partial files, and installs a complete snapshot file that is newer
/// than the engine, as after a crash during an install.
///
/// Returns the position that a restart can begin from.
///
/// # Errors
///
/// The engine or the disk failed, or the file is damaged.
pub fn recover(store: &Store, dir: &SnapshotDir) -> io::Result<Option<Position>> {
    let mark = store.mark().map_err(io::Error::other)?;
    if let Some((index, path)) = dir.complete()?.pop()
        && (index > mark.index || mark.data.is_empty())
    {
        tracing::info!(file = %path.display(), "installing a snapshot that is newer than the engine");
        crash_point!("recover_install_before");
        let installed = snapshot::install(&path, store);
        if let Err(error) = &installed
            && is_full(error)
            && !mark.data.is_empty()
            && store.engine().caps().contains(Caps::DURABLE)
            // If the engine has lost its contents, the file is the only copy.
            && store.engine().mark().is_ok_and(|now| now == mark)
        {
            // The log still continues from the engine's state: it is purged only after an
            // installation.
            tracing::warn!(file = %path.display(), "no space to install the snapshot; deleting it");
            std::fs::remove_file(&path)?;
        }
        crash_point!("recover_install_after");
        return installed.map(Some);
    }
    let durable = store.sync().map_err(io::Error::other)?;
    let position = Position::from_mark(&durable).map_err(io::Error::other)?;
    Ok(position.log_id.is_some().then_some(position))
}

/// Repairs a state that has applied entries but no membership. Up to release 0.4.0, the offline tools
/// skipped entry 0, which makes the node that bootstrapped the cluster its only member.
///
/// `node` and `member` describe this node. The log must have been replayed.
pub(crate) fn restore_first_membership(
    log: &LogStore,
    executor: &mut Executor,
    node: NodeId,
    member: Member,
) -> io::Result<()> {
    let position = executor.position();
    if position.log_id.is_none() || position.membership.log_id().is_some() {
        return Ok(());
    }
    let state = log.state();
    let (mut next, end) = (
        state.purged.map_or(0, |id| id.index + 1),
        log.stats().last_index + 1,
    );
    let membership = loop {
        let entry = if next < end {
            log.read(next, next + 1, usize::MAX)?.pop()
        } else {
            None
        };
        match entry.map(|entry| entry.payload) {
            Some(EntryPayload::Membership(first)) if next == 0 => break first,
            // Raft takes a later one from the log.
            Some(EntryPayload::Membership(_)) => return Ok(()),
            Some(_) => next += 1,
            // Only a voter votes for itself, and there has been just one.
            None if state
                .vote
                .is_some_and(|vote| vote.leader_id.voted_for == node) =>
            {
                let only = Membership::new(vec![[node].into()], BTreeMap::from([(node, member)]));
                break only.map_err(io::Error::other)?;
            }
            None => return Ok(()),
        }
    };
    tracing::warn!(
        "restoring the first membership, which an earlier release's offline tool skipped"
    );
    executor.set_membership(StoredMembership::new(Some(log_id(0, 0)), membership));
    Ok(())
}

/// Whether the error, from the engine or from file I/O, means that the disk is full.
fn is_full(error: &io::Error) -> bool {
    let inner = error.get_ref();
    let engine = inner.and_then(|error| error.downcast_ref::<storage::Error>());
    error.kind() == io::ErrorKind::StorageFull
        || engine.is_some_and(|error| error.kind() == storage::ErrorKind::NoSpace)
}
