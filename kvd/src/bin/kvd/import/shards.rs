//! The shards of the cluster that is imported into. A cluster without shards counts as one.

use kvd_core::keyspace::{Limits, SlotRange, slot};
use kvd_core::shards::show_ranges;

use super::target::Target;
use super::{Failed, Result};
use crate::client::Endpoint;
use crate::client::shards::{Layout, Shard, owners, parse_status, ranges};

pub(super) struct Targets {
    /// There is at least one.
    pub(super) all: Vec<Target>,
    /// In the same order; empty without shards.
    pub(super) shards: Vec<Shard>,
}

/// Which of the targets has each slot.
#[derive(PartialEq, Eq)]
pub(super) struct Owners {
    of_slot: Vec<usize>,
    lost: Vec<SlotRange>,
}

/// What [`connect_each`] has found.
pub(super) struct Reached {
    pub(super) targets: Vec<Result<Target>>,
    shards: Vec<Shard>,
    fenced: Option<String>,
}

/// Tries every shard. A fenced node stands only for its own cluster.
pub(super) fn connect_each(node: &Endpoint) -> Result<Reached> {
    let layout = Layout::of(node).map_err(|error| {
        Failed::broken(node, error).hint("--addr names a node of the kvd cluster")
    })?;
    let (shards, fenced) = match layout {
        Layout::Sharded(shards) if shards.fenced.is_none() => (shards.all, None),
        Layout::Sharded(shards) => (Vec::new(), shards.fenced),
        Layout::Whole | Layout::Unknown => (Vec::new(), None),
    };
    Ok(Reached {
        targets: match shards.is_empty() {
            true => vec![Ok(Target::connect(node)?)],
            false => shards.iter().map(Target::of_shard).collect(),
        },
        shards,
        fenced,
    })
}

impl Targets {
    /// Fails unless every shard is up.
    pub(super) fn connect(node: &Endpoint) -> Result<Self> {
        let reached = connect_each(node)?;
        if let Some(reason) = reached.fenced {
            return Err(Failed::refused(format!("{node}: {reason}")));
        }
        Ok(Targets {
            all: reached.targets.into_iter().collect::<Result<_>>()?,
            shards: reached.shards,
        })
    }
}

/// What fits in every shard, since slots may move.
pub(super) fn common_limits<'a>(targets: impl Iterator<Item = &'a Target>) -> Limits {
    let limits = targets.map(|target| target.limits);
    let least = limits.min_by_key(|limits| limits.value_bytes_max);
    least.expect("there is a target")
}

impl Owners {
    /// Asks each shard for its own slots, which only it knows exactly.
    pub(super) fn ask<'a>(targets: impl ExactSizeIterator<Item = &'a mut Target>) -> Result<Self> {
        let (count, mut claims, mut lost) = (targets.len(), Vec::new(), Vec::new());
        for target in targets {
            let Some(name) = target.shard.clone() else {
                claims.push(vec![SlotRange::ALL]);
                continue;
            };
            let status = parse_status(&target.call(&["SHARD", "STATUS"])?)
                .filter(|it| it.own == name && it.fenced.is_none() && it.shards.len() == count);
            let own = status.and_then(|it| it.shards.into_iter().find(|it| it.name == name));
            let Some(own) = own else {
                return Err(Failed::refused(
                    "a shard has been added, removed or replaced meanwhile",
                )
                .hint("repeat the command"));
            };
            lost.extend(ranges(&own.lost_slots));
            claims.push(ranges(&[own.slots, own.lost_slots].concat()));
        }
        let moving = |reason| Failed::refused(reason).hint("repeat the command afterwards");
        Ok(Owners {
            of_slot: owners(&claims).map_err(moving)?,
            lost,
        })
    }

    /// The position of a key's shard.
    pub(super) fn of(&self, key: &[u8]) -> usize {
        self.of_slot[usize::from(slot(key))]
    }

    /// Fails if some keys would have no shard.
    pub(super) fn check_served(&self) -> Result<()> {
        if self.lost.is_empty() {
            return Ok(());
        }
        let message = format!("no shard serves the lost slots {}", show_ranges(&self.lost));
        Err(Failed::refused(message).hint("`kvd shard claim` serves them again"))
    }
}
