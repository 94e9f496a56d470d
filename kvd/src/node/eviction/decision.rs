//! Decides whether keys may be evicted now. It is a pure function, which every member uses for its
//! status. Only the leader acts on it.

use kvd_core::eviction::{Pause, Scope, StoredRule};
use kvd_core::level::EVICTION_LEVEL;

use super::guard::{Allowance, Objection, check_intent};
use crate::config::{CacheRule, NO_EVICTION};
use crate::node::judge::report::CacheReport;
use crate::raft::apply::cache::CacheState;

/// All that a decision depends on.
#[derive(Clone)]
pub(super) struct Situation<'a> {
    /// This member's settings; `None` if they leave eviction off.
    pub(super) own: Option<&'a CacheRule>,
    /// As in [`CacheReport`].
    pub(super) approved_imports: Option<u64>,
    /// Their policy is a variable that an earlier version may have ignored on this data.
    pub(super) has_ignored_variable: bool,
    pub(super) level: u16,
    /// The other members that have reported lately, by their names.
    pub(super) peers: Vec<(String, Option<CacheReport>)>,
    /// Those and this member are a majority of the voters.
    pub(super) hears_majority: bool,
    /// Every member has reported, or has had the time to.
    pub(super) has_listened: bool,
    pub(super) state: &'a CacheState,
    /// The count under this member's settings, once it is known.
    pub(super) used_bytes: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    Off,
    /// An operator must act.
    Held(Hold),
    /// The cause ends by itself.
    Wait(Wait),
    /// The leader logs this rule first.
    Log(StoredRule),
    Evict {
        limit_bytes: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Hold {
    Level,
    /// The name of a member, and how its settings differ.
    Disagreement(String, String),
    Guard(Objection),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    Reports,
    Count,
    Paused(Pause),
}

pub(super) fn decide(situation: &Situation<'_>) -> Decision {
    let Some(own) = situation.own else {
        return decide_without_rule(situation);
    };
    if situation.level < EVICTION_LEVEL {
        return Decision::Held(Hold::Level);
    }
    let agreed = match agreed_rule(own, situation) {
        Ok(agreed) => agreed,
        Err(hold) => return Decision::Held(hold),
    };
    let state = situation.state;
    let wanted = StoredRule {
        scope: agreed.scope.clone(),
        limit_bytes: Some(agreed.limit_bytes),
        imports: state.imports,
    };
    let is_in_force = state.rule.as_ref() == Some(&wanted);
    if !situation.hears_majority || !is_in_force && !situation.has_listened {
        return Decision::Wait(Wait::Reports);
    }
    match state.pause {
        Some(Pause::Import) => return decide_during_import(agreed, situation),
        // An approval would otherwise lapse during a long move.
        Some(Pause::Move | Pause::Fence) if !is_in_force => {}
        Some(pause) => return Decision::Wait(Wait::Paused(pause)),
        None => {}
    }
    if is_in_force {
        return match situation.used_bytes {
            Some(_) => Decision::Evict {
                limit_bytes: agreed.limit_bytes,
            },
            None => Decision::Wait(Wait::Count),
        };
    }
    match guard(&agreed, situation) {
        Ok(true) => Decision::Log(wanted),
        Ok(false) => Decision::Wait(Wait::Count),
        // The prefixes are stored even so, because the start with a higher limit could lack them.
        Err(Objection::Size(_)) if agreed.scope.prefixes.are_narrower_than(state.rule.as_ref()) => {
            Decision::Log(held_rule(agreed.scope, state))
        }
        Err(objection) => Decision::Held(Hold::Guard(objection)),
    }
}

/// A rule with `scope` that evicts nothing, and leaves the guard as strict as it is.
fn held_rule(scope: Scope, state: &CacheState) -> StoredRule {
    match &state.rule {
        Some(stored) if stored.is_on() && stored.imports != state.imports => StoredRule {
            scope,
            ..stored.clone()
        },
        _ => StoredRule::turned_off(scope),
    }
}

/// New settings are logged as if they had preceded the import, so the guard protects its keys.
fn decide_during_import(agreed: CacheRule, situation: &Situation<'_>) -> Decision {
    let state = situation.state;
    let stored = state.rule.as_ref();
    let is_new =
        !stored.is_some_and(StoredRule::is_on) || agreed.scope.prefixes.are_narrower_than(stored);
    if is_new && check_intent(&agreed, state, situation.has_ignored_variable).is_ok() {
        return Decision::Log(StoredRule {
            scope: agreed.scope,
            limit_bytes: Some(agreed.limit_bytes),
            imports: state.ended_imports(),
        });
    }
    Decision::Wait(Wait::Paused(Pause::Import))
}

/// The end of eviction is logged too, so that the guard applies when it is turned on again.
fn decide_without_rule(situation: &Situation<'_>) -> Decision {
    let is_off_everywhere = situation.hears_majority
        && situation.has_listened
        && situation.peers.iter().all(|(_, report)| report.is_none());
    match &situation.state.rule {
        Some(stored) if stored.is_on() && is_off_everywhere => {
            Decision::Log(StoredRule::turned_off(stored.scope.clone()))
        }
        _ => Decision::Off,
    }
}

/// The members' common policy and prefixes, with the largest of their limits.
fn agreed_rule(own: &CacheRule, situation: &Situation<'_>) -> Result<CacheRule, Hold> {
    let own_report = CacheReport::of(own, None);
    let mut agreed = own.clone();
    for (name, report) in &situation.peers {
        let difference = match report {
            None => format!("the policy {NO_EVICTION} or no limit"),
            Some(report) if report.policy != own_report.policy => {
                format!("the policy {}", report.policy)
            }
            Some(report) if report.prefixes_hash != own_report.prefixes_hash => {
                "other cache-prefixes".to_owned()
            }
            Some(report) => {
                agreed.limit_bytes = agreed.limit_bytes.max(report.limit_bytes);
                continue;
            }
        };
        return Err(Hold::Disagreement(name.clone(), difference));
    }
    Ok(agreed)
}

/// Whether `agreed` may come into force; `false` until its keys have been counted.
fn guard(agreed: &CacheRule, situation: &Situation<'_>) -> Result<bool, Objection> {
    // A member's approval covers the agreed limit, which is at least its own. It covers no later
    // import, which a member that lags may not have applied.
    let current = Some(situation.state.imports);
    let mut reports = situation.peers.iter().flat_map(|(_, report)| report);
    if situation.approved_imports == current
        || reports.any(|report| report.approved_imports == current)
    {
        return Ok(true);
    }
    check_intent(agreed, situation.state, situation.has_ignored_variable)?;
    match (Allowance::of(agreed, situation.state), situation.used_bytes) {
        (None, _) => Ok(true),
        (Some(_), None) => Ok(false),
        (Some(allowance), Some(used)) => allowance.check(agreed.limit_bytes, used).map(|()| true),
    }
}

impl Hold {
    pub(super) fn reason(&self) -> String {
        match self {
            Hold::Level => format!("the cluster's feature level is below {EVICTION_LEVEL}"),
            Hold::Disagreement(name, difference) => {
                format!("the members' settings differ: {name} has {difference}")
            }
            Hold::Guard(objection) => objection.for_status(),
        }
    }
}

impl Wait {
    pub(super) fn reason(self) -> &'static str {
        match self {
            Wait::Reports => "other members have not reported their settings yet",
            Wait::Count => "the keys are being counted",
            Wait::Paused(Pause::Import) => "an import is in progress",
            Wait::Paused(Pause::Move) => "slots are moving",
            Wait::Paused(Pause::Fence) => "the shard is fenced",
        }
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::eviction::{Policy, Prefixes};

    use super::*;

    fn rule(policy: Policy, prefixes: &str, limit_bytes: u64) -> CacheRule {
        let prefixes: Vec<_> = prefixes.split_terminator(',').map(str::to_owned).collect();
        let prefixes = Prefixes::new(&prefixes);
        CacheRule {
            scope: Scope { policy, prefixes },
            limit_bytes,
        }
    }

    fn lru(prefixes: &str, limit_bytes: u64) -> CacheRule {
        rule(Policy::AllKeysLru, prefixes, limit_bytes)
    }

    fn stored(rule: &CacheRule) -> StoredRule {
        StoredRule {
            scope: rule.scope.clone(),
            limit_bytes: Some(rule.limit_bytes),
            imports: 0,
        }
    }

    fn in_force(rule: &CacheRule) -> CacheState {
        CacheState {
            rule: Some(stored(rule)),
            ..CacheState::default()
        }
    }

    /// A sole member that has counted 100 bytes.
    fn sole<'a>(own: &'a CacheRule, state: &'a CacheState) -> Situation<'a> {
        Situation {
            own: Some(own),
            approved_imports: None,
            has_ignored_variable: false,
            level: EVICTION_LEVEL,
            peers: Vec::new(),
            hears_majority: true,
            has_listened: true,
            state,
            used_bytes: Some(100),
        }
    }

    /// Its approval precedes all imports.
    fn peer(rule: Option<&CacheRule>, is_approved: bool) -> Vec<(String, Option<CacheReport>)> {
        let report = rule.map(|rule| CacheReport::of(rule, is_approved.then_some(0)));
        vec![("b".to_owned(), report)]
    }

    fn held_for(situation: &Situation<'_>) -> String {
        match decide(situation) {
            Decision::Held(hold) => hold.reason(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_new_or_lower_limit_may_evict_half_of_the_keys() {
        let off = CacheState {
            rule: Some(StoredRule {
                limit_bytes: None,
                ..stored(&lru("", 1))
            }),
            ..CacheState::default()
        };
        let other_policy = in_force(&rule(Policy::VolatileLru, "", 1));
        let higher = in_force(&lru("", 100));
        for state in [CacheState::default(), off, other_policy, higher] {
            let half = lru("", 50);
            assert_eq!(decide(&sole(&half, &state)), Decision::Log(stored(&half)));
            assert!(held_for(&sole(&lru("", 49), &state)).contains("twice"));
            let mut uncounted = sole(&half, &state);
            uncounted.used_bytes = None;
            assert_eq!(decide(&uncounted), Decision::Wait(Wait::Count));
        }
    }

    #[test]
    fn the_rule_in_force_and_a_higher_limit_need_no_confirmation() {
        let state = in_force(&lru("", 10));
        let evicts = Decision::Evict { limit_bytes: 10 };
        assert_eq!(decide(&sole(&lru("", 10), &state)), evicts);
        let higher = lru("", 11);
        assert_eq!(
            decide(&sole(&higher, &state)),
            Decision::Log(stored(&higher))
        );
    }

    #[test]
    fn missing_or_wider_prefixes_wait_for_any_members_approval() {
        let mut state = in_force(&lru("cache:", 100));
        for limit_bytes in [Some(100), None] {
            state.rule.as_mut().unwrap().limit_bytes = limit_bytes;
            for wider in [lru("", 100), lru("c", 100), lru("cache:,job:", 100)] {
                let mut situation = sole(&wider, &state);
                situation.peers = peer(Some(&wider), false);
                assert!(held_for(&situation).contains("'cache:'"));
                situation.peers = peer(Some(&wider), true);
                assert_eq!(decide(&situation), Decision::Log(stored(&wider)));
            }
        }
    }

    #[test]
    fn narrower_prefixes_are_stored_although_their_limit_is_held() {
        let own = lru("cache:", 10);
        let off = StoredRule::turned_off(own.scope.clone());
        let mut state = CacheState::default();
        assert_eq!(decide(&sole(&own, &state)), Decision::Log(off.clone()));
        state.rule = Some(off);
        assert!(held_for(&sole(&own, &state)).contains("twice"));
        assert!(held_for(&sole(&lru("", 100), &state)).contains("'cache:'"));
    }

    #[test]
    fn the_members_must_agree_and_the_largest_limit_counts() {
        let own = lru("c", 10);
        let state = in_force(&own);
        let mut situation = sole(&own, &state);
        let volatile = rule(Policy::VolatileLru, "c", 10);
        let wider = lru("", 10);
        for (other, text) in [
            (None, "noeviction"),
            (Some(&volatile), "volatile-lru"),
            (Some(&wider), "cache-prefixes"),
        ] {
            situation.peers = peer(other, true);
            assert!(held_for(&situation).contains(text));
        }
        let larger = lru("c", 1000);
        situation.peers = peer(Some(&larger), false);
        assert_eq!(decide(&situation), Decision::Log(stored(&larger)));
        situation.peers.clear();
        situation.hears_majority = false;
        assert_eq!(decide(&situation), Decision::Wait(Wait::Reports));
    }

    #[test]
    fn the_keys_of_an_import_are_evicted_only_after_a_confirmation() {
        let own = lru("", 99);
        let mut state = in_force(&own);
        state.imports = 1;
        state.pause = Some(Pause::Import);
        let mut approved = sole(&own, &state);
        approved.approved_imports = Some(1);
        assert_eq!(
            decide(&approved),
            Decision::Wait(Wait::Paused(Pause::Import))
        );
        state.pause = None;
        assert!(held_for(&sole(&own, &state)).contains("import"));
        let fits = decide(&sole(&lru("", 100), &state));
        assert!(matches!(fits, Decision::Log(rule) if rule.imports == 1));
    }

    #[test]
    fn no_members_approval_covers_a_later_import() {
        let own = lru("", 99);
        let mut state = in_force(&own);
        state.imports = 1;
        let mut situation = sole(&own, &state);
        situation.approved_imports = Some(0);
        situation.peers = peer(Some(&own), true);
        assert!(held_for(&situation).contains("import"));
        situation.peers[0].1 = Some(CacheReport::of(&own, Some(1)));
        assert!(matches!(decide(&situation), Decision::Log(rule) if rule.imports == 1));
    }

    #[test]
    fn settings_that_come_during_an_import_or_its_hold_keep_its_keys_and_their_prefixes() {
        let own = lru("cache:", 99);
        let wider = stored(&lru("", 99));
        for (rule, pause) in [
            (None, Some(Pause::Import)),
            (Some(wider.clone()), Some(Pause::Import)),
            (Some(wider), None),
        ] {
            let mut state = CacheState {
                rule,
                pause,
                imports: 1,
            };
            assert_eq!(decide(&sole(&own, &state)), Decision::Log(stored(&own)));
            state.rule = Some(stored(&own));
            state.pause = None;
            assert!(held_for(&sole(&own, &state)).contains("import"));
            assert!(held_for(&sole(&lru("", 100), &state)).contains("'cache:'"));
        }
    }

    #[test]
    fn the_end_of_eviction_is_logged_with_its_prefixes_once_no_member_has_a_rule() {
        let old = lru("c", 10);
        let state = in_force(&old);
        let mut situation = sole(&old, &state);
        situation.own = None;
        situation.peers = peer(Some(&old), false);
        assert_eq!(decide(&situation), Decision::Off);
        situation.peers = peer(None, false);
        let off = StoredRule {
            limit_bytes: None,
            ..stored(&old)
        };
        assert_eq!(decide(&situation), Decision::Log(off));
    }
}
