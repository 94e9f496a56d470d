//! SHARD REPLACE: this cluster, restored, empty or fenced, takes the place of a shard.
//!
//! `kvd_core::shards::Succession` decides. This asks, and proposes its steps.

use kvd_core::command::session::shard::Replacement;
use kvd_core::keyspace::SlotRange;
use kvd_core::level::{EMPTY_REPLACEMENT_LEVEL, HISTORY_LEVEL};
use kvd_core::resp::{Reply, refusal};
use kvd_core::shards::{
    Conflict, Definitions, Holdings, Map, Plan, Shard, ShardId, ShardState, Step, Stock,
    Succession, is_importing, joined, show_ranges,
};

use super::link::{Depth, Question};
use super::survey::{Others, Survey, as_running};
use super::{Outcome, ShardNode, reason};
use crate::routing::Table;

impl ShardNode {
    pub(super) async fn replace(&self, request: Replacement) -> Outcome<Reply> {
        self.catch_up().await?;
        self.await_check().await?;
        let (table, cluster) = (self.routing().shared(), self.core.cluster);
        if let Some(table) = table.as_ref().filter(|table| !table.awaits_replace()) {
            return answer_again(table, request.name.as_deref());
        }
        let state = table.as_ref().map(|table| &table.state);
        let has_diverged = state.is_some_and(|state| !state.is_copy_in(cluster));
        // Only a restored copy of a shard is fenced from its first start.
        let has_served = has_diverged || state.is_none_or(ShardState::is_stand_in);
        let survey = self.survey(state, &request.contacts).await?;
        let old = survey.replaced(state, request.name.as_deref())?;
        let mut others = survey.others(old.id, &request.gone)?;
        let is_blank = self.is_blank_beside(old);
        let brought = || self.read(move |view| Stock::brought(view, is_blank));
        let (holdings, stock) = brought().await?;
        let mut succession = Succession {
            own: old.succeeded_by(cluster, self.members(&[])),
            old_cluster: old.cluster,
            holdings,
            stock,
            known: survey.map.clone(),
            awaited: others.awaited.clone(),
            writes: request.writes,
            keeps_doubts: self.keeps_history(),
        };
        let mut definitions = self.definitions(&survey, &succession.holdings).await?;
        let forecast = self.plan(&succession, &others, has_diverged).await?;
        if request.is_check {
            return Ok(report(&succession, &forecast, &forecast, has_served));
        }
        if state.is_none() {
            // The other shards redirect here as soon as they have admitted it.
            self.stand_in(old.id, survey.map.clone()).await?;
            (succession.holdings, succession.stock) = brought().await?;
            definitions = self.definitions(&survey, &succession.holdings).await?;
        }
        let plan = self
            .gain_admission(&succession, &mut others, has_diverged)
            .await?;
        let reply = report(&succession, &plan, &forecast, has_served);
        self.commit(&succession.conclusion(plan, definitions))
            .await?;
        tracing::info!(shard = old.name, "this cluster has replaced the shard");
        if let Err(error) = self.sync().await {
            tracing::warn!(
                reason = reason(&error),
                "cannot send the slot map to the other shards now; they will get it later"
            );
        }
        Ok(reply)
    }

    /// Has every running shard commit this cluster. Returns the final plan.
    async fn gain_admission(
        &self,
        succession: &Succession,
        others: &mut Others,
        has_diverged: bool,
    ) -> Outcome<Plan> {
        let mut done = Vec::new();
        loop {
            let plan = self.plan(succession, others, has_diverged).await?;
            let is_new = |shard: &&Shard| succession.known.shard(shard.id).is_none();
            if let Some(new) = plan.map.live().find(is_new) {
                return refusal(format!("TRYAGAIN {} has been added meanwhile", new.name));
            }
            let next = succession.next(&others.running, &done);
            let Some(shard) = next.and_then(|it| succession.known.shard(it.id)) else {
                return match plan.taken.is_empty() {
                    true => Ok(plan),
                    false => refusal("TRYAGAIN slots have changed owners meanwhile"),
                };
            };
            let step = match others.old.contains(&shard.id) {
                true => self.old_admission(succession, others, shard).await,
                false => succession.admission(&others.running, &plan, shard.id),
            };
            self.send(shard, step, None, self.core.settings.write_timeout)
                .await?;
            // Only now is its map final about the old cluster.
            let Ok(answer) = self.sight(shard, &Question::bare(Depth::Full)).await else {
                return refusal(format!("TRYAGAIN {} does not answer", shard.name));
            };
            others.running.retain(|it| it.id != shard.id);
            others.running.push(as_running(shard, &answer)?);
            done.push(shard.id);
        }
    }

    /// The step for a shard below `HISTORY_LEVEL`. It has no room for the map, which goes first.
    async fn old_admission(&self, succession: &Succession, others: &Others, shard: &Shard) -> Step {
        if has_move_with(others, shard.id, succession.own.id) {
            let mut map = succession.agreed(&others.running);
            map.learn_shard(&succession.own);
            let question = Question {
                map: Some(map),
                ..Question::bare(Depth::Local)
            };
            drop(self.sight(shard, &question).await);
        }
        Step::Replace(succession.own.clone(), succession.holdings.clone())
    }

