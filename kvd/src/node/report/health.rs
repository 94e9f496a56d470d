//! Readiness, the status of the whole cluster, and grants to stop.
//!
//! Readiness and the status prove the quorum with a read barrier, because Raft's own state names a
//! leader long after it has lost its majority. The status asks every member directly, so it works
//! without a leader.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use futures_util::future::join_all;
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::full_stop;
use super::throttling::throttling;
use crate::admission::Admission;
use crate::data_dir::Identity;
use crate::metrics::health::reaches_majority;
use crate::metrics::shards::ShardsStatus;
use crate::metrics::status::{
    ClusterStatus, Commands, Details, Disk, Election, Hang, Health, Member, Role,
};
use crate::node::core::fitness::STOP_GRANT_TIME;
use crate::node::core::{Core, Leadership};
use crate::node::disk::DiskRoom;
use crate::node::eviction::CacheSupervisor;
use crate::node::judge::report::Fitness;
use crate::node::judge::{CURRENT_LAG_MAX_MS, Evidence, Fault, StopRefusal, judge};
use crate::node::messages::Response;
use crate::node::peer::status::{ask_status, deadline};
use crate::node::read::Barrier;
use crate::node::setup::NodeMetrics;
use crate::node::types::MemberStatus;
use crate::node::upkeep::archive::{self, Archiver};
use crate::node::upkeep::indexes::Indexer;
use crate::raft::NodeId;

const ELECTIONS_KEPT: usize = 10;

/// Two members that have claimed a stop together each wait up to this long, so that one is first next.
const STOP_JITTER_MS: u64 = 400;

/// A member's answer to a request for its status.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Report {
    details: Details,
    committed: u64,
    /// From the leader: the last entry that each member holds.
    matched: BTreeMap<NodeId, u64>,
    elections: VecDeque<Election>,
    archive_progress: Option<archive::Progress>,
    room: Option<DiskRoom>,
    /// `None` up to release 0.5.0.
    fitness: Option<Fitness>,
}

/// The status of a node that belongs to no cluster.
pub(in crate::node) fn without_cluster(identity: Identity) -> ClusterStatus {
    ClusterStatus {
        cluster_id: format!("{:032x}", identity.cluster),
        node: identity.name,
        health: Health::NoCluster,
        summary: "No cluster: this node has not joined one, or has left it.".to_owned(),
        quorum: false,
        electing: false,
        leader: None,
        term: 0,
        commit_index: 0,
        members: Vec::new(),
        elections: Vec::new(),
        shards: None,
    }
}

/// Reports on this member, and collects the reports of the others.
#[derive(new)]
pub(in crate::node) struct Reporter {
    core: Arc<Core>,
    barrier: Arc<Barrier>,
    metrics: Arc<NodeMetrics>,
    admission: Arc<Admission>,
    archiver: Option<Arc<Archiver>>,
    indexer: Arc<Indexer>,
    cache: Arc<CacheSupervisor>,
    /// The most recent elections, newest first.
    #[new(default)]
    elections: Mutex<VecDeque<Election>>,
    /// Held while a grant to stop is decided.
    #[new(default)]
    granting: tokio::sync::Mutex<()>,
}

impl Reporter {
    /// Checks that a linearizable read would succeed now. The error reveals no names or addresses.
    pub(in crate::node) async fn check_ready(&self) -> Result<(), String> {
        let is_hung = |hang: Hang| hang.sidelined || hang.has_blocked_for(self.core.settings.hold);
        if self.core.vitals.hang().is_some_and(is_hung) {
            return Err("the disk hangs".to_owned());
        }
        self.core.status().leader.ok_or("no quorum")?;
        if self.has_failing_links() {
            return Err("the links to other members fail".to_owned());
        }
        let deadline = deadline(&self.core);
        let round = timeout_at(deadline, self.barrier.round()).await;
        let point = round.or(Err("no quorum"))?;
        if self.core.applied(point.index, deadline).await.is_some() {
            return Ok(());
        }
        match self.core.lag_ms() {
            ..CURRENT_LAG_MAX_MS => Err("catching up".to_owned()),
            ms => Err(format!("catching up: {} s behind", ms / 1000)),
        }
    }

    /// Whether clients should leave this member, although it may still hear the leader.
    pub(in crate::node) fn has_failing_links(&self) -> bool {
        let verdict = self.core.board.verdict();
        verdict.avoided.contains(&self.core.id)
            && matches!(
                verdict.faults[&self.core.id],
                Fault::Isolated | Fault::CutOff
            )
    }

    /// Asks all members whether the cluster can spare this one now.
    pub(in crate::node) async fn stop_refusal(&self) -> Option<StopRefusal> {
        let (_, evidence) = self
            .survey(&self.core.status().members, deadline(&self.core))
            .await;
        judge(&evidence).must_stay.remove(&self.core.id)
    }

