//! Answers the calls of other shards.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use kvd_core::command::Failure;
use kvd_core::eviction::StoredRule;
use kvd_core::keyspace::Phase;
use kvd_core::level::{EVICTION_LEVEL, SHARDS_LEVEL};
use kvd_core::resp::{Reply, refusal};
use kvd_core::shards::{self, Copier, Definitions, MoveId, Shard, Step, Stock, libraries_digest};
use kvd_core::wire::{Appended, Wire as _};
use tokio::time::timeout;

use super::link::{Call, Capacity, Contents, DefaultLogin, Depth, Description, Question, Standing};
use super::{Outcome, ShardNode, ShardPort, reason};
use crate::routing::{Report, Table};

impl ShardPort {
    /// The work that answers a call; `None` if the call is refused. `from` is the cluster id that the
    /// caller has presented in its handshake.
    pub(in crate::node) fn accept(
        self: Arc<Self>,
        from: u128,
        call: &[u8],
    ) -> Option<impl Future<Output = Outcome<Reply>> + use<>> {
        let is_command = |call: &Call| matches!(call, Call::Command(_));
        let call = Call::decode(call).filter(|call| !is_command(call) || self.shard.leads())?;
        Some(async move {
            match call {
                Call::Describe(question) => {
                    let description = self.answer(from, question).await?;
                    Ok(Reply::Bulk(description.encode().into()))
                }
                Call::FetchDefinitions => {
                    self.shard.catch_up().await?;
                    Ok(Reply::Bulk(
                        self.shard.read(Definitions::read).await?.encode().into(),
                    ))
                }
                Call::Step(to, step, digest) if to == self.core.cluster => {
                    self.shard.take_step(from, step, digest).await
                }
                Call::Displace(to, id, map)
                    if to == self.core.cluster && map.of_cluster(from).is_some() =>
                {
                    self.shard.be_displaced(id, map).await.map(|()| Reply::Ok)
                }
                Call::Command(command) if from == self.core.cluster => {
                    self.execute_here(command).await
                }
                _ => refusal("NOCLUSTER the call is meant for another cluster"),
            }
        })
    }

    async fn answer(&self, from: u128, question: Question) -> Outcome<Description> {
        let patience = self.core.peer_timeout() * 3 / 4;
        if let Some(map) = &question.map {
            drop(timeout(patience, self.shard.learn(from, map)).await);
        }
        if question.depth == Depth::Current {
            drop(timeout(patience / 2, self.shard.look_at_fence_again(from)).await);
        }
        let time_ms = match question.depth {
            Depth::Local => None,
            _ => timeout(patience, self.shard.catch_up())
                .await
                .ok()
                .and_then(Result::ok),
        };
        let table = self.shard.routing().table();
        let state = table.as_ref().map(|table| &table.state);
        let mut report = self.report();
        let is_copy = table.as_ref().is_some_and(|table| {
            table.state.is_copy_in(self.core.cluster) || table.awaits_replace()
        });
        let (mut capacity, mut contents, mut stock) = (None, None, None);
        if let Some(time_ms) = time_ms {
            report.keys = self.shard.count_keys().await;
            capacity = Some(self.shard.capacity(time_ms).await?);
            if question.depth == Depth::Full {
                (contents, stock) = Some(self.shard.contents(is_copy).await?).unzip();
            }
        }
        let differs = report.fingerprint != question.fingerprint;
        Ok(Description {
            report,
            members: self.shard.members(&[]),
            place: state.map(|state| (state.map.id, state.own().id)),
            is_copy,
            map: state.filter(|_| differs).map(|state| state.map.clone()),
            capacity,
            contents,
            standing: Appended(Some(Standing {
                level: self.core.feature_level().into(),
                fence: (table.as_ref().and_then(|it| it.fence.as_ref()))
                    .map(|it| reason(it).into()),
                has_heard_all: self.shard.routing().has_heard_all(),
                stock,
                digests: self.shard.digests(),
            })),
        })
    }

