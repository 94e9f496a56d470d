//! SHARD REPLACE: this cluster, restored or empty, takes the place of a stopped shard.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use kvd_core::command::session::shard::Replacement;
use kvd_core::level::REFOUND_LEVEL;
use kvd_core::resp::Reply;
use kvd_core::shards::{Endowment, Holdings, Map, Shard, ShardId, State, Step, reconcile};
use tokio::time::{Instant, sleep};

use super::link::{DefaultLogin, Depth, Description, Question};
use super::{Outcome, RETRY_AFTER, ShardNode, fields, reason, refusal};

/// The merged map, and every answer.
struct Survey {
    map: Map,
    answers: Vec<Description>,
    /// The address and login of a member with a quorum; if possible, of a shard that serves.
    sponsor: Option<(String, DefaultLogin)>,
}

impl ShardNode {
    pub(super) async fn replace(&self, request: Replacement) -> Outcome<Reply> {
        self.await_own_addresses().await?;
        self.catch_up().await?;
        let (table, cluster) = (self.routing().shared(), self.core.cluster);
        let state = table.as_ref().map(|table| &table.state);
        if let Some(state) = state.filter(|state| !state.is_copy_in(cluster)) {
            // The command is being repeated, or was sent to the wrong cluster.
            let own = state.own();
            let is_named = request.name.as_ref().is_none_or(|name| *name == own.name);
            return match own.generation > 0 && !state.is_superseded() {
                _ if own.is_removed => refusal(format!(
                    "ERR this was {}, which has been removed; use a new cluster",
                    own.name
                )),
                true if is_named => Ok(summary(&state.map, own)),
                true => refusal(format!("ERR this cluster is {} already", own.name)),
                false => refusal(format!("ERR this is the original {}, not a copy", own.name)),
            };
        }
        let survey = self.survey(state, &request.contacts).await?;
        let own = self.successor(&survey, state, request.name.as_deref())?;
        let holdings = self.read(Holdings::read).await?;
        let (mut map, mut running, mut waiting) = (survey.map.clone(), Vec::new(), Vec::new());
        for shard in survey.map.live().filter(|shard| shard.id != own.id) {
            match survey.holdings_of(shard, &request.gone)? {
                Some(theirs) => waiting.push((shard.id, theirs)),
                None => running.push(shard),
            }
        }
        let endowment = self.endowment(&survey, &holdings).await?;
        for shard in running.into_iter().filter(|_| !request.is_check) {
            let step = Step::Replace(own.clone(), holdings.clone());
            self.send(shard, step, None, self.core.settings.write_timeout)
                .await?;
            // Only now is its map final about the old cluster.
            let answer = self
                .sight(shard, &Question::bare(Depth::Current))
                .await
                .ok();
            let Some(theirs) = answer.and_then(|answer| answer.capacity.and(answer.map)) else {
                return refusal(format!("TRYAGAIN {} does not answer", shard.name));
            };
            map.merge(&theirs, None);
        }
        if let Some(new) = map
            .live()
            .find(|shard| survey.map.shard(shard.id).is_none())
        {
            return refusal(format!("TRYAGAIN {} has been added meanwhile", new.name));
        }
        map.learn_shard(&own);
        let map = reconcile(map, own.id, &holdings, &waiting);
        let reply = summary(&map, &own);
        if !request.is_check {
            let step = match endowment {
                Some(endowment) => Step::Refound(own.id, map, endowment),
                None => Step::Rejoin(own.id, map),
            };
            self.commit(&step).await?;
            tracing::info!(shard = own.name, "this cluster has replaced the shard");
            if let Err(error) = self.sync().await {
                tracing::warn!(
                    reason = reason(&error),
                    "the other shards learn the map later"
                );
            }
        }
        Ok(reply)
    }

