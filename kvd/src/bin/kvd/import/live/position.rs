//! What the cluster stores with each batch, so that another importer can resume.
//!
//! ```text
//! [cluster:LAYOUT ]ID OFFSET DB[,ID OFFSET DB]...[;skipped]
//! ```

use crate::import::cluster::Topology;

/// Only the importer that has skipped keys knows them, so another must start from new snapshots.
const SKIPPED: &str = ";skipped";

/// A place in a server's replication stream, between two transactions.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The replication id.
    pub(super) id: String,
    pub(super) offset: u64,
    /// The database that the stream has selected.
    pub(super) db: u64,
}

/// Starts the text for this topology.
pub(super) fn prefix(topology: &Topology) -> String {
    match topology.is_cluster() {
        true => format!("cluster:{} ", topology.layout()),
        false => String::new(),
    }
}

pub(super) fn encode<'a>(
    prefix: &str,
    shards: impl Iterator<Item = &'a Position>,
    has_skipped: bool,
) -> String {
    let shards = shards.map(|Position { id, offset, db }| format!("{id} {offset} {db}"));
    let end = if has_skipped { SKIPPED } else { "" };
    format!("{prefix}{}{end}", Vec::from_iter(shards).join(","))
}

/// The position in each shard; `None` if the import cannot continue from there.
pub(super) fn decode(text: &str, topology: &Topology) -> Option<Vec<Position>> {
    let shard = |text: &str| match Vec::from_iter(text.split(' '))[..] {
        [id, offset, db] => Some(Position {
            id: id.into(),
            offset: offset.parse().ok()?,
            db: db.parse().ok()?,
        }),
        _ => None,
    };
    let shards = text.strip_prefix(&prefix(topology))?.split(',').map(shard);
    let shards = shards.collect::<Option<Vec<_>>>()?;
    (shards.len() == topology.shards.len() && !text.ends_with(SKIPPED)).then_some(shards)
}
