//! Forces a new single-member cluster from a surviving member's directory or from a backup.

use std::fs::File;
use std::path::Path;

use kvd_core::keyspace::{Limits, View};
use kvd_core::shards::Label;
use openraft::EntryPayload;

use super::{Error, StoppedNode, engine_failed, fits, read_log};
use crate::config;
use crate::data_dir::{Addresses, Birth, DataDir, Stage, new_ids};
use crate::env::Random;
use crate::node::{JOIN_INTENTS, OpenEngine};
use crate::progress::{self, Bars};
use crate::raft::apply::entries::executor::META_DELETE;
use crate::raft::entry::{self, GroupBuilder, Stamp};
use crate::raft::log::{self, Contents, JournalState, RestartError};
use crate::raft::{Entry, Member, NodeId, Proposal, Vote, log_id, snapshot};

/// The only member of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reborn {
    /// Its node id.
    pub node: NodeId,
    /// The new cluster's id.
    pub cluster: u128,
    /// Its name.
    pub name: String,
    /// The last entry of the old cluster that it holds.
    pub last: u64,
    /// How many entries had to be applied from the log.
    pub applied: u64,
}

/// Makes the member in `path` the only member of a new cluster. Its whole log is applied, including
/// entries not known to be committed, since they may have been acknowledged. Entries that only the
/// lost members had are lost.
///
/// If it is interrupted, the node cannot start until it has been run again.
///
/// # Errors
///
/// Nothing is changed if the node never was a member, its log is damaged, or log and state are
/// inconsistent. Writing a file may also fail.
pub fn force_new_cluster(
    path: &Path,
    open_engine: &OpenEngine,
    random: &Random,
) -> Result<Reborn, Error> {
    force_with_label(path, open_engine, random).map(|(reborn, _)| reborn)
}

/// As [`force_new_cluster`], and returns the shard that the member was of.
#[doc(hidden)]
pub fn force_with_label(
    path: &Path,
    open_engine: &OpenEngine,
    random: &Random,
) -> Result<(Reborn, Option<Label>), Error> {
    let mut dir = DataDir::open_stopped(path)?;
    let identity = dir.identity().clone();
    if identity.stage != Stage::Founded {
        return Err(Error::Refused(format!(
            "{} does not belong to a cluster member: its stage is {:?}",
            path.display(),
            identity.stage
        )));
    }
    // An interrupted run may have removed the log, after applying its entries.
    let mut log = match dir.log().exists() || !identity.rebuilding {
        true => Some(read_log(&dir)?),
        false => None,
    };
    let mut state = StoppedNode::open(&dir, open_engine)?;
    if let Some(log) = &mut log {
        match fits(&dir, log, &state) {
            // The state is authoritative here, so a log that lags it is acceptable.
            Err(Error::Restart(
                RestartError::StateAhead { .. }
                | RestartError::CommittedLost { .. }
                | RestartError::Vote { .. },
            )) => {}
            // An interrupted run may have applied its own entries.
            Err(Error::Restart(RestartError::TermMismatch { .. })) if identity.rebuilding => {}
            fits => fits?,
        }
    }
    dir.update(|identity| identity.rebuilding = true)?;
    let applied = match &log {
        Some(log) => state.catch_up(log, u64::MAX)?,
        None => 0,
    };
    let known = state.position().membership.nodes();
    let member = known
        .filter(|(id, _)| **id == identity.node)
        .map(|(_, member)| member.clone())
        .next();
    let member = member.unwrap_or_else(|| placeholder(&identity.name));
    bootstrap(dir, state, member, applied, random)
}

/// Restores a snapshot file into a directory, which must be absent or empty, as the only member of
/// a new cluster.
///
/// # Errors
///
/// Nothing is changed if the file is not a valid snapshot or the directory is not empty. If writing
/// a file fails, the call can be repeated.
pub fn restore_snapshot(
    file: &Path,
    path: &Path,
    birth: &Birth,
    open_engine: &OpenEngine,
    random: &Random,
) -> Result<Reborn, Error> {
    restore_with_progress(file, path, birth, open_engine, random, progress::hidden)
        .map(|(reborn, _)| reborn)
}

