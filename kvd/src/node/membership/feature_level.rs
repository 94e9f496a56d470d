//! The feature level: which replicated behaviour all members have agreed on.
//!
//! The level is part of the replicated state and never falls. Each member offers a level in its
//! handshake. The leader raises the cluster to the lowest offer, with an empty entry, once every
//! voter and learner has answered and no membership change is running. Until then all members write
//! only the formats of the lower level, so any of them can be rolled back.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use kvd_core::keyspace::Db;
use kvd_core::keyspace::collection::ENGINE_VALUE_BYTES;
use kvd_core::level::{
    DATA_TYPES_LEVEL, DOCUMENTS_LEVEL, FEATURE_LEVEL, FIRST_LEVEL, STEP_DETAILS_LEVEL, STEPS_LEVEL,
};
use kvd_core::lock::Locked as _;
use kvd_core::resp::{Reply, refusal};
use kvd_core::{command, storage};
use tokio::time::{sleep, timeout};

use super::Membership;
use crate::config::Values;
use crate::env::Watched as _;
use crate::node::core::{Core, Leadership};
use crate::node::read::Barrier;
use crate::node::write::Proposer;
use crate::raft::NodeId;
use crate::raft::apply::entries::batch::logged_row;
use crate::raft::entry::{ArgList, Group};
use crate::raft::steps::StepMarks;

/// How often members are asked for their offers, while the level can still rise.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);

/// The newest level whose data an engine with these limits can store.
pub(in crate::node) fn storable(engine: &storage::Limits) -> u16 {
    match engine.value_bytes_max {
        ENGINE_VALUE_BYTES.. => FEATURE_LEVEL,
        _ => DATA_TYPES_LEVEL - 1,
    }
}

/// The level that this node offers, at most the one that is `storable`.
pub(in crate::node) fn offered(settings: &Values, storable: u16) -> u16 {
    settings
        .max_feature_level
        .unwrap_or(storable)
        .clamp(FIRST_LEVEL, storable)
}

/// The level that a node with these settings and this engine offers.
pub(crate) fn offered_level(settings: &Values, engine: &storage::Limits) -> u16 {
    offered(settings, storable(engine))
}

/// Raises the cluster's level, and refuses the commands above it.
#[derive(new)]
pub(in crate::node) struct Levels {
    core: Arc<Core>,
    barrier: Arc<Barrier>,
    proposer: Arc<Proposer>,
    membership: Arc<Membership>,
    /// The level that each reachable member offered in the last survey.
    #[new(default)]
    offers: Mutex<BTreeMap<NodeId, u16>>,
}

impl Levels {
    /// Refuses a client's commands unless every member can apply them.
    pub(in crate::node) fn check_commands(&self, group: &Group) -> Result<(), Reply> {
        if group.db != Db::FIRST {
            self.require_level("select", DATA_TYPES_LEVEL)?;
        }
        if group.author.is_some() {
            self.require_level("client|tracking", DATA_TYPES_LEVEL)?;
        }
        if group.steps.is_some() {
            self.require_level("exec", STEPS_LEVEL)?;
        }
        if group.steps.as_ref().is_some_and(StepMarks::has_details) {
            self.require_level("exec", STEP_DETAILS_LEVEL)?;
        }
        if group.is_divisible() {
            self.require_level("ft.create", DOCUMENTS_LEVEL)?;
        }
        let mut commands = group.commands();
        let mut args = ArgList::new();
        let mut checked_level = FIRST_LEVEL;
        while let Ok(true) = commands.next_args(&mut args) {
            let spec = logged_row(&args)?;
            let required = command::required_level(spec, &args);
            if required > checked_level {
                self.require_level(spec.name, required)?;
                checked_level = required;
            }
        }
        Ok(())
    }

