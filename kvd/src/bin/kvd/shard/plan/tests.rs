use kvd::env::Random;

use super::*;

fn layout(shards: &[&str]) -> Vec<SlotSet> {
    Vec::from_iter(shards.iter().map(|text| text.parse().unwrap_or_default()))
}

fn applied(owned: &[SlotSet], transfers: &[Transfer]) -> Vec<SlotSet> {
    let mut owned = owned.to_vec();
    for Transfer { from, to, range } in transfers {
        for slot in range.slots() {
            assert!(owned[*from].0.remove(&slot), "{from} lacks {slot}");
            owned[*to].0.insert(slot);
        }
    }
    owned
}

fn balanced(shards: &[&str], weights: &[u64], pinned: &str) -> Vec<SlotSet> {
    let (owned, pinned) = (layout(shards), pinned.parse().unwrap_or_default());
    applied(&owned, &balance(&owned, weights, &pinned))
}

fn moved(transfers: &[Transfer]) -> usize {
    transfers.iter().map(|it| it.range.count()).sum()
}

/// Two to seven shards with ranges of any length out of 600 slots, some of them lost.
fn scattered(below: &impl Fn(usize) -> usize) -> Vec<SlotSet> {
    let mut owned = vec![SlotSet::default(); 2 + below(6)];
    let (mut owner, length) = (0, 1 + below(200));
    for slot in 0..600 {
        if below(length) == 0 {
            owner = below(owned.len() + 1);
        }
        if let Some(slots) = owned.get_mut(owner) {
            slots.0.insert(slot);
        }
    }
    owned
}

#[test]
fn new_shards_get_one_range_each_in_their_order() {
    assert_eq!(
        balanced(&["0-16383", "", ""], &[1; 3], ""),
        layout(&["0-5461", "5462-10922", "10923-16383"])
    );
}

#[test]
fn a_shard_grows_at_the_edges_of_its_ranges() {
    assert_eq!(
        balanced(&["0-99", "100-16383"], &[3, 1], ""),
        layout(&["0-12287", "12288-16383"])
    );
    assert_eq!(
        balanced(&["0-9,20-99", "", "10-19"], &[1, 0, 1], ""),
        layout(&["50-99", "", "0-49"])
    );
}

#[test]
fn other_slots_make_up_for_a_pinned_one() {
    assert_eq!(
        balanced(&["0-16383", ""], &[1, 1], "16000"),
        layout(&["0-8190,16000", "8191-15999,16001-16383"])
    );
    assert_eq!(
        balanced(&["0-99", "", ""], &[0, 1, 1], "0-9"),
        layout(&["0-9", "10-54", "55-99"])
    );
}

#[test]
fn any_rebalance_is_fair_and_minimal_and_can_be_resumed() {
    for seed in 0..300 {
        let random = Random::from_seed(seed);
        let below = |limit: usize| random.next() as usize % limit;
        let owned = scattered(&below);
        let mut weights = Vec::from_iter(owned.iter().map(|_| [0, 2, 2, 3, 7][below(5)]));
        weights[below(owned.len())] = 2;
        let pinned = SlotSet::from_iter((0..[0, 0, 5, 400][below(4)]).map(|_| below(600) as u16));
        let plan = balance(&owned, &weights, &pinned);
        let after = applied(&owned, &plan);

        let mut slots = plan.iter().flat_map(|it| it.range.slots());
        assert!(slots.all(|slot| !pinned.contains(slot)), "seed {seed}");
        let gain = |(old, new): (&SlotSet, &SlotSet)| new.len().saturating_sub(old.len());
        let gained: usize = owned.iter().zip(&after).map(gain).sum();
        assert_eq!(moved(&plan), gained, "seed {seed}");
        let total: usize = owned.iter().map(SlotSet::len).sum();
        for (slots, weight) in after.iter().zip(&weights) {
            let part = total as f64 * *weight as f64 / weights.iter().sum::<u64>() as f64;
            let excess = slots.len() as f64 - part;
            assert!(excess < 1.0 || slots.0.is_subset(&pinned.0), "seed {seed}");
            assert!(excess > -1.0 || !pinned.is_empty(), "seed {seed}");
        }
        assert_eq!(balance(&after, &weights, &pinned), [], "seed {seed}");
        let (done, rest) = plan.split_at(below(plan.len() + 1));
        let resumed = balance(&applied(&owned, done), &weights, &pinned);
        assert_eq!(moved(&resumed), moved(rest), "seed {seed}");
        if pinned.is_empty() {
            let ranges = |all: &[SlotSet]| all.iter().map(|it| it.ranges().len()).sum::<usize>();
            assert!(ranges(&after) < ranges(&owned) + owned.len(), "seed {seed}");
        }
    }
}

#[test]
fn any_drain_moves_only_the_leaving_slots_to_those_with_the_fewest() {
    for seed in 0..300 {
        let random = Random::from_seed(seed);
        let below = |limit: usize| random.next() as usize % limit;
        let owned = scattered(&below);
        let leaving = below(owned.len());
        let plan = drain(&owned, leaving);
        let mut after = applied(&owned, &plan);
        assert!(plan.iter().all(|it| it.from == leaving), "seed {seed}");
        let fullest = plan.iter().map(|it| after[it.to].len()).max().unwrap_or(0);
        assert!(after.remove(leaving).is_empty(), "seed {seed}");
        let is_even = |slots: &SlotSet| slots.len() + 1 >= fullest;
        assert!(after.iter().all(is_even), "seed {seed}");
    }
}
