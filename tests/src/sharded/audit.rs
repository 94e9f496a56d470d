//! The state that the shards must reach once the faults and the moves have ended.

use std::collections::BTreeSet;

use kvd::keyspace::slot;
use kvd::metrics::shards::{ShardStatus, Slots};
use kvd::resp::Reply;

use super::caller::EXPIRING;
use super::{FLUSHED_DATABASE, Load, Network, Router, ballast};
use crate::history::{self, Op, text};
use crate::workloads::Workloads;

const SLOTS: u16 = 16384;

/// Keys with their databases.
pub type Keys = BTreeSet<(&'static str, String)>;

impl Load {
    /// Completes the histories with a read of everything. It may be repeated.
    ///
    /// # Errors
    ///
    /// A read has failed.
    pub async fn read_all(&self, net: &impl Network) -> Result<(), String> {
        let router = &mut self.router(net);
        for key in history::keys() {
            let read = self.operate(router, key, Op::Get).await;
            read.ok_or_else(|| format!("{key} cannot be read"))?;
        }
        for request in Workloads::final_reads() {
            if !self.request(router, &request).await {
                return Err(format!("{request:?} fails"));
            }
        }
        let counters = self.observed().counters.clone();
        for (key, [done, sent]) in counters {
            let reply = router.send("0", &[&["GET", &key]]).await;
            let found = match &reply {
                Some(Reply::Null) => Some(0),
                reply => reply.as_ref().and_then(text).and_then(|it| it.parse().ok()),
            };
            let found = found.ok_or_else(|| format!("{key} was answered {reply:?}"))?;
            if !(done..=sent).contains(&found) {
                let broken = format!("{key} is {found} after {done} to {sent} increments");
                self.observed().record.broken(broken);
            }
        }
        Ok(())
    }

    /// Checks that no move is open, that all members agree on one owner for each slot, that each shard
    /// stores just the live keys of its slots, and that replicas are equal. Returns all keys.
    ///
    /// # Errors
    ///
    /// What does not hold, or not yet.
    pub async fn audit(&self, net: &impl Network) -> Result<Keys, String> {
        let router = &mut self.router(net);
        let (mut maps, mut keys) = (BTreeSet::new(), Keys::new());
        for addrs in &self.shards {
            let mut own = None;
            for addr in addrs {
                router.at.clone_from(addr);
                let status = router.status().await?;
                if let Some(open) = status.shards.iter().find_map(|it| it.moving.as_ref()) {
                    return Err(format!("a move does not settle: {open:?}"));
                }
                let map = status.shards.iter().map(|it| it.slots.clone());
                maps.insert(Vec::from_iter(map));
                own = status.shards.into_iter().find(|it| it.name == status.own);
            }
            let own = own.ok_or("a shard does not list itself")?;
            keys.extend(stored_keys(router, &own).await?);
            compare_replicas(router, addrs.len()).await?;
        }
        match Vec::from_iter(maps).as_slice() {
            [map] => check_coverage(map.concat())?,
            maps => return Err(format!("the maps differ: {maps:?}")),
        }
        ballast::check(router).await?;
        Ok(keys)
    }
}

fn check_coverage(mut ranges: Vec<Slots>) -> Result<(), String> {
    ranges.sort_unstable();
    let follow = |next, [first, last]: &Slots| (*first == next).then_some(last + 1);
    match ranges.iter().try_fold(0, follow) {
        Some(SLOTS) => Ok(()),
        _ => Err(format!("not every slot has one owner: {ranges:?}")),
    }
}

/// The keys of the current node's shard.
async fn stored_keys(
    router: &mut Router<'_, impl Network>,
    shard: &ShardStatus,
) -> Result<Keys, String> {
    let (name, mut keys) = (&shard.name, Keys::new());
    for db in ["0", "1", FLUSHED_DATABASE] {
        let Reply::Array(listed) = router.ask_here(db, &["KEYS", "*"]).await? else {
            return Err("KEYS gives no array".to_owned());
        };
        let size = router.ask_here(db, &["DBSIZE"]).await?;
        if size != Reply::Int(listed.len() as i64) {
            return Err(format!(
                "{name} lists {} keys, and counts {size:?}",
                listed.len()
            ));
        }
        keys.extend(listed.iter().filter_map(text).map(|key| (db, key)));
    }
    for (_, key) in &keys {
        let has_key = |[first, last]: &Slots| (*first..=*last).contains(&slot(key.as_bytes()));
        if !shard.slots.iter().any(has_key) {
            return Err(format!("{name} has {key} of another shard"));
        }
        if key.contains(EXPIRING) {
            return Err(format!("{key} does not expire"));
        }
    }
    // The status also counts expired keys that have not been removed.
    match shard.keys == Some(keys.len() as u64) {
        true => Ok(keys),
        false => Err(format!(
            "{name} stores {:?} records for {} keys",
            shard.keys,
            keys.len()
        )),
    }
}

async fn compare_replicas(
    router: &mut Router<'_, impl Network>,
    count: usize,
) -> Result<(), String> {
    let reply = router.ask_here("0", &["RAFT.COMPARE"]).await?;
    if let Reply::Array(parts) = &reply
        && let [_, verdict, Reply::Array(members)] = &parts[..]
        && (verdict, members.len()) == (&Reply::bulk("equal"), count)
    {
        return Ok(());
    }
    Err(format!("the replicas are not equal: {reply:?}"))
}
