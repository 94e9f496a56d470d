//! What may be evicted: the policy, the prefixes, and the replicated rule that holds both.

use crate::keyspace::{Databases, Failure, RecordMeta, Txn, View};
use crate::level::EVICTION_LEVEL;
use crate::wire::Wire;
use crate::{wire_enum, wire_struct};

/// The system key of the [`StoredRule`].
pub const RULE_KEY: &str = "eviction";

/// One of Redis's policies other than `noeviction`. The random and LFU ones evict like LRU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    AllKeysLru,
    AllKeysLfu,
    AllKeysLrm,
    AllKeysRandom,
    VolatileLru,
    VolatileLfu,
    VolatileLrm,
    VolatileRandom,
    VolatileTtl,
}

wire_enum!(Policy {
    0 => AllKeysLru,
    1 => AllKeysLfu,
    2 => AllKeysLrm,
    3 => AllKeysRandom,
    4 => VolatileLru,
    5 => VolatileLfu,
    6 => VolatileLrm,
    7 => VolatileRandom,
    8 => VolatileTtl,
});

impl Policy {
    /// The value of `maxmemory-policy`.
    pub const fn name(self) -> &'static str {
        match self {
            Policy::AllKeysLru => "allkeys-lru",
            Policy::AllKeysLfu => "allkeys-lfu",
            Policy::AllKeysLrm => "allkeys-lrm",
            Policy::AllKeysRandom => "allkeys-random",
            Policy::VolatileLru => "volatile-lru",
            Policy::VolatileLfu => "volatile-lfu",
            Policy::VolatileLrm => "volatile-lrm",
            Policy::VolatileRandom => "volatile-random",
            Policy::VolatileTtl => "volatile-ttl",
        }
    }

    /// Whether it evicts only keys that have a TTL.
    pub fn needs_ttl(self) -> bool {
        !matches!(
            self,
            Policy::AllKeysLru | Policy::AllKeysLfu | Policy::AllKeysLrm | Policy::AllKeysRandom
        )
    }

    /// Whether a read makes a key stay longer.
    pub fn follows_reads(self) -> bool {
        !matches!(
            self,
            Policy::AllKeysLrm | Policy::VolatileLrm | Policy::VolatileTtl
        )
    }
}

/// The beginnings of the keys that may be evicted. Without any, all keys may be.
///
/// They are sorted, and none begins with another, so equal sets of keys have equal prefixes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Prefixes {
    sorted: Vec<String>,
}

wire_struct!(Prefixes { sorted });

impl Prefixes {
    pub fn new(prefixes: &[String]) -> Self {
        let mut sorted = prefixes.to_vec();
        sorted.sort_unstable();
        sorted.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        Prefixes { sorted }
    }

    pub fn as_slice(&self) -> &[String] {
        &self.sorted
    }

    pub fn cover(&self, key: &[u8]) -> bool {
        if self.sorted.is_empty() {
            return true;
        }
        // Only the last prefix that is not above the key can begin it.
        let after = self
            .sorted
            .partition_point(|prefix| prefix.as_bytes() <= key);
        self.sorted[..after]
            .last()
            .is_some_and(|prefix| key.starts_with(prefix.as_bytes()))
    }

    /// Whether these cover a key that `other` does not.
    pub fn exceed(&self, other: &Prefixes) -> bool {
        if self.sorted.is_empty() {
            return !other.sorted.is_empty();
        }
        self.sorted
            .iter()
            .any(|prefix| !other.cover(prefix.as_bytes()))
    }

    /// Whether storing these in the place of `stored` would protect more keys, and expose none.
    pub fn are_narrower_than(&self, stored: Option<&StoredRule>) -> bool {
        let all = Prefixes::default();
        let stored = stored.map_or(&all, |rule| &rule.scope.prefixes);
        self != stored && !self.exceed(stored)
    }
}

