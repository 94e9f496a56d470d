//! Gathers what a decision needs, for the evictor, for the status and for CONFIG SET.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use derive_new::new;
use kvd_core::eviction::Census;
use tokio::time::Instant;

use super::decision::{Decision, Situation, Wait, decide};
use super::guard::{Allowance, check_intent};
use crate::config::{CONFIRM_EVICTION, CacheRule};
use crate::env;
use crate::metrics::Metrics;
use crate::metrics::status::{EvictionState, EvictionStatus};
use crate::node::core::Core;
use crate::node::read::Barrier;

/// A CONFIG SET that leaves eviction on, and changes or confirms its rule.
#[derive(Debug, Clone)]
pub struct CacheChange {
    pub(crate) before: Option<CacheRule>,
    pub(crate) after: CacheRule,
    /// `maxmemory` becomes the limit, although the command names no policy.
    pub(crate) makes_budget_the_limit: bool,
    pub(crate) is_confirmed: bool,
}

#[derive(new)]
pub(in crate::node) struct CacheSupervisor {
    core: Arc<Core>,
    barrier: Arc<Barrier>,
    metrics: Arc<Metrics>,
    /// This start creates the cluster, so no earlier version has served its data.
    is_founder: bool,
    #[new(value = "Instant::now()")]
    started: Instant,
}

impl CacheSupervisor {
    /// The decision for `own`, which are this member's settings.
    pub(super) fn decide(&self, own: Option<&CacheRule>) -> Decision {
        let core = &self.core;
        let cache = core.machine.cache();
        let state = cache.state();
        let members = core.members();
        let mut heard = vec![core.id];
        let mut peers = Vec::new();
        for (id, member) in members.iter().filter(|(id, _)| *id != core.id) {
            if let Some(report) = core.board.report_of(*id, core.report_lifetime()) {
                let report = report.fitness.progress.and_then(|progress| progress.cache);
                heard.push(*id);
                peers.push((member.name.clone(), report));
            }
        }
        decide(&Situation {
            own,
            approved_imports: own.and_then(|own| core.cache_settings.approved_imports(own)),
            has_ignored_variable: self.has_ignored_variable(),
            level: core.feature_level(),
            peers,
            hears_majority: core.is_majority(|id| heard.contains(&id)),
            has_listened: heard.len() >= members.len() || self.uptime() >= core.report_lifetime(),
            state: &state,
            used_bytes: own.and_then(|own| cache.meter.used_bytes(&own.scope)),
        })
    }

    pub(super) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    fn has_ignored_variable(&self) -> bool {
        !self.is_founder && self.core.settings.has_ignored_policy_variable
    }

    /// Approves a rule that is not in force yet, if it passes the guard now. A small cache could
    /// otherwise outgrow the guard while a new cluster forms.
    pub(super) fn approve_if_harmless(&self, own: &CacheRule) {
        let cache = self.core.machine.cache();
        let state = cache.state();
        let used_bytes = cache.meter.used_bytes(&own.scope);
        if state.rule.is_none()
            && state.pause.is_none()
            && !self.has_ignored_variable()
            && used_bytes.is_some_and(|used| used <= own.limit_bytes)
        {
            self.core.cache_settings.approve(own.clone(), &state);
        }
    }

    /// `None` if this member's settings leave eviction off.
    pub(in crate::node) fn status(&self) -> Option<EvictionStatus> {
        let own = self.core.cache_settings.options().rule?;
        let cache = self.core.machine.cache();
        let mut limit_bytes = own.limit_bytes;
        let (state, reason) = match self.decide(Some(&own)) {
            Decision::Evict {
                limit_bytes: agreed,
            } => {
                limit_bytes = agreed;
                (EvictionState::On, None)
            }
            Decision::Held(hold) => (EvictionState::Held, Some(hold.reason())),
            Decision::Wait(wait @ Wait::Paused(_)) => {
                (EvictionState::Paused, Some(wait.reason().to_owned()))
            }
            Decision::Wait(wait) => (EvictionState::Starting, Some(wait.reason().to_owned())),
            Decision::Log(_) | Decision::Off => {
                let reason = "the leader has yet to put the settings in force";
                (EvictionState::Starting, Some(reason.to_owned()))
            }
        };
        Some(EvictionStatus {
            state,
            reason,
            policy: own.scope.policy.name().to_owned(),
            prefixes: own.scope.prefixes.as_slice().to_vec(),
            limit_bytes,
            used_bytes: cache.meter.used_bytes(&own.scope),
            evicted_keys: self.metrics.evicted.load(Relaxed),
            throttled_ms: cache.throttled_us.load(Relaxed) / 1000,
        })
    }

    /// Passes a CONFIG SET through the guard, and approves its rule. The error is the reason for a
    /// refusal.
    pub(in crate::node) async fn check(&self, change: CacheChange) -> Result<(), String> {
        let CacheChange { before, after, .. } = &change;
        let state = self.core.machine.cache().state();
        if !change.is_confirmed {
            let evicts_less = |before: &CacheRule| {
                before.scope == after.scope && before.limit_bytes <= after.limit_bytes
            };
            if before.as_ref().is_some_and(evicts_less) {
                return Ok(());
            }
            self.check_against_state(after, change.makes_budget_the_limit)
                .await?;
        }
        self.core.cache_settings.approve(change.after, &state);
        Ok(())
    }

    async fn check_against_state(
        &self,
        rule: &CacheRule,
        makes_budget_the_limit: bool,
    ) -> Result<(), String> {
        let unknown = || {
            format!(
                "this node cannot count the keys that would be evicted now; try again or add \
                 '{CONFIRM_EVICTION} yes' to this command"
            )
        };
        drop(self.barrier.pass().await.map_err(|_| unknown())?);
        let state = self.core.machine.cache().state();
        check_intent(rule, &state, self.has_ignored_variable())
            .map_err(|objection| objection.for_config_set())?;
        let allowance = if makes_budget_the_limit {
            Allowance::NoneForBudget
        } else if let Some(allowance) = Allowance::of(rule, &state) {
            allowance
        } else {
            return Ok(());
        };
        let enough_bytes = allowance.used_bytes_max(rule.limit_bytes);
        let used_bytes = self.count(rule, enough_bytes).await.ok_or_else(unknown)?;
        let checked = allowance.check(rule.limit_bytes, used_bytes);
        checked.map_err(|objection| objection.for_config_set())
    }

    /// The bytes of the keys of `rule`. It may stop counting above `enough_bytes`.
    async fn count(&self, rule: &CacheRule, enough_bytes: u64) -> Option<u64> {
        let machine = &self.core.machine;
        if let Some(known) = machine.cache().meter.used_bytes(&rule.scope) {
            return Some(known);
        }
        let mut census = Census::new(rule.scope.clone());
        while !census.is_complete() && census.bytes <= enough_bytes {
            let store = machine.store().clone();
            let step = move || census.step(&store).is_ok().then_some(census);
            census = env::blocking(&*self.core.env.workers, step).await??;
        }
        Some(census.bytes)
    }
}