    /// What this node knows without waiting. Its count of keys is up to a second old.
    pub(super) fn report(&self) -> Report {
        let (status, table) = (self.core.status(), self.shard.routing().table());
        let state = table.as_ref().map(|table| &table.state);
        let gauges = self.metrics.clients.gauges.lock();
        Report {
            cluster: status.cluster,
            reporter: status.id,
            leader: status.leader,
            term: status.term,
            down: self.core.absent(),
            keys: gauges.expect("no panic while held").keys,
            moving: (state.and_then(|state| state.moving()))
                .map(|(phase, range, details)| (phase, (range, details.peer))),
            fingerprint: table.map_or(0, |table| table.fingerprint),
        }
    }
}

impl ShardNode {
    /// A replacement calls every shard once it serves, and their status must not call it fenced
    /// after that.
    async fn look_at_fence_again(&self, cluster: u128) {
        let table = self.routing().shared();
        let caller = table
            .as_ref()
            .and_then(|it| it.state.map.of_cluster(cluster));
        let was_fenced = |shard: &&Shard| {
            let sighting = self.routing().sighting(shard);
            sighting.is_some_and(|it| it.fence.is_some())
        };
        if let Some(shard) = caller.filter(was_fenced) {
            drop(self.sight(shard, &Question::bare(Depth::Local)).await);
        }
    }

    pub(super) async fn capacity(&self, time_ms: u64) -> Outcome<Capacity> {
        let read = self.read(|view| Ok((libraries_digest(view)?, shards::is_importing(view)?)));
        let (libraries, is_importing) = read.await?;
        self.note_libraries(libraries);
        let (limits, disk) = (self.core.settings.limits.keyspace(), &self.core.disk);
        Ok(Capacity {
            level: self.core.feature_level().into(),
            time_ms,
            key_bytes_max: limits.key_bytes_max,
            value_bytes_max: limits.value_bytes_max,
            spare_bytes: disk.free().saturating_sub(disk.floor()),
            libraries,
            is_importing,
        })
    }

    /// Checks that another cluster can store whatever this one may hold.
    pub(super) fn check_capacity(&self, theirs: &Capacity) -> Result<(), String> {
        let (level, limits) = (
            self.core.feature_level(),
            self.core.settings.limits.keyspace(),
        );
        if theirs.level < level.into() {
            return Err(format!(
                "it is too old: its feature level is {}, and this shard's is {level}",
                theirs.level
            ));
        }
        match theirs.key_bytes_max < limits.key_bytes_max
            || theirs.value_bytes_max < limits.value_bytes_max
        {
            true => Err("its max-entry-bytes is lower than this shard's".to_owned()),
            false => Ok(()),
        }
    }

    async fn contents(&self, is_copy: bool) -> Outcome<(Contents, Stock)> {
        let read = self.read(move |view| {
            let (holdings, brought) = Stock::brought(view, false)?;
            let stock = if is_copy {
                brought
            } else {
                Stock::doubted(view)?
            };
            Ok((why_occupied(view)?, holdings, stock))
        });
        let (mut occupied, holdings, stock) = read.await?;
        if self.routing().is_standalone.load(SeqCst) {
            let cause = "it runs with cluster-enabled no; restart it with --cluster-enabled yes";
            occupied.get_or_insert(cause.to_owned());
        }
        let contents = Contents {
            occupied,
            holdings,
            login: self.default_login(),
        };
        Ok((contents, stock))
    }

    pub(super) fn default_login(&self) -> DefaultLogin {
        DefaultLogin {
            requirepass: self.access.requirepass_digest(),
            is_stored: self.access.stores_default_user(),
        }
    }

    pub(super) async fn count_keys(&self) -> Option<u64> {
        let counted = self.read(|view| {
            let counts = view.databases_in_use()?.map(|view| view.records_len());
            Ok(counts.sum::<Result<u64, _>>()?)
        });
        counted.await.ok()
    }

