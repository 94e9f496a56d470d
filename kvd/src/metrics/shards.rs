//! All shards as one node sees them: the JSON of `SHARD STATUS`, and part of `/v1/status`.
//!
//! Fields may be added but never removed, and new ones must be optional.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The first and the last slot of a range.
pub type Slots = [u16; 2];

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardsStatus {
    /// Whether keys are spread over shards. Otherwise the cluster is listed as the only one.
    pub sharded: bool,
    /// Identifies the set of shards, also after all are replaced. `None` without shards, or from 0.3.0.
    #[serde(default)]
    pub set_id: Option<String>,
    /// The shard of the node that answered. It is not listed if it has been removed.
    pub own: String,
    /// Why that shard serves no keys: it is a restored copy, was put back in time, or has been replaced.
    pub fenced: Option<String>,
    /// Sorted by name.
    pub shards: Vec<ShardStatus>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ShardStatus {
    pub name: String,
    pub cluster_id: String,
    pub slots: Vec<Slots>,
    /// The slots that it lost in a replacement. No shard serves them until they are claimed.
    pub lost_slots: Vec<Slots>,
    /// Whether a member has answered. Otherwise the following fields are from an earlier answer.
    pub reachable: bool,
    /// Why it serves no keys, if it has answered so.
    #[serde(default)]
    pub fenced: Option<String>,
    pub leader: Option<String>,
    /// In all databases.
    pub keys: Option<u64>,
    pub moving: Option<MoveStatus>,
    pub members: Vec<ShardMember>,
    /// Whether a client must log in to use keys. This and the following fields are `None` if it is
    /// down or runs 0.3.0.
    #[serde(default)]
    pub needs_login: Option<bool>,
    /// The first listed shard with the same users, which may be itself.
    #[serde(default)]
    pub users_as: Option<String>,
    /// The same for the function libraries.
    #[serde(default)]
    pub functions_as: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardMember {
    pub name: String,
    pub raft_addr: String,
    /// Its plain client port, if it has one.
    pub client_addr: Option<String>,
    pub tls_addr: Option<String>,
    pub down: bool,
}

/// A shard's side of a running move.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MoveStatus {
    pub from: String,
    pub to: String,
    pub slots: Slots,
    /// `preparing`, `frozen`, `moved` or `aborted` on the source; `importing` or `ready` on the target.
    pub phase: String,
}

impl ShardsStatus {
    /// One line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data serializes")
    }

    pub fn named(&self, name: &str) -> Option<&ShardStatus> {
        self.shards.iter().find(|shard| shard.name == name)
    }

    /// `None` if the shard of the node that answered has been removed.
    pub fn own(&self) -> Option<&ShardStatus> {
        self.named(&self.own)
    }

    /// One word for display. The status page has the same rules.
    pub fn state_of(&self, shard: &ShardStatus) -> &'static str {
        match (self.fenced.is_some(), shard.reachable) {
            (true, _) if shard.name == self.own => "fenced",
            // A fenced cluster does not ask the others by itself.
            (true, false) => "unknown",
            (false, false) => "down",
            (_, true) if shard.fenced.is_some() => "fenced",
            (_, true) if shard.leader.is_none() => "leaderless",
            (_, true) => "up",
        }
    }

    /// Whether this is another shard, and is known not to serve.
    pub(crate) fn is_down(&self, shard: &ShardStatus) -> bool {
        self.fenced.is_none() && shard.name != self.own && !shard.is_up()
    }

    /// The running moves, each once: in the source's phase, if that has answered.
    pub fn moves(&self) -> Vec<&MoveStatus> {
        let answered = self.shards.iter().filter(|shard| shard.reachable);
        let mut moves = Vec::from_iter(answered.filter_map(|shard| {
            let moving = shard.moving.as_ref()?;
            Some((moving, moving.from != shard.name))
        }));
        moves.sort_by_key(|(it, is_incoming)| (&it.from, &it.to, *is_incoming));
        moves.dedup_by_key(|(it, _)| (&it.from, &it.to));
        moves.into_iter().map(|(moving, _)| moving).collect()
    }

    /// How the users and functions of the shards are known to differ.
    pub fn differences(&self) -> Vec<String> {
        let mut found = Vec::new();
        if let Some(guarded) = self.shards.iter().find(|it| it.needs_login == Some(true)) {
            let open = self
                .shards
                .iter()
                .filter(|it| it.needs_login == Some(false));
            found.extend(
                open.map(|it| format!("{} needs no login, unlike {}", it.name, guarded.name)),
            );
        }
        found.extend(self.unlike("users", |shard| shard.users_as.as_deref()));
        found.extend(self.unlike("functions", |shard| shard.functions_as.as_deref()));
        found
    }

    fn unlike(&self, what: &str, group: fn(&ShardStatus) -> Option<&str>) -> Option<String> {
        let first = self.shards.iter().find_map(group)?;
        let others =
            (self.shards.iter()).filter(|shard| group(shard).is_some_and(|it| it != first));
        let names = Vec::from_iter(others.map(|shard| &*shard.name)).join(", ");
        (!names.is_empty()).then(|| format!("the {what} of {names} differ from those of {first}"))
    }

    /// What makes the cluster degraded, beside the members of the node's own shard.
    pub(crate) fn problems(&self) -> Vec<String> {
        if let Some(fence) = &self.fenced {
            return vec![format!("this cluster is fenced: {fence}")];
        }
        if self.own().is_none() {
            return vec![format!("{} has been removed; stop its nodes", self.own)];
        }
        let mut problems = Vec::new();
        for shard in &self.shards {
            let name = &shard.name;
            if self.is_down(shard) {
                problems.push(match (shard.reachable, &shard.fenced) {
                    (true, Some(_)) => format!("{name} is fenced"),
                    (true, None) => format!("{name} has no leader"),
                    (false, _) => format!("{name} is down"),
                });
            } else if *name != self.own {
                let down = shard.members.iter().filter(|member| member.down);
                problems.extend(down.map(|it| format!("{} of {name} is unreachable", it.name)));
            }
            match shard.lost_count() {
                0 => {}
                1 => problems.push(format!("{name} has lost 1 slot")),
                count => problems.push(format!("{name} has lost {count} slots")),
            }
        }
        problems.extend(self.differences());
        problems
    }
}