/// As [`restore_snapshot`], with progress bars. It also returns the shard that the backup is of.
#[doc(hidden)]
pub fn restore_with_progress(
    file: &Path,
    path: &Path,
    birth: &Birth,
    open_engine: &OpenEngine,
    random: &Random,
    bars: Bars,
) -> Result<(Reborn, Option<Label>), Error> {
    let bytes = file.metadata().ok().map(|metadata| metadata.len());
    let mark =
        snapshot::verify_through(file, |file| bars("verifying", bytes).wrap_read(file))?.mark;
    let dir = DataDir::create(path, birth, random)?;
    let mut state = StoppedNode::open(&dir, open_engine)?;
    let bar = bars("restoring", bytes);
    snapshot::replace(bar.wrap_read(File::open(file)?), &mark, &state.store)?;
    state.executor.reload().map_err(std::io::Error::other)?;
    bootstrap(dir, state, placeholder(&birth.name), 0, random)
}

/// A member with default addresses. Its first start announces the real ones.
pub(super) fn placeholder(name: &str) -> Member {
    Member {
        name: name.to_owned(),
        raft_addr: config::RAFT_ADDR.to_owned(),
        client_addr: config::ADDR.to_owned(),
    }
}

/// Applies entries that make `member` the only member, and creates a log that starts after them.
pub(super) fn bootstrap(
    mut dir: DataDir,
    mut state: StoppedNode,
    member: Member,
    applied: u64,
    random: &Random,
) -> Result<(Reborn, Option<Label>), Error> {
    let label = state.label()?;
    let (node, cluster) = new_ids(random);
    let last = state.position().index();
    // A cluster's first entry has term 0, in which there was no vote.
    let term = state.position().log_id.map_or(0, |id| id.leader_id.term) + 1;
    let forget = forget_joins(&state)?;
    let members = std::collections::BTreeMap::from([(node, member.clone())]);
    let membership = openraft::Membership::new(vec![[node].into()], members)
        .map_err(|error| Error::Refused(error.to_string()))?;
    let entries = [
        Entry {
            log_id: log_id(term, last + 1),
            payload: EntryPayload::Normal(Proposal::new(forget)),
        },
        Entry {
            log_id: log_id(term, last + 2),
            payload: EntryPayload::Membership(membership),
        },
    ];
    state.apply(&entries)?;
    state.make_durable()?;
    state.close()?;
    let end = log_id(term, last + 2);
    let identity = log::Identity {
        cluster,
        group: 0,
        node,
    };
    let contents = Contents {
        state: JournalState {
            vote: Some(Vote::new(term, node)),
            last: Some(end),
            committed: None,
            purged: Some(end),
        },
        entries: &mut std::iter::empty(),
    };
    log::rebuild(&dir.log(), identity, contents)?;
    dir.found(
        node,
        cluster,
        Addresses {
            raft: member.raft_addr,
            client: member.client_addr,
        },
    )?;
    let reborn = Reborn {
        node,
        cluster,
        name: dir.identity().name.clone(),
        last,
        applied,
    };
    Ok((reborn, label))
}

/// The entry that deletes the old cluster's pending joins.
fn forget_joins(state: &StoppedNode) -> Result<bytes::Bytes, Error> {
    let position = state.position();
    let read = state.store.read()?;
    let intents = View::new(&read, position.time_ms, position.time_ms)
        .and_then(|view| view.systems(JOIN_INTENTS))
        .map_err(engine_failed)?;
    let mut group = GroupBuilder::internal();
    for (name, _) in &intents {
        group.command(&[META_DELETE, name.as_bytes()]);
    }
    let stamp = Stamp {
        level: position.level,
        time_ms: position.time_ms,
        seed: 0,
        limits: Limits::default(),
    };
    Ok(entry::encode(stamp, &[group.finish()]))
}