    /// Lets this member stop, and no other until it has or its grant expires.
    ///
    /// The member publishes its claim before it reads those of the others. Of two that ask at once, at
    /// least one therefore sees the other's. No leader takes part, so an election changes nothing.
    pub(in crate::node) async fn grant_stop(&self) -> Result<(), StopRefusal> {
        // A member that has to wait anyway must not hold up another.
        if let Some(refusal) = self.stop_refusal().await {
            return Err(refusal);
        }
        let _one_at_a_time = self.granting.lock().await;
        let earlier = self
            .core
            .board
            .claim_stop(Some(Instant::now() + STOP_GRANT_TIME));
        let Some(refusal) = self.stop_refusal().await else {
            tracing::info!(within = ?STOP_GRANT_TIME, "this node has a grant to stop");
            return Ok(());
        };
        self.core.board.claim_stop(earlier);
        sleep(Duration::from_millis(
            self.core.env.random.next() % STOP_JITTER_MS,
        ))
        .await;
        Err(refusal)
    }

    /// Lets this member stop in its turn, or once every voter waits in this way or has stopped so.
    pub(in crate::node) async fn grant_stop_or_all(&self) -> Result<(), StopRefusal> {
        let (do_all_stop, granted) = tokio::join!(full_stop::offer(&self.core), self.grant_stop());
        let end = Instant::now() + STOP_GRANT_TIME;
        if let Err(refusal) = granted {
            if !do_all_stop {
                return Err(refusal);
            }
            // A member that restarts meanwhile must not count on this one.
            let _one_at_a_time = self.granting.lock().await;
            self.core.board.claim_stop(Some(end));
            tracing::info!("this node may stop, because all voters are stopping");
        }
        self.core.willingness.offer_to_stop_with_all(end);
        Ok(())
    }

    /// Asks the `members` for their reports. The evidence has only those that have answered now.
    async fn survey(
        &self,
        members: &[MemberStatus],
        deadline: Instant,
    ) -> (Vec<Option<Report>>, Evidence) {
        let began = Instant::now();
        let reports = join_all(
            members
                .iter()
                .map(|member| self.report_of(member, deadline)),
        )
        .await;
        let mut evidence = self.core.evidence();
        for (member, report) in members.iter().zip(&reports) {
            let observed = evidence.members.entry(member.id).or_default();
            observed.report = None;
            let Some(Report {
                details, fitness, ..
            }) = report
            else {
                continue;
            };
            let fitness = fitness.clone().unwrap_or_else(|| Fitness {
                sync_ms: details.log_sync_ms,
                applied: details.applied_index,
                ..Fitness::default()
            });
            observed.lag_ms = self.core.board.lag_in(&fitness, began.elapsed());
            observed.hang.clone_from(&details.disk_hang);
            observed.is_short_of_space = details.disk.is_some_and(|disk| disk.low);
            observed.claims_stop = fitness.claims_stop();
            observed.report = Some(fitness);
        }
        (reports, evidence)
    }

    /// The term, id and name of the leader that Raft names.
    fn named_leader(&self) -> Option<(u64, NodeId, String)> {
        match self.core.leadership() {
            Leadership::Mine { term } => Some((term, self.core.id, self.core.status().member.name)),
            Leadership::Other { term, id, member } => Some((term, id, member.name)),
            Leadership::Nobody => None,
        }
    }

    /// Adds the current leader to the history, unless its term is there already.
    pub(in crate::node) fn record_election(&self) {
        let Some((term, _, leader)) = self.named_leader() else {
            return;
        };
        let mut elections = self.elections.locked();
        if elections.front().is_none_or(|last| last.term < term) {
            let time_ms = self.core.env.clock.wall_ms();
            elections.push_front(Election {
                term,
                leader,
                time_ms,
            });
            elections.truncate(ELECTIONS_KEPT);
            self.metrics.leader_changes.fetch_add(1, Relaxed);
        }
    }

