//! Finds all shards of a cluster from any of its nodes.

use std::io::{self, ErrorKind};

use kvd::metrics::shards::{ShardStatus, ShardsStatus, Slots};
use kvd_core::keyspace::SlotRange;
use kvd_core::keyspace::encoding::SLOTS;
use kvd_core::resp::Reply;
use kvd_core::shards::show_ranges;

use super::{Endpoint, REPLY_TIME, SlotSet};

/// What a node says about its cluster.
pub(crate) enum Layout {
    /// It has no shards.
    Whole,
    /// The user may not ask.
    Unknown,
    Sharded(Shards),
}

pub(crate) struct Shards {
    pub(crate) all: Vec<Shard>,
    /// `None` if the asked node runs 0.3.0.
    pub(crate) set_id: Option<String>,
    /// The name of the asked node's shard.
    pub(crate) own: String,
    /// Why that node serves no keys. Its map may then be of any age.
    pub(crate) fenced: Option<String>,
}

pub(crate) struct Shard {
    pub(crate) status: ShardStatus,
    pub(crate) members: Vec<Endpoint>,
}

impl Layout {
    /// Fails with [`ErrorKind::PermissionDenied`] if there are shards that the user may not list.
    pub(crate) fn of(node: &Endpoint) -> io::Result<Layout> {
        let mut client = node.connect(REPLY_TIME)?;
        let reply = client.call(&["SHARD", "STATUS"])?;
        if let Some(status) = parse_status(&reply) {
            return Ok(match status.sharded {
                true => Layout::Sharded(Shards::new(node, status)),
                false => Layout::Whole,
            });
        }
        if reply.error_prefix() != Some("NOPERM") {
            return Ok(Layout::Whole);
        }
        match client.call(&["CLUSTER", "SLOTS"])? {
            // Adjacent slots of one shard are one range.
            Reply::Array(ranges) if ranges.len() > 1 => Err(io::Error::new(
                ErrorKind::PermissionDenied,
                "the cluster has shards, so the user needs +shard|status",
            )),
            reply if reply.error_prefix() == Some("NOPERM") => Ok(Layout::Unknown),
            _ => Ok(Layout::Whole),
        }
    }
}

/// The reply of SHARD STATUS.
pub(crate) fn parse_status(reply: &Reply) -> Option<ShardsStatus> {
    match reply {
        Reply::Bulk(json) => serde_json::from_slice(json).ok(),
        _ => None,
    }
}

pub(crate) fn ranges(slots: &[Slots]) -> Vec<SlotRange> {
    let range = |[first, last]: &Slots| SlotRange::new(*first, *last);
    slots.iter().filter_map(range).collect()
}

/// For each slot, the position of the shard whose ranges have it. `Err` names the slots that are not
/// in exactly one shard, as during a move.
pub(crate) fn owners(shards: &[Vec<SlotRange>]) -> Result<Vec<usize>, String> {
    let mut claims = vec![(0, 0); SLOTS.into()];
    for (n, ranges) in shards.iter().enumerate() {
        for slot in ranges.iter().flat_map(|range| range.slots()) {
            let (owner, count) = &mut claims[usize::from(slot)];
            (*owner, *count) = (n, *count + 1);
        }
    }
    let wrong = (0..SLOTS).filter(|slot| claims[usize::from(*slot)].1 != 1);
    match &wrong.collect::<SlotSet>().ranges()[..] {
        [] => Ok(claims.into_iter().map(|(owner, _)| owner).collect()),
        wrong => Err(format!("the slots {} are being moved", show_ranges(wrong))),
    }
}

/// A shard's members, the most promising first, with the login and the kind of port of `seed`. That node
/// comes first in its own shard, since its announced address may be out of reach.
pub(crate) fn members(shard: &ShardStatus, seed: &Endpoint, own: &str) -> Vec<Endpoint> {
    let mut members = Vec::from_iter(&shard.members);
    members.sort_by_key(|member| (shard.leader.as_ref() != Some(&member.name), member.down));
    let addrs = members.iter().filter_map(|member| match seed.is_tls() {
        true => member.tls_addr.as_ref(),
        false => member.client_addr.as_ref(),
    });
    let first = (shard.name == own).then(|| seed.clone());
    (first.into_iter().chain(addrs.map(|addr| seed.at(addr)))).collect()
}

impl Shards {
    fn new(node: &Endpoint, status: ShardsStatus) -> Self {
        let shard = |shard: ShardStatus| Shard {
            members: members(&shard, node, &status.own),
            status: shard,
        };
        Shards {
            all: status.shards.into_iter().map(shard).collect(),
            set_id: status.set_id,
            own: status.own,
            fenced: status.fenced,
        }
    }
}

impl Shard {
    pub(crate) fn name(&self) -> &str {
        &self.status.name
    }

    /// The first member that accepts the login. Errors name the shard.
    pub(crate) fn member(&self) -> io::Result<&Endpoint> {
        let name = self.name();
        // Another cluster may be at its addresses, such as its restored copy.
        if !self.status.reachable {
            return Err(io::Error::other(format!("{name} is down")));
        }
        let mut last = io::Error::other(format!(
            "{name} has no client port of this kind, with or without TLS"
        ));
        for member in &self.members {
            let error = match member.connect(REPLY_TIME) {
                Ok(_) => return Ok(member),
                Err(error) => error,
            };
            last = io::Error::new(error.kind(), format!("{name}: {member}: {error}"));
            if last.kind() == ErrorKind::PermissionDenied {
                break;
            }
        }
        Err(last)
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::shards::parse_ranges;

    use super::*;

    #[test]
    fn every_slot_must_be_in_exactly_one_shard() {
        let of = |texts: &[&str]| {
            owners(&Vec::from_iter(
                texts.iter().map(|text| parse_ranges(text).unwrap()),
            ))
        };
        assert_eq!(of(&["1-16383", "", "0"]).unwrap()[..2], [2, 0]);
        for (shards, wrong) in [(["0-4", "8-16383"], "5-7"), (["0-9", "9-16382"], "9,16383")] {
            assert_eq!(
                of(&shards),
                Err(format!("the slots {wrong} are being moved"))
            );
        }
    }
}
