//! Follows a server, or each shard of a Redis Cluster, as a replica until the cutover.
//!
//! The position in every stream is committed with each batch, so any later importer continues exactly
//! where the cluster is.
//!
//! The streams of shards have no common order, which is harmless while their keys are disjoint. When slots
//! move, or one shard is flushed or needs a full sync, all shards are therefore loaded again. The old keys
//! stay visible meanwhile.

mod commands;
mod cutover;
mod feed;
mod follower;
mod link;
mod position;
mod spool;
mod stream;
mod watch;

use std::time::Duration;

use indicatif::HumanBytes;

use self::cutover::written_after;
use self::follower::Follower;
use self::watch::Watch;
use super::cluster::Topology;
use super::dataset::Dataset;
use super::session::Session;
use super::{Failed, Import, Result, verify};

/// How often requests are checked and the lag is updated.
const POLL: Duration = Duration::from_millis(100);

/// Why following ends before the cutover.
enum Stop {
    Failed(Failed),
    /// Some node sees other slots in the shards.
    Moved,
    /// Only new snapshots of all shards can help, for this reason.
    Reload(String),
}

impl From<Failed> for Stop {
    fn from(error: Failed) -> Self {
        Stop::Failed(error)
    }
}

pub(super) fn follow(import: &Import, topology: &Topology, session: &mut Session) -> Result<()> {
    if let Some(warning) = topology.warning() {
        (import.say)(&format!("warning: {warning}"));
    }
    let shards = match topology.is_cluster() {
        true => format!(" (a Redis Cluster; shards: {})", topology.shards.len()),
        false => String::new(),
    };
    (import.say)(&format!(
        "replicating {}{shards} into {}, which refuses client writes until the cutover",
        import.source, import.target
    ));
    import.mention_cluster_mode(topology.is_standalone(), &session.target);
    let (mut watch, mut may_resume) = (Watch::new(import, topology.clone()), true);
    let (positions, skipped) = loop {
        match Follower::start(import, &mut watch, session, may_resume)?.run() {
            Ok(reached) => break reached,
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Moved) => {
                (import.say)("slots of the Redis Cluster have moved");
                may_resume = true;
            }
            Err(Stop::Reload(reason)) => {
                (import.say)(&reason);
                may_resume = false;
            }
        }
        watch.await_settled(session)?;
    };
    if import.verify {
        let (member, dataset) = (
            session.target.member(),
            &mut Dataset::Servers(watch.topology.clone()),
        );
        verify::run(import, &member, dataset, &skipped, &mut || {
            session.heartbeat()
        })?;
    }
    session.finish()?;
    let offsets = Vec::from_iter(positions.iter().map(|position| position.offset.to_string()));
    (import.say)(&format!(
        "cut over at offset {}: the cluster accepts writes",
        offsets.join(", ")
    ));
    if let keys @ 1.. = skipped.len() {
        (import.say)(&format!("warning: keys that remain skipped: {keys}"));
    }
    let shards = watch.topology.shards.iter().zip(&positions);
    let later = shards.filter_map(|(shard, position)| written_after(&shard.endpoint, position));
    if let bytes @ 1.. = later.sum() {
        (import.say)(&format!(
            "warning: the source has since replicated {} of writes, expiries or messages, which kvd does not have",
            HumanBytes(bytes)
        ));
    }
    Ok(())
}
