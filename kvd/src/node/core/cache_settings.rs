//! This node's settings of eviction, and whether they have just been approved.

use std::sync::Mutex;
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::{CacheMemory, CacheRule, Values};
use crate::env::Watched as _;
use crate::node::judge::report::CacheReport;
use crate::raft::apply::cache::CacheState;

/// An approval must reach the leader, but not outlast the state that it was given for.
const APPROVAL_TIME: Duration = Duration::from_secs(10);

/// What the settings ask of eviction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::node) struct CacheOptions {
    /// `None` if eviction is off.
    pub(in crate::node) rule: Option<CacheRule>,
    pub(in crate::node) memory: CacheMemory,
}

#[derive(Default)]
pub(in crate::node) struct CacheSettings {
    options: watch::Sender<CacheOptions>,
    approval: Mutex<Option<Approval>>,
}

/// The rule that has last passed the guard or been confirmed.
struct Approval {
    rule: CacheRule,
    /// The imports that had ended. It does not cover the keys of a later one.
    imports: u64,
    given_at: Instant,
}

impl CacheSettings {
    pub(in crate::node) fn configure(&self, settings: &Values, memory: CacheMemory) {
        self.options.send_replace(CacheOptions {
            rule: settings.cache_rule(),
            memory,
        });
    }

    pub(in crate::node) fn options(&self) -> CacheOptions {
        self.options.current()
    }

    pub(in crate::node) fn changes(&self) -> watch::Receiver<CacheOptions> {
        self.options.subscribe()
    }

    /// Lets the leader put `rule` in force, while it is this node's rule. It was judged in `state`.
    pub(in crate::node) fn approve(&self, rule: CacheRule, state: &CacheState) {
        *self.approval.locked() = Some(Approval {
            rule,
            imports: state.ended_imports(),
            given_at: Instant::now(),
        });
    }

    /// An approval serves one change of the rule in force.
    pub(in crate::node) fn end_approval(&self, rule: &CacheRule) {
        self.approval
            .locked()
            .take_if(|approval| approval.rule == *rule);
    }

    /// If `rule` has just been approved, how many imports had ended by then.
    pub(in crate::node) fn approved_imports(&self, rule: &CacheRule) -> Option<u64> {
        let approval = self.approval.locked();
        let approval = approval.as_ref()?;
        let is_current = approval.rule == *rule && approval.given_at.elapsed() < APPROVAL_TIME;
        is_current.then_some(approval.imports)
    }

    pub(super) fn report(&self) -> Option<CacheReport> {
        let rule = self.options().rule?;
        Some(CacheReport::of(&rule, self.approved_imports(&rule)))
    }
}
