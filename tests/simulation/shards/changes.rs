//! An operator renews members, and removes and replaces shards, by the documented commands.
//!
//! The clients and movers go on, so their histories and the owners of the slots are checked
//! throughout. After each change, every map must name each shard's cluster and members.

use std::collections::BTreeSet;
use std::time::Duration;

use kvd::keyspace::slot;
use kvd::metrics::shards::{ShardsStatus, Slots};
use kvd::resp::Reply;
use kvd_tests::history::text;
use kvd_tests::sharded::{Keys, Network as _};
use tokio::time::{sleep, timeout};

use super::{CLIENTS, HEAL_TIME, Run, SHARD_SIZE, administer, eventually, members, shard_name};
use crate::run::ADMIN;
use crate::world::{client_addr, name, raft_addr, say};

/// A removal and a move to that shard begin up to this far apart, in either order.
const RACE_MS_MAX: usize = 25;

/// How long a shard stays removed. A move that raced with the removal has ended by then.
const REMOVED_TIME: Duration = Duration::from_millis(700);

impl Run {
    /// Removes member `n` through another member, erases it, and adds it again under a new id.
    pub(super) async fn renew_member(&self, n: usize, through: usize) -> Result<(), String> {
        let leave = ["LEAVE", &name(n)];
        eventually(async || match self.operator.ask(through, &leave).await {
            Some(Reply::Ok) => Ok(()),
            // An earlier attempt has succeeded.
            Some(Reply::Error(text)) if text.contains("no member") => Ok(()),
            failed => Err(format!("{leave:?} was answered {failed:?}")),
        })
        .await?;
        self.world.lock().await.renew(n).await?;
        self.join(n, through).await?;
        self.wires.heal();
        self.await_maps().await
    }

    async fn join(&self, n: usize, through: usize) -> Result<(), String> {
        self.follow(n).await;
        let join = ["JOIN", &name(n), &raft_addr(n)];
        administer(&self.operator, through, &join).await.map(drop)
    }

    async fn follow(&self, n: usize) {
        let world = self.world.lock().await;
        self.states.follow(n, world.node(n).expect("it runs"));
    }

    /// Drains and removes a shard while moves to it begin, and adds it again.
    pub(super) async fn remove_and_add(&self, shard: usize) -> Result<(), String> {
        self.wires.heal();
        let removing = timeout(HEAL_TIME, async {
            while !self.try_to_remove(shard).await {}
        });
        let stuck = |_| format!("a shard is never removed: {}", self.states.describe());
        removing.await.map_err(stuck)?;
        sleep(REMOVED_TIME).await;
        self.states.set_removed(None);
        let (addr, name) = (raft_addr(members(shard).start), shard_name(shard));
        let add = ["SHARD", "ADD", &addr, "NAME", &name];
        administer(&self.operator, self.any_member(self.other(shard)), &add).await?;
        self.await_maps().await
    }

    /// Moves some slots away, or else asks any shard for the removal. Returns whether that is done.
    async fn try_to_remove(&self, shard: usize) -> bool {
        let (name, other) = (shard_name(shard), self.other(shard));
        if let Some(range) = self.slots_of(shard).first() {
            self.try_to_move(shard, *range, other).await;
            return false;
        }
        let delay = || sleep(Duration::from_millis(self.below(RACE_MS_MAX) as u64));
        let moving = async {
            delay().await;
            // One attempt in two is left alone, so that the removal ends.
            if let Some([first, _]) = self.slots_of(other).first().filter(|_| self.below(2) == 0) {
                self.try_to_move(other, [*first; 2], shard).await;
            }
        };
        let removing = async {
            delay().await;
            let n = self.any_member(self.below(self.shards));
            let reply = self.operator.ask(n, &["SHARD", "REMOVE", &name]).await;
            say!("SHARD REMOVE {name}: {reply:?}");
            let is_removed = reply == Some(Reply::Ok);
            self.states.set_removed(is_removed.then_some(shard));
            is_removed
        };
        tokio::join!(biased; moving, removing).1
    }

