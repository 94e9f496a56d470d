//! The memory budget and the recovery target, which CONFIG SET may change.

use std::time::Duration;

use kvd_core::storage::Budget;

use crate::config::{CacheMemory, MemoryPlan, Values};
use crate::raft::apply::state_machine::StateMachine;

#[derive(Clone, Copy)]
pub(in crate::node) struct Budgets {
    plan: MemoryPlan,
    maxmemory: Option<usize>,
    pub(in crate::node) eviction: CacheMemory,
    recovery_target: Duration,
}

impl Budgets {
    /// A node without a memory plan has a cache of `read_cache_bytes`.
    pub(in crate::node) fn new(settings: &Values) -> Self {
        let plan = settings.memory;
        let plan = plan.unwrap_or_else(|| MemoryPlan::for_cache(settings.read_cache_bytes));
        let total = plan.total(settings.maxmemory);
        let rule = settings.cache_rule();
        Budgets {
            plan,
            eviction: rule
                .map(|rule| rule.memory_out_of(total))
                .unwrap_or_default(),
            maxmemory: settings.maxmemory,
            recovery_target: settings.recovery_target,
        }
    }

    pub(in crate::node) fn memory(&self) -> usize {
        self.plan.total(self.maxmemory)
    }

    pub(in crate::node) fn store(&self) -> Budget {
        self.plan.store(self.maxmemory, self.eviction.total_bytes())
    }

    pub(in crate::node) fn impose(&self, machine: &StateMachine) {
        machine.store().set_budget(self.store());
        machine.flusher().set_recovery_target(self.recovery_target);
    }
}
