//! What the search in `model` leaves out: kinds of writes, other levels, and parts of ranges.

use super::*;
use crate::command::session::shard::Writes;

/// Shard 0 as restored from before `LOW` moved, serving since it was told that shard 1 is gone, and the
/// copy of shard 1 from after the move.
fn older_and_newer() -> [Side; 2] {
    let [[mut older, _], [mut source, mut newer]] = [pair(), pair()];
    fill(&mut older);
    source.run("SET b newer");
    let id = make_ready(&mut source, &mut newer);
    source.step(Step::Decide(id.number, true));
    newer.step(conclusion(&source, id));
    let succession = succession(&older, &[1]);
    older.step(succession.conclusion(succession.plan(&[]).unwrap(), None));
    older.discard();
    [older, newer]
}

fn conflicts(older: &Side, newer: &Side) -> Vec<SlotRange> {
    let conflict = succession(newer, &[]).plan(&[running(older)]).err();
    joined(
        conflict
            .unwrap_or_default()
            .written
            .into_iter()
            .map(|it| it.1),
    )
}

#[test]
fn every_kind_of_write_to_a_doubted_slot_is_noted_but_no_expiry() {
    let one = vec![SlotRange::new(B, B).unwrap()];
    for (line, expected) in [
        ("SET b 1", one.clone()),
        ("DEL {b}set", one.clone()),
        ("LPOP {b}list", one.clone()),
        ("PERSIST {b}ttl", one.clone()),
        ("HDEL {b}hash g", one),
        ("FLUSHDB", vec![LOW]),
        ("IMPORT BEGIN token 1 source REPLACE", vec![LOW]),
        ("SET a elsewhere", Vec::new()),
        ("DEL b", Vec::new()),
    ] {
        let [mut older, newer] = older_and_newer();
        assert!(!older.run(line).is_error(), "{line}");
        older.time_ms += 6000;
        older.run("GET b");
        assert_eq!(conflicts(&older, &newer), expected, "{line}");
    }
}

#[test]
fn a_write_after_the_plan_keeps_the_older_copy_from_being_dropped() {
    let [mut older, newer] = older_and_newer();
    let (succession, answers) = (succession(&newer, &[]), [running(&older)]);
    let step = succession.admission(&answers, &succession.plan(&answers).unwrap(), 0);
    older.run("SET b late");
    assert!(older.try_step(&step).is_error());
    assert_eq!(older.verdict(SlotUse::Write(B)), Verdict::Serve);
}

#[test]
fn keeping_writes_keeps_only_the_slots_that_were_written() {
    let [mut older, mut newer] = older_and_newer();
    older.run("SET b late");
    let mut succession = succession(&newer, &[]);
    succession.writes = Some(Writes::Keep);
    let answers = [running(&older)];
    older.step(succession.admission(&answers, &succession.plan(&answers).unwrap(), 0));
    newer.step(succession.conclusion(succession.plan(&[running(&older)]).unwrap(), None));
    let slots = |side: &Side, id| show_ranges(&side.state().map.ranges_of(id, false));
    assert_eq!(slots(&older, 0), "3300,8192-16383");
    assert_eq!(slots(&newer, 1), "0-3299,3301-8191");
    assert_eq!(older.state().contradiction(1, &newer.state().map), None);
    assert_eq!(newer.state().contradiction(0, &older.state().map), None);
}

#[test]
fn a_replacement_of_an_earlier_level_gets_the_slots_of_its_newer_copy_unless_they_were_written() {
    for is_written in [false, true] {
        let [mut older, newer] = older_and_newer();
        if is_written {
            older.run("SET b late");
        }
        let holdings = newer.read(|view| Holdings::read(view).unwrap());
        let reply = older.try_step(&Step::Replace(successor(1), holdings));
        assert_eq!(reply.is_error(), is_written);
        assert_eq!(older.state().ownership.owned.contains(B), is_written);
    }
}

#[test]
fn a_shard_that_has_not_noted_its_writes_gives_up_no_slots_unasked() {
    let [[older, _], [_, newer]] = [pair(), older_and_newer()];
    assert_eq!(conflicts(&older, &newer), [LOW]);
}

#[test]
fn a_fenced_shard_applies_no_write_and_takes_no_slots() {
    let [[mut earlier, _], [_, mut later]] = [pair(), older_and_newer()];
    earlier.step(Step::Witness(1, later.state().map, None));
    let evidence = "shard1 knows of later changes to the slots 0-8191";
    assert_eq!(earlier.state().divergence(), Some(evidence));
    for wanted in [SlotUse::Write(B), SlotUse::Write(16000), SlotUse::Flush] {
        assert_eq!(earlier.verdict(wanted), Verdict::Hold);
    }
    assert!(earlier.try_step(&begin(&mut later, LOW).1).is_error());
}

#[test]
fn evidence_that_a_lagging_member_finds_fences_nothing() {
    let [mut source, mut target] = pair();
    let lagging = target.state();
    let id = make_ready(&mut source, &mut target);
    source.step(Step::Decide(id.number, true));
    let map = source.state().map;
    assert!(lagging.contradiction(0, &map).is_some());
    target.step(Step::Witness(0, map.clone(), None));
    target.step(conclusion(&source, id));
    target.step(Step::Witness(0, map, Some(id)));
    assert_eq!(target.state().divergence(), None);
}

#[test]
fn a_source_that_was_put_back_cannot_reuse_the_copy_of_a_move_with_the_same_number() {
    let [[mut source, mut target], [mut earlier, _]] = [pair(), pair()];
    let first = make_ready(&mut source, &mut target);
    let (second, prepare) = begin(&mut earlier, LOW);
    assert_eq!(first, second);
    assert!(target.try_step(&prepare).is_error());
}

#[test]
fn ages_are_cut_where_a_range_is_set() {
    let (mut random, mut ages) = (StdRng::seed_from_u64(0), stock::Ages::default());
    let mut expected = [None; 24];
    for _ in 0..300 {
        let first = random.random_range(0..24);
        let range = SlotRange::new(first, random.random_range(first..24)).unwrap();
        let age = random.random_range(0..4_u64).checked_sub(1);
        ages.set(range, age);
        range
            .slots()
            .for_each(|slot| expected[usize::from(slot)] = age);
        assert_eq!(Vec::from_iter((0..24).map(|slot| ages.at(slot))), expected);
    }
}