    async fn try_to_move(&self, source: usize, range: Slots, target: usize) {
        let ([first, last], to) = (range.map(|slot| slot.to_string()), shard_name(target));
        let args = ["SHARD", "MOVE", &first, &last, &to, "FORCE"];
        self.operator.ask(self.any_member(source), &args).await;
    }

    /// Replaces the shard of `leader` by a backup that has all that it has acknowledged.
    pub(super) async fn replace_with_copy(&self, leader: usize) -> Result<(), String> {
        let shard = leader / SHARD_SIZE;
        let nodes = (0..self.shards).filter(|it| *it != shard).flat_map(members);
        let outsiders = Vec::from_iter(nodes.chain(ADMIN..=ADMIN + CLIENTS));
        let links = || members(shard).flat_map(|n| outsiders.iter().map(move |other| (n, *other)));
        for (n, other) in links() {
            self.wires.cut(n, other);
            self.wires.cut(other, n);
        }
        let backup = eventually(async || {
            let backup = self.back_up(leader).await;
            backup.ok_or("a backup fails".to_owned())
        })
        .await?;
        let first = self.lose(shard).await;
        // What it has sent since the cut must not arrive.
        links().for_each(|(n, other)| self.wires.reset(n, other));
        self.wires.heal();
        let mut world = self.world.lock().await;
        (world.restore(first, &backup)).map_err(|error| format!("a restore fails: {error}"))?;
        world.start(first).await?;
        drop(world);

        let lost = self.replace(shard).await?;
        if !lost.is_empty() {
            return Err(format!("a whole copy has lost the slots {lost:?}"));
        }
        self.follow(first).await;
        for n in members(shard).skip(1) {
            self.world.lock().await.start(n).await?;
            self.join(n, first).await?;
        }
        self.await_maps().await
    }

    async fn back_up(&self, n: usize) -> Option<Vec<u8>> {
        let mut client = self.operator.connect(&client_addr(n)).await?;
        (!client.call(&["BACKUP", "OPEN"]).await?.is_error()).then_some(())?;
        let mut backup = Vec::new();
        loop {
            let offset = backup.len().to_string();
            match client.call(&["BACKUP", "READ", &offset]).await? {
                Reply::Bulk(piece) if piece.is_empty() => return Some(backup),
                Reply::Bulk(piece) => backup.extend_from_slice(&piece),
                _ => return None,
            }
        }
    }

    /// Erases all members of a shard, and returns the first.
    async fn lose(&self, shard: usize) -> usize {
        self.world.lock().await.erase_cluster(shard).await;
        // Lets their last states arrive.
        sleep(Duration::from_millis(1)).await;
        self.states.forget(shard);
        members(shard).start
    }

    /// Lets the first node of a shard take its place. Returns the slots that it reports as lost.
    async fn replace(&self, shard: usize) -> Result<Vec<String>, String> {
        let contact = raft_addr(self.any_member(self.other(shard)));
        let args = ["SHARD", "REPLACE", "NAME", &shard_name(shard), &contact];
        let reply = administer(&self.operator, members(shard).start, &args).await?;
        say!("{args:?}: {reply:?}");
        if let Reply::Array(fields) = &reply
            && let Some([_, Reply::Array(lost)]) = fields
                .chunks(2)
                .find(|field| field[0] == Reply::bulk("lost"))
        {
            return Ok(lost.iter().filter_map(text).collect());
        }
        Err(format!("SHARD REPLACE was answered {reply:?}"))
    }

