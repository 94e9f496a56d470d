//! Evicts keys, while the settings of all members ask for that.
//!
//! Every member counts the keys of its own settings, so a new leader can go on at once. The leader
//! first logs the rule that the members agree on, unless the `guard` objects to it. It then logs one
//! batch of victims at a time, and reads the count again after each. `kvd_core::eviction` has the count,
//! the choice of the victims and their removal.

mod decision;
mod guard;
mod supervisor;

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use kvd_core::eviction::{Candidate, Chooser, Chosen, Policy, StoredRule, Victim, WalkStep};
use kvd_core::keyspace::{Failure, ReadStamps};
use kvd_core::resp::Reply;
use kvd_core::wire::Wire as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::decision::{Decision, Hold, Wait};
pub(crate) use self::supervisor::CacheChange;
pub(super) use self::supervisor::CacheSupervisor;
use super::core::cache_settings::CacheOptions;
use super::core::{Core, Leadership};
use super::write::Proposer;
use crate::config::CacheRule;
use crate::env::disk_share::BackgroundWork;
use crate::env::{self, Watched as _, next_poll};
use crate::raft::apply::cache::{Bounds, Cache};
use crate::raft::apply::entries::batch::{META_EVICT, META_EVICTION_RULE};
use crate::raft::entry::GroupBuilder;

/// How often the members' reports are looked at, and the clock of the reads advances.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A batch frees this part of the limit beyond the excess, up to a size. Otherwise each write to a full
/// cache would need a commit for its victim.
const SLACK_PART: u64 = 128;
const SLACK_BYTES_MAX: u64 = 1 << 20;

/// A start waits this long for the rule of a sole member, whose first clients may ask for it.
const START_WAIT: Duration = Duration::from_millis(250);

/// A new cluster raises its feature level within this time, so it needs no warning before.
const LEVEL_WAIT: Duration = Duration::from_secs(2);

#[derive(new)]
pub(super) struct Evictor {
    core: Arc<Core>,
    proposer: Arc<Proposer>,
    supervisor: Arc<CacheSupervisor>,
    /// The last round has left no rule to log and no keys to count.
    #[new(default)]
    is_settled: watch::Sender<bool>,
}

/// What one round of the evictor leaves to the next.
struct Rounds {
    options: CacheOptions,
    /// `None` while eviction is off, and after a lost step.
    chooser: Option<Chooser>,
    /// See [`Bounds::ceiling_bytes`]; `None` while this node does not evict.
    ceiling_bytes: Option<u64>,
    /// A batch of unknown outcome may be among the entries up to this index.
    unsettled_index: u64,
    ticked_at: Instant,
    logged: Option<Decision>,
}

/// When the next round begins.
#[derive(PartialEq, Eq)]
enum Next {
    Now,
    AfterEvent,
    /// After a failure, which an event must not repeat at once.
    AfterPause,
}

impl Evictor {
    /// Gives a sole member that has just begun to lead a moment to put its rule in force.
    pub(super) async fn settle(&self) {
        if self.core.cache_settings.options().rule.is_some() {
            self.is_settled.send_replace(false);
            self.cache().wake.notify_one();
            let mut changes = self.is_settled.subscribe();
            drop(timeout(START_WAIT, changes.wait_for(|is_settled| *is_settled)).await);
        }
    }

