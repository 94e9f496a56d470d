//! Injected bugs, which the simulation must detect. Most are injected into the environment. The
//! rest exist only in kvd's test builds (`kvd::failpoints::PLANTS`).

use std::sync::OnceLock;

use crate::run::Scenario;

/// An injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plant {
    /// The log reports a sync that it has not done, so a write is acknowledged before a majority
    /// has it.
    EarlySync,
    /// Votes are reported before they reach the disk; entries are not.
    EarlyVote,
    /// Votes are not written at all.
    ForgottenVote,
    /// A truncation and the records after it are reported before they reach the disk.
    EarlyTruncation,
    /// The log is purged up to what is committed, not only up to what the engine has kept.
    EagerPurge,
    /// Expiry is judged by each node's own clock.
    LocalExpiry,
    /// The engine keeps changes across a crash, but loses their mark.
    LostMark,
    /// Reads see what their node has applied, without asking the leader.
    LocalReads,
    /// The clock of a lease stands still while its machine is suspended.
    StoppedClock,
    /// A bug that is injected inside kvd itself.
    Within(&'static str),
    /// The same, in the leases or their promises.
    InLease(&'static str),
}

/// How many seeds it takes to detect a bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rarity {
    /// A few, so the long tests look for it.
    Common,
    /// Possibly dozens, so only a soak run looks for it.
    Rare,
}

/// Every bug, by name.
pub(crate) const ALL: [(&str, Plant, Rarity); 37] = [
    ("early-sync", Plant::EarlySync, Rarity::Common),
    ("early-vote", Plant::EarlyVote, Rarity::Common),
    ("forgotten-vote", Plant::ForgottenVote, Rarity::Common),
    ("early-truncation", Plant::EarlyTruncation, Rarity::Rare),
    ("eager-purge", Plant::EagerPurge, Rarity::Common),
    ("local-expiry", Plant::LocalExpiry, Rarity::Common),
    ("lost-mark", Plant::LostMark, Rarity::Common),
    ("local-reads", Plant::LocalReads, Rarity::Common),
    (
        "wrong-refusal",
        Plant::Within("wrong_refusal"),
        Rarity::Rare,
    ),
    ("sent-again", Plant::Within("sent_again"), Rarity::Rare),
    (
        "unheld-barrier",
        Plant::Within("unheld_barrier"),
        Rarity::Rare,
    ),
    (
        "stale-scripts",
        Plant::Within("stale_scripts"),
        Rarity::Common,
    ),
    (
        "skipped-round",
        Plant::Within("skipped_round"),
        Rarity::Common,
    ),
    (
        "next-leaders-round",
        Plant::Within("next_leaders_round"),
        Rarity::Common,
    ),
    (
        "served-undecided",
        Plant::Within("served_undecided"),
        Rarity::Common,
    ),
    (
        "written-frozen",
        Plant::Within("written_frozen"),
        Rarity::Common,
    ),
    ("kept-pop", Plant::Within("kept_pop"), Rarity::Common),
    (
        "passed-write",
        Plant::Within("passed_write"),
        Rarity::Common,
    ),
    (
        "paused-write",
        Plant::Within("paused_write"),
        Rarity::Common,
    ),
    (
        "kept-backlog",
        Plant::Within("kept_backlog"),
        Rarity::Common,
    ),
    (
        "evicted-stale-victim",
        Plant::Within("evicted_stale_victim"),
        Rarity::Common,
    ),
    (
        "evicted-protected-key",
        Plant::Within("evicted_protected_key"),
        Rarity::Common,
    ),
    (
        "drifting-count",
        Plant::Within("drifting_count"),
        Rarity::Common,
    ),
    ("ended-hang", Plant::Within("ended_hang"), Rarity::Rare),
    ("stopped-clock", Plant::StoppedClock, Rarity::Common),
    (
        "forgotten-promise",
        Plant::InLease("forgotten_promise"),
        Rarity::Common,
    ),
    (
        "sidelined-promise",
        Plant::InLease("sidelined_promise"),
        Rarity::Common,
    ),
    ("own-vote", Plant::InLease("own_vote"), Rarity::Common),
    (
        "timed-promise",
        Plant::InLease("timed_promise"),
        Rarity::Common,
    ),
    (
        "unwanted-promise",
        Plant::InLease("unwanted_promise"),
        Rarity::Common,
    ),
    (
        "unbound-answer",
        Plant::InLease("unbound_answer"),
        Rarity::Common,
    ),
    (
        "leased-transfer",
        Plant::InLease("leased_transfer"),
        Rarity::Common,
    ),
    (
        "late-transfer",
        Plant::InLease("late_transfer"),
        Rarity::Common,
    ),
    (
        "lease-from-reply",
        Plant::InLease("lease_from_reply"),
        Rarity::Common,
    ),
    (
        "lease-from-request",
        Plant::InLease("lease_from_request"),
        Rarity::Common,
    ),
    ("no-margin", Plant::InLease("no_margin"), Rarity::Common),
    ("any-promise", Plant::InLease("any_promise"), Rarity::Common),
];

impl Plant {
    /// The scenario that looks for it.
    pub(crate) fn scenario(self) -> Scenario {
        match self {
            Plant::Within("stale_scripts") => Scenario::Scripts,
            Plant::Within("served_undecided" | "written_frozen") => Scenario::ShardHistories,
            Plant::Within("kept_pop" | "passed_write" | "paused_write") => Scenario::Impatient,
            Plant::Within("skipped_round" | "next_leaders_round") => Scenario::Unchanged,
            Plant::Within("evicted_stale_victim" | "evicted_protected_key" | "drifting_count") => {
                Scenario::Eviction
            }
            Plant::Within("kept_backlog") => Scenario::Overload,
            Plant::Within("ended_hang") => Scenario::Liveness,
            Plant::InLease(_) | Plant::StoppedClock => Scenario::Leases,
            _ => Scenario::RandomFaults,
        }
    }
}

/// The environment variable that names the bug to inject.
pub(crate) const VARIABLE: &str = "KVD_PLANT";

static TOLD: OnceLock<Option<Plant>> = OnceLock::new();

/// Injects the bug named in the environment. Call it first in a run.
///
/// # Panics
///
/// The name is unknown.
pub(crate) fn sow() {
    let told = std::env::var(VARIABLE).ok().map(|name| {
        let found = ALL.iter().find(|(known, ..)| *known == name);
        found.unwrap_or_else(|| panic!("no bug is called {name}")).1
    });
    if let Some(Plant::Within(name) | Plant::InLease(name)) = told {
        kvd::failpoints::plant(name);
    }
    TOLD.set(told).expect("a bug is injected once");
}

/// Whether this run has this bug.
pub(crate) fn planted(plant: Plant) -> bool {
    TOLD.get() == Some(&Some(plant))
}
