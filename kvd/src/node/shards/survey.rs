//! Finds out, for a replacement, which shards serve and which copies wait to replace the others.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use kvd_core::resp::refusal;
use kvd_core::shards::{Map, Running, Shard, ShardId, ShardState, Stock};

use super::link::{DefaultLogin, Depth, Description, Question};
use super::{Outcome, ShardNode};

/// The merged map, and every answer.
pub(super) struct Survey {
    pub(super) map: Map,
    answers: Vec<Description>,
    /// The address and login of a member with a quorum; if possible, of a shard that serves.
    pub(super) sponsor: Option<(String, DefaultLogin)>,
}

/// The shards beside the one that is replaced.
#[derive(Default)]
pub(super) struct Others {
    pub(super) running: Vec<Running>,
    /// Those of the running that are below `HISTORY_LEVEL`.
    pub(super) old: Vec<ShardId>,
    pub(super) awaited: Vec<(ShardId, Option<Stock>)>,
}

impl ShardNode {
    /// Asks the contacts, and every member in the maps that they lead to.
    pub(super) async fn survey(
        &self,
        own: Option<&ShardState>,
        contacts: &[String],
    ) -> Outcome<Survey> {
        let (mut map, mut answers) = (own.map(|state| state.map.clone()), Vec::new());
        let (question, mut asked) = (Question::bare(Depth::Full), BTreeSet::new());
        let mut sponsor = None;
        loop {
            let members = map
                .iter()
                .flat_map(Map::live)
                .flat_map(|shard| &shard.members);
            let addrs = contacts
                .iter()
                .chain(members.map(|member| &member.raft_addr));
            let new = Vec::from_iter(addrs.filter(|addr| asked.insert((*addr).clone())).cloned());
            if new.is_empty() {
                break;
            }
            self.look_up(&new).await;
            let found = join_all(new.iter().map(|addr| self.describe(addr, &question))).await;
            for (addr, answer) in new.iter().zip(found) {
                let answer = match answer {
                    Ok(answer) if answer.report.cluster != self.core.cluster => answer,
                    Err(cause) if contacts.contains(addr) => {
                        return refusal(format!("ERR cannot ask {addr}: {cause}"));
                    }
                    _ => continue,
                };
                match (&mut map, &answer.map) {
                    (Some(map), Some(theirs)) if map.id == theirs.id => map.merge(theirs, None),
                    (None, Some(theirs)) => map = Some(theirs.clone()),
                    _ if contacts.contains(addr) => {
                        return refusal(format!("ERR {addr} is not one of this cluster's shards"));
                    }
                    _ => continue,
                }
                if let Some(contents) = answer.contents.as_ref().filter(|_| !answer.is_stand_in())
                    && (sponsor.is_none() || !answer.is_copy)
                {
                    sponsor = Some((addr.clone(), contents.login.clone()));
                }
                answers.push(answer);
            }
        }
        match map.filter(|map| !map.is_of_stand_in()) {
            Some(map) => Ok(Survey {
                map,
                answers,
                sponsor,
            }),
            None => refusal("ERR this cluster has no slot map; give the address of another shard"),
        }
    }
}

impl Survey {
    /// The shard that the cluster with this state replaces, which must be stopped.
    pub(super) fn replaced(
        &self,
        state: Option<&ShardState>,
        name: Option<&str>,
    ) -> Outcome<&Shard> {
        let own = state.filter(|it| !it.is_stand_in() || name.is_none());
        let old = match (own.map(ShardState::own), name) {
            (Some(own), Some(name)) if own.name != name => {
                return refusal(format!("ERR this is a copy of {}, not of {name}", own.name));
            }
            (Some(own), _) => self.map.live().find(|shard| shard.id == own.id),
            (None, Some(name)) => self.map.named(name),
            (None, None) => {
                return refusal("ERR this cluster is not a copy of a shard; name the shard");
            }
        };
        let Some(old) = old else {
            return refusal("ERR there is no such shard, or it has been removed");
        };
        if (self.answers.iter()).any(|answer| answer.report.cluster == old.cluster) {
            return refusal(format!(
                "ERR {} is still running; stop all its members first",
                old.name
            ));
        }
        Ok(old)
    }

    /// Every shard but `own` must serve, have a copy that answers, or be named in `gone`.
    pub(super) fn others(&self, own: ShardId, gone: &[String]) -> Outcome<Others> {
        let mut others = Others::default();
        for shard in self.map.live().filter(|shard| shard.id != own) {
            let is_it = |answer: &&Description| answer.place.is_some_and(|(_, id)| id == shard.id);
            let answers = || self.answers.iter().filter(is_it);
            let serves = |it: &&Description| it.report.cluster == shard.cluster && !it.is_copy;
            if let Some(answer) = answers()
                .filter(serves)
                .max_by_key(|it| it.contents.is_some())
            {
                others.running.push(as_running(shard, answer)?);
                others
                    .old
                    .extend((!answer.keeps_history()).then_some(shard.id));
                continue;
            }
            let copies = answers().filter(|it| it.is_copy && it.contents.is_some());
            match copies.min_by_key(|it| it.is_stand_in()) {
                Some(copy) => others.awaited.push((shard.id, stock_of(shard, copy))),
                None if gone.contains(&shard.name) => others.awaited.push((shard.id, None)),
                None => {
                    return refusal(format!(
                        "ERR {} does not answer; start it, or give the address of its restored copy",
                        shard.name
                    ));
                }
            }
        }
        Ok(others)
    }
}

/// From the answer to a bare question of full depth.
pub(super) fn as_running(shard: &Shard, answer: &Description) -> Outcome<Running> {
    let is_current = answer.contents.is_some() && !answer.is_copy;
    let Some(map) = answer.map.clone().filter(|_| is_current) else {
        return refusal(format!(
            "TRYAGAIN {} has no quorum, or is fenced",
            shard.name
        ));
    };
    Ok(Running {
        id: shard.id,
        map,
        moving: answer.report.moving,
        doubted: answer.stock().cloned().unwrap_or_default(),
    })
}

/// `None` if the cluster has nothing of the shard, so that a backup may still follow.
fn stock_of(shard: &Shard, copy: &Description) -> Option<Stock> {
    let holdings = &copy.contents.as_ref()?.holdings;
    let moving = copy.report.moving.map(|(phase, (range, _))| (phase, range));
    let stock = (copy.stock().cloned()).unwrap_or_else(|| Stock::of(shard.id, holdings, moving));
    (!holdings.is_empty()).then_some(stock)
}
