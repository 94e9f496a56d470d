//! What a command wants of the slots, and the transfers that remain for that.

use std::str::FromStr;

use kvd::exit;

use super::plan::{self, Transfer};
use super::shards::Shards;
use crate::client::SlotSet;
use crate::{Failed, Result};

/// The weight 1. Weights are whole numbers, so that a repeated plan rounds the same.
const WEIGHT_UNIT: u64 = 1000;

pub(super) enum Goal {
    Move {
        slots: SlotSet,
        to: String,
    },
    /// So many slots of a shard, or all.
    Take {
        from: String,
        count: Option<usize>,
        to: String,
    },
    Balance(Vec<Weight>),
    Drain(String),
}

/// `SHARD=WEIGHT`.
#[derive(Debug, Clone)]
pub(super) struct Weight(String, u64);

impl FromStr for Weight {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.split_once('=').and_then(|(name, weight)| {
            let weight: f64 = weight.trim().parse().ok()?;
            let units = (weight * WEIGHT_UNIT as f64).round() as u64;
            (weight == 0.0 || (0.001..=1e6).contains(&weight))
                .then(|| Weight(name.trim().to_owned(), units))
        });
        parsed.ok_or("expected a shard and 0 or a number from 0.001 to 1000000, such as shard1=2")
    }
}

impl Goal {
    /// The transfers that remain, without the `large` slots. It fails if the goal needs one of
    /// those, or a shard that is down.
    pub(super) fn plan(&self, shards: &Shards, large: &SlotSet) -> Result<Vec<Transfer>> {
        let all = &shards.status.shards;
        let owned = Vec::from_iter(all.iter().map(|shard| SlotSet::of(&shard.slots)));
        let transfers = match self {
            Goal::Move { slots, to } => gather(shards, &owned, slots, to)?,
            Goal::Take { from, count, to } => {
                let (source, target) = (shards.find(from)?, shards.find(to)?);
                if source == target {
                    return Err(Failed::line(exit::USAGE, "--from and --to are the same"));
                }
                let slots = count.map_or(owned[source].clone(), |count| {
                    plan::pick(&owned[source], &owned[target], count, large)
                });
                if count.is_some_and(|count| slots.len() < count) {
                    let message = format!("{from} has only {} slots to move", slots.len());
                    return Err(Failed::refused(message));
                }
                gather(shards, &owned, &slots, to)?
            }
            Goal::Balance(weights) => {
                let weights = weights_of(shards, weights)?;
                (0..all.len()).try_for_each(|at| shards.require_up(at))?;
                plan::balance(&owned, &weights, large)
            }
            Goal::Drain(name) => {
                let leaving = shards.find(name)?;
                check_removable(shards, leaving)?;
                plan::drain(&owned, leaving)
            }
        };
        for transfer in &transfers {
            shards.require_up(transfer.from)?;
        }
        let moved = transfers.iter().flat_map(|it| it.range.slots());
        let stuck = SlotSet::from_iter(moved.filter(|slot| large.contains(*slot)));
        if !stuck.is_empty() {
            let message = format!(
                "too large to move within the nodes' --hold: {}",
                stuck.phrase()
            );
            return Err(Failed::refused(message)
                .hint("--force moves a large slot, whose writers get TRYAGAIN meanwhile"));
        }
        Ok(transfers)
    }

    /// The goal to pursue once `transfers` have begun: a count would start anew with each plan.
    pub(super) fn fixed(self, transfers: &[Transfer]) -> Goal {
        match self {
            Goal::Take { to, .. } => Goal::Move {
                slots: transfers.iter().flat_map(|it| it.range.slots()).collect(),
                to,
            },
            goal => goal,
        }
    }
}

/// The transfers that bring `slots` to one shard.
fn gather(shards: &Shards, owned: &[SlotSet], slots: &SlotSet, to: &str) -> Result<Vec<Transfer>> {
    let to = shards.find(to)?;
    let is_lost = |slot: &u16| owned.iter().all(|slots| !slots.contains(*slot));
    let lost = SlotSet::from_iter(slots.iter().filter(is_lost));
    if !lost.is_empty() {
        let message = format!("lost slots cannot move: {}", lost.brief());
        return Err(Failed::refused(message).hint(CLAIM_HINT));
    }
    shards.require_up(to)?;
    let mut transfers = Vec::new();
    for from in (0..owned.len()).filter(|from| *from != to) {
        let theirs = SlotSet(&slots.0 & &owned[from].0);
        transfers.extend(plan::hand_over(&theirs, from, to));
    }
    Ok(transfers)
}

pub(super) const CLAIM_HINT: &str = "`kvd shard claim` serves lost slots again, empty";

fn weights_of(shards: &Shards, given: &[Weight]) -> Result<Vec<u64>> {
    let mut weights = vec![WEIGHT_UNIT; shards.status.shards.len()];
    for Weight(name, weight) in given {
        weights[shards.find(name)?] = *weight;
    }
    match weights.iter().any(|weight| *weight > 0) {
        true => Ok(weights),
        false => Err(Failed::line(exit::USAGE, "every shard has the weight 0")),
    }
}

fn check_removable(shards: &Shards, leaving: usize) -> Result {
    let all = &shards.status.shards;
    let (name, lost) = (&all[leaving].name, SlotSet::of(&all[leaving].lost_slots));
    if all.len() == 1 {
        return Err(Failed::refused(format!(
            "{name} is the last shard, so its slots have nowhere to go"
        )));
    }
    if !lost.is_empty() {
        let message = format!("{name} has lost {}", lost.phrase());
        return Err(Failed::refused(message).hint(CLAIM_HINT));
    }
    // Any other shard may get its slots, and any owner may have decided to move slots to it.
    let has_slots = |at: usize| !all[at].slots.is_empty() || !all[at].lost_slots.is_empty();
    let matters = |at: &usize| *at != leaving && (has_slots(leaving) || has_slots(*at));
    let mut others = (0..all.len()).filter(matters);
    others.try_for_each(|at| shards.require_up(at))
}