    /// Checks the login against another shard's, and fetches what an empty cluster lacks.
    async fn endowment(&self, survey: &Survey, holdings: &Holdings) -> Outcome<Option<Endowment>> {
        let Some((addr, login)) = &survey.sponsor else {
            return match holdings.is_empty() {
                true => refusal("TRYAGAIN no other shard has a quorum"),
                false => Ok(None),
            };
        };
        let own = self.default_login();
        let checked = match (holdings.is_empty(), own.is_stored) {
            // A copy keeps the users of its backup.
            (false, true) => Ok(()),
            (false, false) if login.is_stored && own.requirepass.is_none() => {
                Err("it needs no login, unlike the other shards; run ACL SETUSER default on it")
            }
            _ => login.admits(&own),
        };
        checked.or_else(|it| refusal(format!("ERR this cluster cannot replace a shard: {it}")))?;
        if !holdings.is_empty() {
            return Ok(None);
        }
        self.core
            .await_level("shard|replace", REFOUND_LEVEL)
            .await?;
        match self.endowment_from(addr).await {
            Ok(endowment) => Ok(Some(endowment)),
            Err(cause) => refusal(format!(
                "TRYAGAIN cannot get the users from {addr}: {cause}"
            )),
        }
    }

    /// A restored node has the default addresses in its membership until it has announced its own.
    async fn await_own_addresses(&self) -> Outcome {
        let deadline = Instant::now() + self.core.settings.hold;
        while self.node.identity().addresses != Some(self.core.settings.addresses()) {
            if Instant::now() >= deadline {
                return refusal("TRYAGAIN this node has not announced its addresses yet");
            }
            sleep(RETRY_AFTER).await;
        }
        Ok(())
    }

    /// Asks the contacts, and every member in the maps that they lead to.
    async fn survey(&self, own: Option<&State>, contacts: &[String]) -> Outcome<Survey> {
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
                if let Some(contents) = &answer.contents
                    && (sponsor.is_none() || !answer.is_copy)
                {
                    sponsor = Some((addr.clone(), contents.login.clone()));
                }
                answers.push(answer);
            }
        }
        match map {
            Some(map) => Ok(Survey {
                map,
                answers,
                sponsor,
            }),
            None => refusal("ERR this cluster has no map; give the address of another shard"),
        }
    }

    /// This cluster as the shard that it replaces, which must be stopped.
    fn successor(
        &self,
        survey: &Survey,
        own: Option<&State>,
        name: Option<&str>,
    ) -> Outcome<Shard> {
        let old = match (own.map(State::own), name) {
            (Some(own), Some(name)) if own.name != name => {
                return refusal(format!("ERR this is a copy of {}, not of {name}", own.name));
            }
            (Some(own), _) => survey.map.live().find(|shard| shard.id == own.id),
            (None, Some(name)) => survey.map.named(name),
            (None, None) => {
                return refusal("ERR this cluster is not a copy of a shard; name the shard");
            }
        };
        let Some(old) = old else {
            return refusal("ERR there is no such shard, or it has been removed");
        };
        if (survey.answers.iter()).any(|answer| answer.report.cluster == old.cluster) {
            return refusal(format!(
                "ERR {} is still running; stop all its members first",
                old.name
            ));
        }
        Ok(Shard {
            cluster: self.core.cluster,
            generation: old.generation + u64::from(old.cluster != self.core.cluster),
            version: old.version + 1,
            members: self.members(&[]),
            ..old.clone()
        })
    }
}

impl Survey {
    /// `None` for a shard that is running; otherwise what its own replacement will bring.
    fn holdings_of(&self, shard: &Shard, gone: &[String]) -> Outcome<Option<Holdings>> {
        let is_it =
            |answer: &&Description| answer.place.map(|(_, id)| id) == Some::<ShardId>(shard.id);
        let answers = || self.answers.iter().filter(is_it);
        if answers().any(|answer| answer.report.cluster == shard.cluster && !answer.is_copy) {
            return Ok(None);
        }
        let copy = answers().find_map(|answer| answer.contents.as_ref().filter(|_| answer.is_copy));
        match copy {
            Some(contents) => Ok(Some(contents.holdings.clone())),
            None if gone.contains(&shard.name) => Ok(Some(Holdings::default())),
            None => refusal(format!(
                "ERR {} does not answer; start it, or give the address of its restored copy",
                shard.name
            )),
        }
    }
}

/// The slots that the shard serves and those that it has lost, as text.
fn summary(map: &Map, own: &Shard) -> Reply {
    let ranges = |lost| {
        let ranges = map.ranges_of(own.id, lost).into_iter();
        Reply::Array(ranges.map(|range| Reply::bulk(range.to_string())).collect())
    };
    fields([
        ("name", Reply::bulk(own.name.clone())),
        ("slots", ranges(false)),
        ("lost", ranges(true)),
    ])
}