    /// Refuses unless every cluster can take its part in the plan.
    async fn plan(
        &self,
        succession: &Succession,
        others: &Others,
        has_diverged: bool,
    ) -> Outcome<Plan> {
        let plan = (succession.plan(&others.running)).map_err(|it| question(succession, &it))?;
        for id in &others.old {
            let taken = plan.taken.iter().filter(|(from, _)| from == id);
            let cannot = match &joined(taken.map(|(_, run)| run.range))[..] {
                [] if has_diverged && has_move_with(others, *id, succession.own.id) => {
                    "end its move with this cluster".to_owned()
                }
                [] => continue,
                taken => format!("give up its copy of the slots {}", show_ranges(taken)),
            };
            return refusal(format!(
                "ERR {} needs feature level {HISTORY_LEVEL} to {cannot}; upgrade it first",
                name_of(&succession.known, *id)
            ));
        }
        if !succession.keeps_doubts && (has_diverged || !plan.strays.is_empty()) {
            self.levels
                .await_level("shard|replace", HISTORY_LEVEL)
                .await?;
            return refusal("TRYAGAIN the feature level has risen meanwhile");
        }
        match self.read(is_importing).await? {
            true => refusal("ERR an import is in progress"),
            false => Ok(plan),
        }
    }

    /// Checks the login against another shard's, and fetches what an empty cluster lacks.
    async fn definitions(
        &self,
        survey: &Survey,
        holdings: &Holdings,
    ) -> Outcome<Option<Definitions>> {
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
        checked
            .map_err(|it| Reply::error(format!("ERR this cluster cannot replace a shard: {it}")))?;
        if !holdings.is_empty() {
            return Ok(None);
        }
        self.levels
            .await_level("shard|replace", EMPTY_REPLACEMENT_LEVEL)
            .await?;
        match self.definitions_from(addr).await {
            Ok(definitions) => Ok(Some(definitions)),
            Err(cause) => refusal(format!(
                "TRYAGAIN cannot get the users from {addr}: {cause}"
            )),
        }
    }
}

fn has_move_with(others: &Others, id: ShardId, peer: ShardId) -> bool {
    let shard = others.running.iter().find(|it| it.id == id);
    shard.is_some_and(|it| it.moving.is_some_and(|(_, (_, other))| other == peer))
}

fn name_of(map: &Map, id: ShardId) -> &str {
    map.shard(id).map_or("a shard", |shard| &shard.name)
}

/// The command is being repeated, or was sent to the wrong cluster.
fn answer_again(table: &Table, name: Option<&str>) -> Outcome<Reply> {
    let own = table.state.own();
    match own.generation > 0 && !table.is_replaced {
        _ if own.is_removed => refusal(format!(
            "ERR this was {}, which has been removed; use a new cluster",
            own.name
        )),
        true if name.is_none_or(|name| name == own.name) => Ok(summary(&table.state.map, own, [])),
        true => refusal(format!("ERR this cluster is {} already", own.name)),
        false => refusal(format!("ERR this is the original {}, not a copy", own.name)),
    }
}

/// The refusal that asks the operator to choose.
fn question(succession: &Succession, conflict: &Conflict) -> Reply {
    let Succession { known, own, .. } = succession;
    let Some((first, _)) = conflict.written.first() else {
        return Reply::error(format!(
            "ERR this cluster has taken keys in the slots {}, which do not belong to {}; save them, then \
             repeat with --discard-writes (DISCARDWRITES). The lost slots will be: {}",
            show_ranges(&conflict.strays),
            own.name,
            show_ranges(&conflict.lost)
        ));
    };
    let mut names = Vec::from_iter(conflict.written.iter().map(|(id, _)| name_of(known, *id)));
    names.sort_unstable();
    names.dedup();
    let slots = joined(conflict.written.iter().map(|(_, range)| *range));
    let newer = match *first == own.id {
        true => "another shard",
        false => "this cluster",
    };
    Reply::error(format!(
        "ERR {newer} has a newer copy of the slots {} than {}, which may have accepted writes to them \
         since. Use --keep-writes (KEEPWRITES) to keep the older copy and those writes, or --discard-writes \
         (DISCARDWRITES) to serve the newer copy",
        show_ranges(&slots),
        names.join(" and ")
    ))
}

/// The summary, with what else the operator has to know.
fn report(succession: &Succession, plan: &Plan, forecast: &Plan, has_served: bool) -> Reply {
    // A copy that has taken no writes drops nothing that its backup lacks.
    let dropped = plan.dropped.iter().filter(|_| has_served).copied();
    let notes = [
        ("taken", joined(forecast.taken.iter().map(|it| it.1.range))),
        ("older", plan.older.clone()),
        ("dropped", dropped.collect()),
        ("kept", plan.strays.clone()),
    ];
    summary(&plan.map, &succession.own, notes)
}

/// The slots that the shard serves and those that it has lost, as text, and the notes that name slots.
fn summary<const N: usize>(
    map: &Map,
    own: &Shard,
    notes: [(&'static str, Vec<SlotRange>); N],
) -> Reply {
    let slots = [("slots", false), ("lost", true)];
    let slots = slots.map(|(name, lost)| (name, map.ranges_of(own.id, lost)));
    let notes = notes.into_iter().filter(|(_, ranges)| !ranges.is_empty());
    let lists = slots.into_iter().chain(notes).map(|(name, ranges)| {
        let ranges = ranges.iter().map(|range| Reply::bulk(range.to_string()));
        (Reply::bulk(name), Reply::Array(ranges.collect()))
    });
    let name = (Reply::bulk("name"), Reply::bulk(own.name.clone()));
    Reply::Map([name].into_iter().chain(lists).collect())
}
