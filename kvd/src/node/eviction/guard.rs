//! Keeps a mistaken setting from emptying a database. A start and CONFIG SET meet the same objections.

use std::fmt;

use kvd_core::eviction::Prefixes;

use crate::config::{CONFIRM_EVICTION, CacheRule};
use crate::raft::apply::cache::CacheState;

/// A new rule may find this many times its limit in use.
const EXCESS_FACTOR_MAX: u64 = 2;

/// Why a rule needs an operator's confirmation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Objection {
    /// It covers keys that these prefixes, which were in force, protect.
    WiderThan(Prefixes),
    Size(Excess),
    /// See [`crate::config::Values::has_ignored_policy_variable`].
    IgnoredVariable,
}

/// The keys of a rule take more than its allowance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Excess {
    pub(super) allowance: Allowance,
    pub(super) limit_bytes: u64,
}

/// How much a new rule may evict without a confirmation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Allowance {
    Half,
    /// `kvd import --verify` reads the keys after the import has ended.
    NoneAfterImport,
    /// The operator may have meant only the memory budget.
    NoneForBudget,
}

impl Allowance {
    /// `None` if the rule in force evicts as much as `rule` already.
    pub(super) fn of(rule: &CacheRule, state: &CacheState) -> Option<Allowance> {
        let in_force = state.rule.as_ref().and_then(|stored| {
            let limit_bytes = stored.limit_bytes?;
            Some((stored, limit_bytes))
        });
        match in_force {
            Some((stored, _)) if stored.imports != state.imports => {
                Some(Allowance::NoneAfterImport)
            }
            Some((stored, limit)) if stored.scope == rule.scope && limit <= rule.limit_bytes => {
                None
            }
            _ => Some(Allowance::Half),
        }
    }

    /// The most that the keys of a rule with this limit may take.
    pub(super) fn used_bytes_max(self, limit_bytes: u64) -> u64 {
        match self {
            Allowance::Half => limit_bytes.saturating_mul(EXCESS_FACTOR_MAX),
            Allowance::NoneAfterImport | Allowance::NoneForBudget => limit_bytes,
        }
    }

    pub(super) fn check(self, limit_bytes: u64, used_bytes: u64) -> Result<(), Objection> {
        if used_bytes <= self.used_bytes_max(limit_bytes) {
            return Ok(());
        }
        Err(Objection::Size(Excess {
            allowance: self,
            limit_bytes,
        }))
    }
}

/// The objections that do not depend on a size. The stored prefixes count even while eviction is off.
pub(super) fn check_intent(
    rule: &CacheRule,
    state: &CacheState,
    has_ignored_variable: bool,
) -> Result<(), Objection> {
    match &state.rule {
        None if has_ignored_variable => Err(Objection::IgnoredVariable),
        Some(stored) if rule.scope.prefixes.exceed(&stored.scope.prefixes) => {
            Err(Objection::WiderThan(stored.scope.prefixes.clone()))
        }
        _ => Ok(()),
    }
}

/// The cause, and the setting that would remove it.
impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Objection::WiderThan(prefixes) => write!(
                f,
                "cache-prefixes is missing or wider than before; set it to '{}' again",
                prefixes.as_slice().join(",")
            ),
            Objection::IgnoredVariable => f.write_str(
                "earlier versions ignored KVD_MAXMEMORY_POLICY on this data; unset that variable",
            ),
            Objection::Size(Excess {
                allowance,
                limit_bytes,
            }) => match allowance {
                Allowance::Half => write!(
                    f,
                    "the keys that may be evicted take more than twice the limit of {limit_bytes} \
                     bytes; choose a higher limit"
                ),
                Allowance::NoneAfterImport => write!(
                    f,
                    "the keys of an import exceed the limit of {limit_bytes} bytes; choose a \
                     higher limit"
                ),
                Allowance::NoneForBudget => write!(
                    f,
                    "a maxmemory of {limit_bytes} bytes would become the limit of this node's \
                     maxmemory-policy and evict keys at once; set maxmemory-policy to noeviction"
                ),
            },
        }
    }
}

impl Objection {
    /// For the status of a member that has these settings already.
    pub(super) fn for_status(&self) -> String {
        format!("{self} or run CONFIG SET {CONFIRM_EVICTION} yes")
    }

    pub(super) fn for_config_set(&self) -> String {
        format!("{self} or add '{CONFIRM_EVICTION} yes' to this command")
    }
}