impl ShardStatus {
    /// The number of slots that it serves.
    pub fn slot_count(&self) -> usize {
        count(&self.slots)
    }

    pub(crate) fn lost_count(&self) -> usize {
        count(&self.lost_slots)
    }

    /// Whether it has answered, has a leader, and is not fenced.
    pub fn is_up(&self) -> bool {
        self.reachable && self.leader.is_some() && self.fenced.is_none()
    }
}

impl MoveStatus {
    pub(crate) fn slot_count(&self) -> usize {
        count(&[self.slots])
    }
}

impl fmt::Display for MoveStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.slots {
            [first, last] if first == last => write!(f, "slot {first}")?,
            [first, last] => write!(f, "slots {first}-{last}")?,
        }
        write!(f, " from {} to {} ({})", self.from, self.to, self.phase)
    }
}

fn count(ranges: &[Slots]) -> usize {
    let count = |[first, last]: &Slots| usize::from(last.saturating_sub(*first)) + 1;
    ranges.iter().map(count).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_is_listed_once_and_not_from_an_old_answer() {
        let shard = |name: &str, phase: &str| ShardStatus {
            name: name.to_owned(),
            reachable: true,
            moving: Some(MoveStatus {
                from: "b".to_owned(),
                to: "a".to_owned(),
                slots: [5, 9],
                phase: phase.to_owned(),
            }),
            ..ShardStatus::default()
        };
        let mut status = ShardsStatus {
            sharded: true,
            set_id: None,
            own: "a".to_owned(),
            fenced: None,
            shards: vec![shard("a", "ready"), shard("b", "frozen")],
        };
        let shown = |it: &ShardsStatus| Vec::from_iter(it.moves().iter().map(|it| it.to_string()));
        assert_eq!(shown(&status), ["slots 5-9 from b to a (frozen)"]);
        status.shards[1].reachable = false;
        assert_eq!(shown(&status), ["slots 5-9 from b to a (ready)"]);
    }
}
