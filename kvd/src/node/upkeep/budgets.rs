//! The memory budget and the recovery target, which CONFIG SET may change.

use std::time::Duration;

use kvd_core::storage::Budget;

use crate::config::{MemoryPlan, Values};
use crate::raft::apply::state_machine::StateMachine;

#[derive(Clone, Copy)]
pub(in crate::node) struct Budgets {
    plan: MemoryPlan,
    maxmemory: Option<usize>,
    recovery_target: Duration,
}

impl Budgets {
    /// A node without a memory plan has a cache of `read_cache_bytes`.
    pub(in crate::node) fn new(settings: &Values) -> Self {
        let plan = settings.memory;
        Budgets {
            plan: plan.unwrap_or_else(|| MemoryPlan::for_cache(settings.read_cache_bytes)),
            maxmemory: settings.maxmemory,
            recovery_target: settings.recovery_target,
        }
    }

    pub(in crate::node) fn memory(&self) -> usize {
        self.plan.total(self.maxmemory)
    }

    pub(in crate::node) fn store(&self) -> Budget {
        self.plan.store(self.maxmemory)
    }

    pub(in crate::node) fn impose(&self, machine: &StateMachine) {
        machine.store().set_budget(self.store());
        machine.flusher().set_recovery_target(self.recovery_target);
    }
}