    /// Commits a step of another cluster, if that cluster may ask for it.
    async fn take_step(&self, from: u128, step: Step, digest: Option<u128>) -> Outcome<Reply> {
        self.levels.await_level("shard", SHARDS_LEVEL).await?;
        self.await_check().await?;
        let table = self.routing().table();
        let is_added = |it: &Table| it.state.is_stand_in() && matches!(step, Step::Enlist(..));
        if let Some(table) = table.as_ref().filter(|table| !is_added(table))
            && let Some(fence) = &table.fence
        {
            return refusal(format!("ERR {}", reason(fence)));
        }
        let own = self.core.cluster;
        let is_allowed = match &step {
            Step::Enlist(id, map, _) => map.shard(*id).is_some_and(|it| it.cluster == own),
            Step::Replace(shard, _) => shard.cluster == from,
            Step::Admit(admission) => admission.cluster() == from && self.keeps_history(),
            Step::Remove(id) => table.is_some_and(|it| {
                it.state.own().id == *id && it.state.map.of_cluster(from).is_some()
            }),
            Step::Protect(id, _) => {
                id.source == from && self.core.feature_level() >= EVICTION_LEVEL
            }
            Step::Prepare(id, ..)
            | Step::Load(id, ..)
            | Step::Ready(id, _)
            | Step::Conclude(id, _) => id.source == from,
            _ => false,
        };
        if !is_allowed {
            return refusal("ERR another cluster may not request this shard operation");
        }
        match &step {
            Step::Prepare(..) | Step::Load(..) if self.core.disk.is_below() => {
                return refusal("MISCONF the target's disk is nearly full (min-free-bytes)");
            }
            // Moves between shards that have never evicted need no further commit.
            Step::Protect(_, None) if self.core.machine.cache().state().rule.is_none() => {
                return Ok(Reply::Ok);
            }
            Step::Prepare(..) => {
                Box::pin(self.check_source_can_evict(from)).await?;
                self.discard_leftovers().await?;
            }
            Step::Ready(id, _) => self.verify(*id, digest).await?,
            Step::Conclude(id, _) => Box::pin(self.end_overtaken_move(*id)).await?,
            _ => {}
        }
        self.commit(&step).await
    }

    /// A source below the level of eviction keeps all its keys, and may not know `Step::Protect`.
    async fn check_source_can_evict(&self, cluster: u128) -> Outcome {
        let cache = self.core.machine.cache().state();
        if !cache.rule.as_ref().is_some_and(StoredRule::is_on) {
            return Ok(());
        }
        let table = self.serving_table().await?;
        let name = &table.state.own().name;
        let Some(source) = table.state.map.of_cluster(cluster) else {
            return refusal(format!("ERR {name} does not know the source as a shard"));
        };
        let answer = match self.sight(source, &Question::bare(Depth::Local)).await {
            Ok(answer) => answer,
            Err(cause) => {
                return refusal(format!("TRYAGAIN {name} cannot reach the source: {cause}"));
            }
        };
        let level = answer.standing.0.map_or(0, |standing| standing.level);
        if level < EVICTION_LEVEL.into() {
            return refusal(format!(
                "ERR {name} may evict keys that the source keeps; upgrade the source first"
            ));
        }
        Ok(())
    }

    /// Compares the stored copy with the source's digest.
    async fn verify(&self, id: MoveId, digest: Option<u128>) -> Outcome {
        self.catch_up().await?;
        let importing = || {
            let (phase, range, details) = self.routing().table()?.state.moving()?;
            let is_same = (details.peer_cluster, details.number) == (id.source, id.number);
            (phase == Phase::Importing && is_same).then_some(range)
        };
        // In any other state the step itself does nothing.
        let Some(range) = importing() else {
            return Ok(());
        };
        let (mut copier, mut chunk) = self.next_chunk(Copier::new(range)).await?;
        while chunk.is_some() {
            (copier, chunk) = self.next_chunk(copier).await?;
        }
        match digest == Some(copier.digest()) || importing().is_none() {
            true => Ok(()),
            false => refusal("TRYAGAIN the target's copy differs from the source's"),
        }
    }
}

fn why_occupied(view: &kvd_core::keyspace::View<'_>) -> Result<Option<String>, Failure> {
    match shards::check_vacant(view) {
        Ok(()) => Ok(None),
        Err(Failure::Answer(error)) => Ok(Some(reason(&error).to_owned())),
        Err(failure) => Err(failure),
    }
}