    /// Ends a run, once the load has stopped: an empty cluster replaces the shard with the most
    /// slots. Just those are reported as lost, and are served again only when they are claimed.
    pub(super) async fn replace_with_empty(&self, keys: &Keys) -> Result<(), String> {
        let count = |shard: &usize| {
            let ranges = self.slots_of(*shard).into_iter();
            ranges.map(|[first, last]| 1 + last - first).sum::<u16>()
        };
        let shard = (0..self.shards).max_by_key(count).expect("a shard");
        let (ranges, other) = (self.slots_of(shard), self.other(shard));
        let first = self.lose(shard).await;
        self.world.lock().await.start(first).await?;
        let lost = self.replace(shard).await?;
        let shown = |[first, last]: &Slots| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        };
        if lost != Vec::from_iter(ranges.iter().map(shown)) {
            return Err(format!("{ranges:?} are lost, but it reports {lost:?}"));
        }
        eventually(async || {
            let status = self.status(self.any_member(other)).await?;
            let known = status.named(&shard_name(shard)).map(|it| &it.lost_slots);
            let is_known = known == Some(&ranges);
            (is_known.then_some(())).ok_or(format!("the loss is not known: {status:?}"))
        })
        .await?;

        let is_lost = |key: &str| {
            let slot = slot(key.as_bytes());
            ranges
                .iter()
                .any(|[from, to]| (*from..=*to).contains(&slot))
        };
        let mut names = (0..).map(|n| format!("claimed:{n}"));
        let key = names.find(|key| is_lost(key)).expect("it has slots");
        let reply = self.operator.ask(first, &["SET", &key, "early"]).await;
        if reply.as_ref().and_then(Reply::error_prefix) != Some("CLUSTERDOWN") {
            return Err(format!("a write to a lost slot was answered {reply:?}"));
        }
        for range in &ranges {
            let [from, to] = range.map(|slot| slot.to_string());
            administer(&self.operator, first, &["SHARD", "CLAIM", &from, &to]).await?;
        }
        administer(&self.operator, first, &["SET", &key, "claimed"]).await?;
        self.follow(first).await;

        let expected = 1 + keys.iter().filter(|(_, key)| !is_lost(key)).count() as u64;
        eventually(async || {
            let status = self.status(first).await?;
            let stored: Option<u64> = status.shards.iter().map(|it| it.keys).sum();
            let is_right = stored == Some(expected);
            (is_right.then_some(())).ok_or(format!("{expected} keys should be left: {status:?}"))
        })
        .await?;
        self.states.check()
    }

    async fn status(&self, n: usize) -> Result<ShardsStatus, String> {
        let json = text(&administer(&self.operator, n, &["SHARD", "STATUS"]).await?);
        serde_json::from_str(&json.unwrap_or_default()).map_err(|error| error.to_string())
    }

    /// Waits until every member's map has the present cluster and members of every shard.
    async fn await_maps(&self) -> Result<(), String> {
        eventually(async || {
            let world = self.world.lock().await;
            let nodes = (0..self.shards).flat_map(members);
            let nodes = Vec::from_iter(nodes.map(|n| (n, world.node(n).expect("it runs"))));
            let present = BTreeSet::from_iter(nodes.iter().map(|(n, node)| {
                let status = node.status();
                (shard_name(n / SHARD_SIZE), status.cluster, status.id)
            }));
            for (n, node) in nodes {
                let table = node.routing().table();
                let shards = table.iter().flat_map(|table| table.state.map.live());
                let known = BTreeSet::from_iter(shards.flat_map(|shard| {
                    (shard.members.iter()).map(|it| (shard.name.clone(), shard.cluster, it.id))
                }));
                if known != present {
                    return Err(format!("{} knows {known:x?}, not {present:x?}", name(n)));
                }
            }
            Ok(())
        })
        .await
    }

    /// The slots that a shard has by its own newest state.
    fn slots_of(&self, shard: usize) -> Vec<Slots> {
        let table = self.states.table(shard).expect("it is followed");
        let ranges = table.state.map.ranges_of(table.state.own().id, false);
        Vec::from_iter(ranges.iter().map(|range| [range.first, range.last]))
    }

    /// Any shard but this one.
    fn other(&self, shard: usize) -> usize {
        (shard + 1 + self.below(self.shards - 1)) % self.shards
    }

    fn any_member(&self, shard: usize) -> usize {
        members(shard).start + self.below(SHARD_SIZE)
    }
}
