//! Chooses which slots go where. Shards are indexes, and nothing here does I/O.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use kvd_core::keyspace::SlotRange;

use crate::client::SlotSet;

/// Consecutive slots that change their owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) range: SlotRange,
}

/// The transfers that give each shard its weight's part of the slots, as far as the `pinned` ones
/// allow. They move as few slots as possible. At least one weight must be positive.
pub(super) fn balance(owned: &[SlotSet], weights: &[u64], pinned: &SlotSet) -> Vec<Transfer> {
    let counts = Vec::from_iter(owned.iter().map(SlotSet::len));
    let floor = |slots: &SlotSet| slots.0.intersection(&pinned.0).count();
    let quotas = quotas(&counts, &Vec::from_iter(owned.iter().map(floor)), weights);
    let (mut owned, mut transfers) = (owned.to_vec(), Vec::new());
    // A donor gives its highest slots first, so this leaves new shards in the order of their slots.
    for to in (0..owned.len()).rev() {
        for from in (0..owned.len()).rev() {
            let surplus = owned[from].len().saturating_sub(quotas[from]);
            let count = surplus.min(quotas[to].saturating_sub(owned[to].len()));
            if count == 0 {
                continue;
            }
            let picked = pick(&owned[from], &owned[to], count, pinned);
            owned[from].0.retain(|slot| !picked.contains(*slot));
            owned[to].0.extend(picked.iter());
            transfers.extend(hand_over(&picked, from, to));
        }
    }
    transfers
}

/// The transfers that give all slots of one shard to those that have the fewest. There must be
/// another shard.
pub(super) fn drain(owned: &[SlotSet], leaving: usize) -> Vec<Transfer> {
    let weights = Vec::from_iter((0..owned.len()).map(|at| u64::from(at != leaving)));
    let staying = owned.iter().enumerate().filter(|(at, _)| *at != leaving);
    let pinned = staying.flat_map(|(_, slots)| slots.iter()).collect();
    balance(owned, &weights, &pinned)
}

pub(super) fn hand_over(slots: &SlotSet, from: usize, to: usize) -> impl Iterator<Item = Transfer> {
    let ranges = slots.ranges().into_iter();
    ranges.map(move |range| Transfer { from, to, range })
}

/// Up to `count` of the donor's slots that leave few ranges: first those next to the receiver's,
/// then short ranges.
pub(super) fn pick(donor: &SlotSet, receiver: &SlotSet, count: usize, pinned: &SlotSet) -> SlotSet {
    let follows = |it: &SlotRange| it.first > 0 && receiver.contains(it.first - 1);
    let precedes = |it: &SlotRange| receiver.contains(it.last + 1);
    let mut ranges = SlotSet(&donor.0 - &pinned.0).ranges();
    ranges.sort_by_key(|it| (!follows(it) && !precedes(it), it.count(), Reverse(it.first)));
    let mut picked = SlotSet::default();
    for range in ranges {
        let missing = count - picked.len();
        match follows(&range) {
            true => picked.0.extend(range.slots().take(missing)),
            false => picked.0.extend(range.slots().rev().take(missing)),
        }
    }
    picked
}

/// The number of slots that each shard should have, which is at least its floor.
fn quotas(counts: &[usize], floors: &[usize], weights: &[u64]) -> Vec<usize> {
    let (mut quotas, mut open) = (floors.to_vec(), Vec::from_iter(0..counts.len()));
    let mut slots = counts.iter().sum::<usize>() as u64;
    // A shard whose floor exceeds its part keeps that, and the others share the rest.
    let weight = loop {
        let weight: u64 = open.iter().map(|&at| weights[at]).sum();
        let exceeds = |&at: &usize| floors[at] as u64 * weight > slots * weights[at];
        match open.iter().position(exceeds) {
            Some(found) => slots -= floors[open.remove(found)] as u64,
            None => break weight,
        }
    };
    for &at in &open {
        quotas[at] = (slots * weights[at] / weight) as usize;
    }
    let left = slots as usize - open.iter().map(|&at| quotas[at]).sum::<usize>();
    // Rounding up for those that have the slot already saves a move.
    let fraction = |at: usize| slots * weights[at] % weight;
    open.retain(|&at| fraction(at) > 0);
    open.sort_by_key(|&at| (counts[at] <= quotas[at], Reverse(fraction(at))));
    open[..left].iter().for_each(|&at| quotas[at] += 1);
    quotas
}