    pub(super) async fn run(self: Arc<Self>) {
        let mut settings = self.core.cache_settings.changes();
        let mut leadership = self.core.leadership_changes();
        let mut rounds = Rounds {
            options: CacheOptions::default(),
            chooser: None,
            ceiling_bytes: None,
            unsettled_index: 0,
            ticked_at: Instant::now(),
            logged: None,
        };
        loop {
            let options = settings.borrow_and_update().clone();
            self.configure(&mut rounds, options).await;
            match self.round(&mut rounds).await {
                Next::Now => continue,
                Next::AfterPause => {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                Next::AfterEvent => {}
            }
            let stored = self.cache().state();
            let is_in_force = stored.rule.as_ref().is_some_and(StoredRule::is_on);
            let polls = rounds.options.rule.is_some() || is_in_force;
            tokio::select! {
                biased;
                _ = settings.changed() => {}
                _ = leadership.changed() => {}
                () = self.cache().wake.notified() => {}
                () = next_poll(POLL_INTERVAL), if polls => {}
            }
        }
    }

    fn cache(&self) -> &Arc<Cache> {
        self.core.machine.cache()
    }

    /// Counts anew after a change of the policy or the prefixes, and resizes the table of reads.
    async fn configure(&self, rounds: &mut Rounds, options: CacheOptions) {
        if options == rounds.options {
            return;
        }
        self.stop_evicting(rounds);
        let before = std::mem::replace(&mut rounds.options, options.clone());
        let scope = options.rule.map(|rule| rule.scope);
        let has_new_scope = scope != before.rule.map(|rule| rule.scope);
        if has_new_scope {
            rounds.chooser = None;
        }
        let cache = self.cache().clone();
        let index = self.core.machine.applied_index();
        let job = move || {
            let memory = options.memory;
            if has_new_scope {
                cache.meter.set_scope(scope, memory.roster_bytes);
            } else {
                cache.meter.set_roster_bytes_max(memory.roster_bytes);
            }
            if memory.read_stamps_bytes != before.memory.read_stamps_bytes {
                let bytes = Some(memory.read_stamps_bytes).filter(|bytes| *bytes > 0);
                let reads = bytes.map(|bytes| ReadStamps::new(bytes, index));
                if let Some((new, old)) = reads.as_ref().zip(cache.reads()) {
                    new.copy_from(&old);
                }
                cache.set_reads(reads.map(Arc::new));
            }
        };
        env::blocking(&*self.core.env.workers, job).await;
    }

    async fn round(&self, rounds: &mut Rounds) -> Next {
        if rounds.ticked_at.elapsed() >= POLL_INTERVAL / 2 {
            rounds.ticked_at = Instant::now();
            self.cache().reads().inspect(|reads| reads.tick());
        }
        let own = rounds.options.rule.clone();
        let term = self.term_with_current_state(rounds);
        if let Some(own) = own.as_ref().filter(|_| term.is_some()) {
            self.supervisor.approve_if_harmless(own);
        }
        let decision = self.supervisor.decide(own.as_ref());
        if decision != Decision::Held(Hold::Level) || self.supervisor.uptime() >= LEVEL_WAIT {
            log_change(&mut rounds.logged, &decision);
        }
        let is_settled = !matches!(decision, Decision::Log(_) | Decision::Wait(Wait::Count));
        self.is_settled.send_replace(is_settled && term.is_some());
        if let (Decision::Evict { limit_bytes }, Some(own)) = (&decision, &own) {
            if *limit_bytes == own.limit_bytes {
                self.core.cache_settings.end_approval(own);
            }
            if let Some(term) = term {
                return self.evict(rounds, term, own, *limit_bytes).await;
            }
        }
        self.stop_evicting(rounds);
        if let (Decision::Log(rule), Some(term)) = (&decision, term) {
            return self.log_rule(term, rule).await;
        }
        match own.filter(|own| self.cache().meter.used_bytes(&own.scope).is_none()) {
            // Nothing waits for the count, so its reads yield to the log.
            Some(own) => match self
                .walk(rounds, own.scope.policy, BackgroundWork::new_job())
                .await
            {
                Some(_) => Next::Now,
                None => Next::AfterPause,
            },
            None => Next::AfterEvent,
        }
    }

    /// The term, if this node leads and has applied the entries of earlier terms and of earlier rounds.
    fn term_with_current_state(&self, rounds: &Rounds) -> Option<u64> {
        let Leadership::Mine { term } = self.core.leadership() else {
            return None;
        };
        let applied = self.core.machine.progress().current();
        let is_current = applied.term == term && applied.index >= rounds.unsettled_index;
        is_current.then_some(term)
    }

    fn stop_evicting(&self, rounds: &mut Rounds) {
        if rounds.ceiling_bytes.take().is_some() {
            self.cache().set_bounds(None);
        }
    }

    async fn log_rule(&self, term: u64, rule: &StoredRule) -> Next {
        let mut batch = GroupBuilder::internal();
        batch.command(&[META_EVICTION_RULE, &rule.encode()]);
        match self.proposer.propose_as_leader(term, batch.finish()).await {
            Some(_) => Next::Now,
            None => Next::AfterPause,
        }
    }

    /// Takes one step of the hand, or logs one batch of victims.
    async fn evict(
        &self,
        rounds: &mut Rounds,
        term: u64,
        own: &CacheRule,
        limit_bytes: u64,
    ) -> Next {
        let Some(used_bytes) = self.cache().meter.used_bytes(&own.scope) else {
            return Next::Now;
        };
        // An excess that writes have not caused, as after a lower limit, does not slow them.
        let ceiling_bytes = rounds.ceiling_bytes.unwrap_or(used_bytes);
        let ceiling_bytes = ceiling_bytes.min(used_bytes).max(limit_bytes);
        rounds.ceiling_bytes = Some(ceiling_bytes);
        self.cache().set_bounds(Some(Bounds {
            limit_bytes,
            ceiling_bytes,
        }));
        if used_bytes <= limit_bytes {
            return Next::AfterEvent;
        }
        let wanted_bytes = bytes_to_free(used_bytes, limit_bytes);
        let has_enough = |rounds: &Rounds| {
            let chooser = rounds.chooser.as_ref();
            chooser.is_some_and(|chooser| chooser.has_enough(wanted_bytes))
        };
        if !has_enough(rounds) {
            match self
                .walk(rounds, own.scope.policy, BackgroundWork::Urgent)
                .await
            {
                None => return Next::AfterPause,
                // The next lap would meet the same victims again.
                Some(WalkStep::LapEnded { .. }) => {}
                Some(_) if has_enough(rounds) => {}
                Some(_) => return Next::Now,
            }
        }
        self.log_victims(rounds, term, own, limit_bytes).await
    }

    async fn log_victims(
        &self,
        rounds: &mut Rounds,
        term: u64,
        own: &CacheRule,
        limit_bytes: u64,
    ) -> Next {
        // Clients may have written or deleted keys during the walk.
        let used_bytes = self.cache().meter.used_bytes(&own.scope).unwrap_or(0);
        let Some(chooser) = rounds.chooser.as_mut().filter(|_| used_bytes > limit_bytes) else {
            return Next::Now;
        };
        let mut chosen = chooser.take(bytes_to_free(used_bytes, limit_bytes));
        if chosen.is_empty() {
            return Next::Now;
        }
        let Some(done) = self.propose(term, &chosen).await else {
            rounds.unsettled_index = self.core.log.stats().last_index;
            self.stop_evicting(rounds);
            return Next::AfterPause;
        };
        for left in chosen.drain(done.min(chosen.len())..) {
            chooser.add(left);
        }
        // Writes get half of what is freed, so an excess shrinks under any load.
        let freed_bytes: u64 = chosen.iter().map(|chosen| chosen.bytes).sum();
        if let Some(ceiling_bytes) = &mut rounds.ceiling_bytes {
            *ceiling_bytes = ceiling_bytes.saturating_sub(freed_bytes / 2);
        }
        Next::Now
    }

    /// How many of the victims apply has dealt with; `None` if that is unknown.
    async fn propose(&self, term: u64, chosen: &[Chosen]) -> Option<usize> {
        let victims: Vec<Victim> = chosen.iter().map(|chosen| chosen.victim.clone()).collect();
        let mut batch = GroupBuilder::internal();
        batch.command(&[META_EVICT, &victims.encode()]);
        let applied = self
            .proposer
            .propose_as_leader(term, batch.finish())
            .await?;
        match applied.outcome.replies() {
            [Reply::Int(done)] => usize::try_from(*done).ok(),
            _ => None,
        }
    }

    /// Moves the hand by one step. `None` if the store cannot be read now.
    async fn walk(
        &self,
        rounds: &mut Rounds,
        policy: Policy,
        work: BackgroundWork,
    ) -> Option<WalkStep> {
        let cache = self.cache().clone();
        let store = self.core.machine.store().clone();
        let mut chooser = rounds
            .chooser
            .take()
            .unwrap_or_else(|| Chooser::new(policy));
        chooser.set_reads(cache.reads());
        if cache.debt().is_some() {
            chooser.hurry();
        }
        let job = move || {
            let mut visit = |candidate: &Candidate<'_>| chooser.visit(candidate);
            let step = work.run(|| cache.meter.walk(&store, &mut visit));
            (chooser, step)
        };
        let (chooser, step) = env::blocking(&*self.core.env.workers, job).await?;
        let chooser = rounds.chooser.insert(chooser);
        match step {
            Ok(step) => {
                if let WalkStep::LapEnded { drift_bytes } = step
                    && drift_bytes != 0
                {
                    tracing::error!(drift_bytes, "corrected the count of the evictable keys");
                }
                chooser.end_step(step);
                Some(step)
            }
            Err(Failure::Engine(error)) => {
                self.core.engine_failed(&error);
                None
            }
            Err(other) => unreachable!("no command is running: {other}"),
        }
    }
}

fn bytes_to_free(used_bytes: u64, limit_bytes: u64) -> u64 {
    used_bytes - limit_bytes + (limit_bytes / SLACK_PART).min(SLACK_BYTES_MAX)
}

/// Logs when eviction begins, is held or ends.
fn log_change(logged: &mut Option<Decision>, decision: &Decision) {
    if logged.as_ref() == Some(decision) {
        return;
    }
    match decision {
        Decision::Held(hold) => tracing::warn!("no key is evicted: {}", hold.reason()),
        Decision::Evict { limit_bytes } => tracing::info!(limit_bytes, "eviction is on"),
        Decision::Off if logged.is_some() => tracing::info!("eviction is off"),
        Decision::Off | Decision::Wait(_) | Decision::Log(_) => return,
    }
    *logged = Some(decision.clone());
}
