//! All shards: their status, and a link to each.

use std::collections::BTreeMap;

use kvd::exit;
use kvd::metrics::shards::{MoveStatus, ShardStatus, ShardsStatus};
use kvd_core::resp::Reply;

use super::link::Link;
use crate::client::shards::members;
use crate::client::{Endpoint, items, text};
use crate::{Failed, Result};

pub(super) struct Shards {
    pub(super) status: ShardsStatus,
    /// The user's node, and its shard. Its announced address may be out of reach, as through a
    /// tunnel.
    seed: (Endpoint, String),
    /// To any node of any shard.
    any: Link,
    links: BTreeMap<String, Link>,
    /// A move that ran during the last refresh, which may have missed its outcome.
    running: Option<MoveStatus>,
}

impl Shards {
    /// Reads the status as the seed has it. That needs no quorum.
    pub(super) fn open(seed: &Endpoint) -> Result<Self> {
        let mut any = Link::to_seed(seed);
        let status: ShardsStatus = any.json(&["SHARD", "STATUS"])?;
        let mut shards = Shards {
            seed: (seed.clone(), status.own.clone()),
            status,
            any,
            links: BTreeMap::new(),
            running: None,
        };
        shards.relink();
        if shards.status.own().is_none() {
            // A removed shard is no longer told of changes.
            shards.read()?;
        }
        Ok(shards)
    }

    /// Has the shards exchange their maps, and reads the status.
    pub(super) fn refresh(&mut self) -> Result {
        self.running = None;
        self.read()?;
        if let Some(fence) = &self.status.fenced {
            return Err(Failed::refused(format!("{}: {fence}", self.any.name()))
                .hint("set --addr to a node of a shard that is serving"));
        }
        let silent = self.call_any(&["SHARD", "SYNC"])?;
        let silent: Vec<_> = items(&silent).iter().map(text).collect();
        self.read()?;
        for shard in (self.status.shards.iter_mut()).filter(|it| silent.contains(&it.name)) {
            shard.leader = None;
        }
        self.relink();
        Ok(())
    }

    /// As [`refresh`](Self::refresh), but fails unless the owner of every slot is certain.
    pub(super) fn refresh_at_rest(&mut self) -> Result {
        self.refresh()?;
        self.running.as_ref().map_or(Ok(()), |running| {
            let message = format!("another move is running: {running}");
            Err(Failed::line(exit::LOCKED, message).transient())
        })
    }

    fn read(&mut self) -> Result {
        self.status = self.any.json(&["SHARD", "STATUS"])?;
        // A move to or from a shard that is down would never end.
        let is_up = |name| self.status.named(name).is_some_and(ShardStatus::is_up);
        let mut moves = self.status.moves().into_iter();
        let running = moves.find(|it| is_up(&it.from) && is_up(&it.to));
        self.running = running.cloned().or(self.running.take());
        Ok(())
    }

    fn relink(&mut self) {
        let mut shards = Vec::from_iter(&self.status.shards);
        shards.sort_by_key(|shard| (!shard.is_up(), shard.name != self.seed.1));
        let members = shards.iter().flat_map(|shard| self.members(shard));
        let name = shards.first().filter(|shard| shard.name != self.seed.1);
        let name = name.map_or(self.seed.0.addr(), |shard| &shard.name);
        self.any = Link::new(name, members.collect());
        self.links.clear();
    }

    fn members(&self, shard: &ShardStatus) -> Vec<Endpoint> {
        members(shard, &self.seed.0, &self.seed.1)
    }

    /// A link of its own to a shard.
    pub(super) fn link(&self, shard: &ShardStatus) -> Link {
        Link::new(&shard.name, self.members(shard))
    }

    /// The same for a shard that may not have the user of this command.
    pub(super) fn link_without_users(&self, at: usize) -> Link {
        self.link(&self.status.shards[at])
            .or_requirepass_of(&self.seed.0)
    }

    /// Sends a command to the shard at this index of the status.
    pub(super) fn call(&mut self, at: usize, args: &[&str]) -> Result<Reply> {
        let shard = &self.status.shards[at];
        let mut link = (self.links.remove(&shard.name)).unwrap_or_else(|| self.link(shard));
        let reply = link.call(args);
        self.links.insert(shard.name.clone(), link);
        reply
    }

    pub(super) fn call_any(&mut self, args: &[&str]) -> Result<Reply> {
        self.any.call(args)
    }

    /// The index of a shard in the status.
    pub(super) fn find(&self, name: &str) -> Result<usize> {
        let names = self.status.shards.iter().map(|shard| &*shard.name);
        names.clone().position(|it| it == name).ok_or_else(|| {
            Failed::refused(format!("there is no shard named {name}")).hint(format!(
                "the shards are {}",
                Vec::from_iter(names).join(", ")
            ))
        })
    }

    pub(super) fn require_up(&self, at: usize) -> Result {
        let shard = &self.status.shards[at];
        let problem = match (shard.reachable, shard.is_up()) {
            (_, true) => return Ok(()),
            (true, false) if shard.fenced.is_some() => "is fenced",
            (true, false) => "has no quorum",
            (false, false) => "is down",
        };
        Err(Failed::line(exit::IO, format!("{} {problem}", shard.name))
            .transient()
            .hint("start its members, or see `kvd shard replace --help`; then repeat the command"))
    }
}