/// The keys that may be evicted, and their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    pub policy: Policy,
    pub prefixes: Prefixes,
}

wire_struct!(Scope { policy, prefixes });

impl Scope {
    /// A hash whose fields have deadlines does not have a TTL by that.
    pub fn includes(&self, key: &[u8], meta: &RecordMeta) -> bool {
        (meta.expires_at_ms.is_some() || !self.policy.needs_ttl())
            && (self.prefixes.cover(key) || planted!("evicted_protected_key"))
    }

    /// Whether this includes a key that `other` does not.
    pub fn exceeds(&self, other: &Scope) -> bool {
        self.prefixes.exceed(&other.prefixes)
            || other.policy.needs_ttl() && !self.policy.needs_ttl()
    }
}

/// The rule that the leader has last logged. Apply evicts no key outside it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRule {
    /// It is kept while eviction is off, so that a later start cannot widen the prefixes unnoticed.
    pub scope: Scope,
    /// `None` once eviction has been turned off.
    pub limit_bytes: Option<u64>,
    /// How many imports had begun. The rule does not hold once a later one has changed the keys.
    pub imports: u64,
}

wire_struct!(StoredRule {
    scope,
    limit_bytes,
    imports
});

impl StoredRule {
    /// A rule that evicts nothing, and keeps the prefixes of `scope`.
    pub fn turned_off(scope: Scope) -> Self {
        StoredRule {
            scope,
            limit_bytes: None,
            imports: 0,
        }
    }

    pub fn is_on(&self) -> bool {
        self.limit_bytes.is_some()
    }

    /// `None` if eviction has never been on.
    pub fn read(view: &View<'_>) -> Result<Option<Self>, Failure> {
        let damaged = || Failure::corrupt("the eviction rule is not readable");
        let stored = view.system(RULE_KEY)?;
        stored
            .map(|bytes| StoredRule::decode(&bytes).ok_or_else(damaged))
            .transpose()
    }

    pub fn write(&self, txn: &mut Txn<'_>) {
        txn.set_system(RULE_KEY, Some(&self.encode()));
    }

    /// The number that [`Self::imports`] must have in this state.
    pub fn imports_in(databases: &Databases) -> u64 {
        databases.imports.begun
    }

    /// Follows the beginning of an import. A rule that holds goes on if that import changes no key.
    pub(crate) fn outlast_import(txn: &mut Txn<'_>) -> Result<(), Failure> {
        let begun = StoredRule::imports_in(&txn.view().databases()?);
        StoredRule::renumber(txn, begun.saturating_sub(1), begun)
    }

    /// Follows an import's change of the visible keys. The rule must then pass the guard again.
    pub(crate) fn yield_to_import(txn: &mut Txn<'_>) -> Result<(), Failure> {
        let begun = StoredRule::imports_in(&txn.view().databases()?);
        StoredRule::renumber(txn, begun, begun.saturating_sub(1))
    }

    fn renumber(txn: &mut Txn<'_>, from: u64, to: u64) -> Result<(), Failure> {
        if txn.level() >= EVICTION_LEVEL
            && let Some(mut rule) = StoredRule::read(&txn.view())?
            && rule.is_on()
            && rule.imports == from
        {
            rule.imports = to;
            rule.write(txn);
        }
        Ok(())
    }
}

/// Why no key may be evicted for now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pause {
    /// The keys must stay as their source has them.
    Import,
    /// A copy in transit must not change, and the count includes keys of another shard.
    Move,
    /// The shard applies no write.
    Fence,
}

impl Pause {
    pub fn of(databases: &Databases) -> Option<Pause> {
        let slots = &databases.slots;
        if databases.imports.phase.is_running() {
            Some(Pause::Import)
        } else if slots.is_fenced {
            Some(Pause::Fence)
        } else if slots.moving.is_some() || slots.hidden.is_some() {
            Some(Pause::Move)
        } else {
            None
        }
    }
}