    pub(in crate::node) async fn cluster_status(
        &self,
        shards: Option<ShardsStatus>,
    ) -> ClusterStatus {
        let (status, deadline) = (self.core.status(), deadline(&self.core));
        let asked = self.survey(&status.members, deadline);
        let (round, (reports, evidence)) =
            tokio::join!(timeout_at(deadline, self.barrier.round()), asked);
        let faults = judge(&evidence).faults;
        let leader = self.named_leader().filter(|_| round.is_ok());
        let leader_id = leader.as_ref().map(|(_, id, _)| *id);
        let known = || reports.iter().flatten();
        let commit_index = known().map(|report| report.committed).max().unwrap_or(0);
        let describe = |(member, report): (&MemberStatus, &Option<Report>)| {
            let details = report
                .as_ref()
                .map(|report| report.details.clone())
                .unwrap_or_else(|| Details {
                    disk_hang: self.core.vitals.hang_of(member.id),
                    ..Details::default()
                });
            let matched = known().filter_map(|report| report.matched.get(&member.id));
            let position = details.applied_index.or(matched.max().copied());
            Member {
                name: member.member.name.clone(),
                id: format!("{:016x}", member.id),
                role: match (leader_id == Some(member.id), member.voter) {
                    (true, _) => Role::Leader,
                    (false, true) => Role::Follower,
                    (false, false) => Role::Learner,
                },
                reachable: report.is_some(),
                client_addr: member.member.client_addr.clone(),
                raft_addr: member.member.raft_addr.clone(),
                lag: position.map(|index| commit_index.saturating_sub(index)),
                lag_ms: details
                    .applied_index
                    .map(|_| evidence.members[&member.id].lag_ms),
                fault: faults
                    .get(&member.id)
                    .map(|fault| fault.describe(&member.member.name)),
                details,
            }
        };
        let mut members: Vec<Member> = status.members.iter().zip(&reports).map(describe).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let (health, summary) = Health::assess(leader.is_some(), &members, shards.as_ref());
        ClusterStatus {
            cluster_id: format!("{:032x}", self.core.cluster),
            node: status.member.name,
            health,
            summary,
            quorum: leader.is_some(),
            electing: leader.is_none() && reaches_majority(&members),
            term: leader.as_ref().map_or(status.term, |(term, ..)| *term),
            leader: leader.map(|(.., name)| name),
            commit_index,
            members,
            elections: merge_elections(known()),
            shards,
        }
    }

    /// `None` if the member is unreachable or out of service.
    async fn report_of(&self, member: &MemberStatus, deadline: Instant) -> Option<Report> {
        if member.id == self.core.id {
            return Some(self.report());
        }
        ask_status(&self.core, member.id, &member.member, deadline).await
    }

    pub(in crate::node) fn answer_status(&self) -> Response {
        let json = serde_json::to_string(&self.report()).expect("plain data serializes");
        Response::Reply(Reply::bulk(json))
    }

    /// Reads only memory, since it may run on the Raft thread.
    fn report(&self) -> Report {
        let (status, clients) = (self.core.status(), &self.metrics.clients);
        let engine = self.core.machine.store().engine();
        let [read, write, other] = clients.latencies().map(|(_, kind)| kind.buckets.to_vec());
        let fitness = self.core.fitness();
        let members = status.members.iter();
        Report {
            details: Details {
                version: Some(env!("CARGO_PKG_VERSION").to_owned()),
                engine: Some(engine.name().to_owned()),
                engine_version: Some(engine.version().to_owned()),
                uptime_ms: Some(clients.started.elapsed().as_millis() as u64),
                applied_index: Some(status.applied),
                disk: Some(Disk {
                    used_bytes: self.core.disk.budget().engine + self.core.log.stats().bytes,
                    free_bytes: self.core.disk.free(),
                    low: status.disk_full,
                }),
                commands: Some(Commands { read, write, other }),
                archive: self.archiver.as_ref().map(|it| it.status()),
                archive_max_lag_ms: (self.core.settings.archive_settings.as_ref())
                    .map(|settings| settings.lag_max.as_millis() as u64),
                backup_error: (clients.backup_error.lock())
                    .expect("no panic while held")
                    .clone(),
                throttling: Some(throttling(&self.core.machine)),
                cold_replay: self
                    .core
                    .machine
                    .cold_replay(self.core.disk.budget().engine),
                log_sync_ms: fitness.sync_ms,
                disk_hang: self.core.vitals.hang(),
                index_refill: self.indexer.refill(),
                eviction: self.cache.status(),
                queues: Some(
                    self.admission
                        .queues()
                        .map(|(name, queue)| (name.to_owned(), queue))
                        .into(),
                ),
                gauges: *clients.gauges.locked(),
            },
            committed: status.committed.max(status.applied),
            matched: members
                .filter_map(|member| Some((member.id, member.matched?)))
                .collect(),
            elections: self.elections.locked().clone(),
            archive_progress: self.archiver.as_ref().map(|it| it.progress()),
            room: Some(self.core.disk.budget().room()),
            fitness: Some(fitness),
        }
    }
}

/// A member knows only the elections since its start, and dates the first of them too late.
fn merge_elections<'a>(reports: impl Iterator<Item = &'a Report>) -> Vec<Election> {
    let mut elections: Vec<_> = reports
        .flat_map(|report| report.elections.clone())
        .collect();
    elections.sort_by_key(|election| (Reverse(election.term), election.time_ms));
    elections.dedup_by_key(|election| election.term);
    elections.truncate(ELECTIONS_KEPT);
    elections
}
