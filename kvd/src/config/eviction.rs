//! The settings of eviction. It is on only with both a policy and an explicit limit.

use kvd_core::eviction::{Policy, Prefixes, Scope};

use super::Values;
use super::syntax::{Choice, Invalid};

pub(super) const POLICIES: Choice<Option<Policy>> = Choice(&[
    (None, &[NO_EVICTION]),
    (Some(Policy::AllKeysLru), &[Policy::AllKeysLru.name()]),
    (Some(Policy::AllKeysLfu), &[Policy::AllKeysLfu.name()]),
    (Some(Policy::AllKeysLrm), &[Policy::AllKeysLrm.name()]),
    (Some(Policy::AllKeysRandom), &[Policy::AllKeysRandom.name()]),
    (Some(Policy::VolatileLru), &[Policy::VolatileLru.name()]),
    (Some(Policy::VolatileLfu), &[Policy::VolatileLfu.name()]),
    (Some(Policy::VolatileLrm), &[Policy::VolatileLrm.name()]),
    (
        Some(Policy::VolatileRandom),
        &[Policy::VolatileRandom.name()],
    ),
    (Some(Policy::VolatileTtl), &[Policy::VolatileTtl.name()]),
]);

pub(crate) const NO_EVICTION: &str = "noeviction";

/// The parameter of CONFIG SET that overrides the guards. It is never stored, so no file can have it.
pub(crate) const CONFIRM_EVICTION: &str = "confirm-eviction";

/// The times of reads take at most these parts of the memory budget and of the limit. The second gives
/// even the smallest keys a cell each.
const READ_STAMPS_BUDGET_PART: usize = 16;
const READ_STAMPS_LIMIT_PART: usize = 8;

/// The roster takes at most this part of the budget, and this multiple of the limit, which holds even
/// the smallest keys. Dropping a roster above the maximum would stall apply.
const ROSTER_BUDGET_PART: usize = 16;
const ROSTER_LIMIT_FACTOR: usize = 3;
const ROSTER_BYTES_MAX: usize = 256 << 20;

/// What eviction takes out of the memory budget.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CacheMemory {
    /// For the times of reads; 0 if the policy ignores them.
    pub(crate) read_stamps_bytes: usize,
    /// For the list of the evictable keys; 0 if every key is one.
    pub(crate) roster_bytes: usize,
}

impl CacheMemory {
    pub(crate) fn total_bytes(self) -> usize {
        self.read_stamps_bytes + self.roster_bytes
    }
}

/// The keys that one member's settings allow to be evicted, and from which size on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CacheRule {
    pub(crate) scope: Scope,
    pub(crate) limit_bytes: u64,
}

impl CacheRule {
    pub(crate) fn memory_out_of(&self, budget_bytes: usize) -> CacheMemory {
        let limit_bytes = usize::try_from(self.limit_bytes).unwrap_or(usize::MAX);
        let Scope { policy, prefixes } = &self.scope;
        let mut memory = CacheMemory::default();
        if policy.follows_reads() {
            memory.read_stamps_bytes =
                (budget_bytes / READ_STAMPS_BUDGET_PART).min(limit_bytes / READ_STAMPS_LIMIT_PART);
        }
        if policy.needs_ttl() || !prefixes.as_slice().is_empty() {
            memory.roster_bytes = (budget_bytes / ROSTER_BUDGET_PART)
                .min(limit_bytes.saturating_mul(ROSTER_LIMIT_FACTOR))
                .min(ROSTER_BYTES_MAX);
        }
        memory
    }
}

impl Values {
    /// `None` unless these settings turn eviction on.
    pub(crate) fn cache_rule(&self) -> Option<CacheRule> {
        let maxmemory = self.maxmemory.map(|bytes| bytes as u64);
        Some(CacheRule {
            limit_bytes: self.max_cache_bytes.or(maxmemory)?,
            scope: Scope {
                policy: self.maxmemory_policy?,
                prefixes: Prefixes::new(&self.cache_prefixes),
            },
        })
    }

    /// Whether eviction is on, with `maxmemory` as its limit.
    pub(crate) fn is_limited_by_budget(&self) -> bool {
        self.max_cache_bytes.is_none() && self.cache_rule().is_some()
    }

    /// Names the settings that are given, but evict nothing without another.
    pub(crate) fn eviction_warning(&self) -> Option<String> {
        if self.cache_rule().is_some() {
            return None;
        }
        if let Some(policy) = self.maxmemory_policy {
            return Some(format!(
                "maxmemory-policy {} evicts nothing without maxmemory or max-cache-bytes",
                policy.name()
            ));
        }
        let name = if self.max_cache_bytes.is_some() {
            "max-cache-bytes"
        } else if self.cache_prefixes.is_empty() {
            return None;
        } else {
            "cache-prefixes"
        };
        Some(format!("{name} has no effect without a maxmemory-policy"))
    }
}

/// A pattern would match no key, and the cache would grow without a limit.
pub(super) fn parse_prefix(text: &str) -> Result<String, Invalid> {
    if text.ends_with('*') {
        let reason = "a prefix is no pattern; leave out the `*`";
        return Err(Invalid::Other(reason.to_owned()));
    }
    if text.contains(|c: char| c.is_whitespace() || c.is_control()) {
        let reason = "separate prefixes by commas, not by spaces";
        return Err(Invalid::Other(reason.to_owned()));
    }
    if text.contains(',') {
        let reason = "a prefix cannot contain a comma";
        return Err(Invalid::Other(reason.to_owned()));
    }
    Ok(text.to_owned())
}