    /// As [`Self::require_level`], but waits if this node lags or the level is about to rise.
    pub(in crate::node) async fn await_level(
        &self,
        name: &str,
        required: u16,
    ) -> Result<(), Reply> {
        let reached = || self.core.feature_level() >= required;
        if !reached() {
            self.barrier.pass().await?;
        }
        if reached() {
            return Ok(());
        }
        let rise = async {
            if self
                .core
                .members()
                .iter()
                .any(|(id, _)| self.offer_of(*id).is_none())
            {
                self.survey().await;
            }
            let mut progress = self.core.machine.progress();
            while !reached()
                && self.members_below(required).is_empty()
                && progress.changed().await.is_ok()
            {}
        };
        // After a timeout the refusal says why.
        let _ = timeout(SURVEY_INTERVAL + self.core.settings.hold, rise).await;
        self.require_level(name, required)
    }

    /// Refuses the command `name` below the level `required`, naming the members that are not ready.
    pub(in crate::node) fn require_level(&self, name: &str, required: u16) -> Result<(), Reply> {
        if required == FIRST_LEVEL || required <= self.core.feature_level() {
            return Ok(());
        }
        let remedy = match &self.members_below(required)[..] {
            [] => "the level is about to rise, try again".to_owned(),
            names => format!(
                "these members run an older version, are held by --max-feature-level or are down: {}",
                names.join(", ")
            ),
        };
        refusal(format!(
            "ERR '{name}' needs feature level {required} and the cluster is at {}; {remedy}",
            self.core.feature_level()
        ))
    }

    /// The names of the members that keep the cluster from rising to `level`.
    pub(in crate::node) fn members_below(&self, level: u16) -> Vec<String> {
        if self.core.feature_level() >= level {
            return Vec::new();
        }
        let members = self.core.members().into_iter();
        let below = members.filter(|(id, _)| self.offer_of(*id) < Some(level));
        let mut names: Vec<String> = below.map(|(_, member)| member.name).collect();
        names.sort();
        names
    }

    /// Runs until the cluster has reached the newest level of this version.
    pub(in crate::node) async fn run(self: Arc<Self>) {
        while self.core.feature_level() < FEATURE_LEVEL {
            self.raise().await;
            sleep(SURVEY_INTERVAL).await;
        }
        if offered(&self.core.settings, FEATURE_LEVEL) < FEATURE_LEVEL {
            tracing::warn!(
                feature_level = FEATURE_LEVEL,
                "--max-feature-level has no effect: the level has risen already"
            );
        }
    }

    /// Surveys the members and, on the leader, raises the level as far as all of them offer.
    pub(in crate::node) async fn raise(&self) {
        self.survey().await;
        let mut leadership = self.core.leadership_changes();
        let Leadership::Mine { term } = *leadership.borrow_and_update() else {
            return;
        };
        let Some(level) = self.next_level() else {
            return;
        };
        // Held until the raise is applied, so that no JOIN is checked against the old level.
        let _one = self.membership.exclude_changes().await;
        // The wait may have been long enough for a member to be added or rolled back.
        self.survey().await;
        let settled = self.core.configurations() == 1
            && self.core.changed_at() <= self.core.machine.progress().current().index;
        if !settled || self.next_level() != Some(level) {
            return;
        }
        tokio::select! {
            biased;
            raised = self.proposer.propose_level(term, level) => {
                if raised {
                    tracing::info!(feature_level = level, "feature level raised");
                }
            }
            _ = leadership.changed() => {}
        }
    }

    /// The lowest offer, if every member has made one and it is above the cluster's level.
    fn next_level(&self) -> Option<u16> {
        let offers = self
            .core
            .members()
            .into_iter()
            .map(|(id, _)| self.offer_of(id));
        offers
            .min()?
            .filter(|level| *level > self.core.feature_level())
    }

    fn offer_of(&self, id: NodeId) -> Option<u16> {
        if id == self.core.id {
            return Some(offered(
                &self.core.settings,
                storable(&self.core.machine.store().engine().limits()),
            ));
        }
        self.offers.locked().get(&id).copied()
    }

    async fn survey(&self) {
        let others = self
            .core
            .members()
            .into_iter()
            .filter(|(id, _)| *id != self.core.id);
        let asked = others.map(|(id, member)| async move {
            let peer = self.core.peers.identify(id, &member.raft_addr).await.ok()?;
            Some((id, u16::try_from(peer.feature_level).ok()?))
        });
        let answers = futures_util::future::join_all(asked).await;
        *self.offers.locked() = answers.into_iter().flatten().collect();
    }
}
