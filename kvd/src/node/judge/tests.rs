use super::report::{Delay, Fitness, LinkReport, MemberProgress, TrialReport};
use super::*;
use crate::env::Random;
use crate::metrics::status::Hang;

fn steady(ms: u64) -> Delay {
    Delay {
        usual_ms: ms,
        high_ms: ms,
    }
}

/// Healthy voters, of which 0 leads.
fn cluster(voters: u64) -> Evidence {
    let member = |id| {
        let link = LinkReport::Works {
            round_trip: steady(1),
            best_ms: 1,
            loss_permille: None,
        };
        let progress = MemberProgress {
            applied_term: 1,
            links: (0..voters)
                .filter(|peer| *peer != id)
                .map(|peer| (peer, link))
                .collect(),
            ..MemberProgress::default()
        };
        let report = Fitness {
            sync_ms: Some(1),
            applied: Some(1000),
            leads: (id == 0).then_some(1),
            progress: Some(progress),
            ..Fitness::default()
        };
        Observed {
            is_voter: true,
            report: Some(report),
            is_heard: true,
            holds_log: true,
            ..Observed::default()
        }
    };
    Evidence {
        members: (0..voters).map(|id| (id, member(id))).collect(),
        leader: Some(0),
        election_timeout_ms: 250,
    }
}

fn member(evidence: &mut Evidence, id: NodeId) -> &mut Observed {
    evidence.members.get_mut(&id).unwrap()
}

fn report(evidence: &mut Evidence, id: NodeId) -> &mut Fitness {
    member(evidence, id).report.as_mut().unwrap()
}

fn progress(evidence: &mut Evidence, id: NodeId) -> &mut MemberProgress {
    report(evidence, id).progress.as_mut().unwrap()
}

fn fall_behind(evidence: &mut Evidence, id: NodeId) {
    member(evidence, id).lag_ms = 3000;
    report(evidence, id).applied = Some(700);
    progress(evidence, id).entry_us = 10_000;
}

fn reason(evidence: &Evidence) -> Option<Reason> {
    judge(evidence).next_move.map(|next| next.reason)
}

#[test]
fn leadership_comes_to_rest_whatever_the_members_speeds_and_priorities() {
    let random = Random::from_seed(1);
    let delay =
        || steady([0, 1, 1, 1, 24, 25, 50, 99, 100, 400, 5000][random.next() as usize % 11]);
    let mut moved = 0;
    for _ in 0..2000 {
        let mut evidence = cluster(3);
        for id in 0..3 {
            report(&mut evidence, id).declines = random.next().is_multiple_of(3);
            let delays = &mut progress(&mut evidence, id).delays;
            delays.sync = delay();
            delays.pause = delay();
            delays.apply = delay();
        }
        let mut leaders = BTreeSet::from([0]);
        while let Some(next) = judge(&evidence).next_move {
            assert!(leaders.insert(next.to), "{evidence:#?}");
            evidence.leader = Some(next.to);
            moved += 1;
        }
    }
    assert!(moved > 200);
}

#[test]
fn a_new_leader_hands_over_for_a_backlog_but_not_for_the_lag_of_a_long_election() {
    let mut evidence = cluster(5);
    report(&mut evidence, 0).leads = Some(2);
    fall_behind(&mut evidence, 0);
    assert_eq!(reason(&evidence), None);
    member(&mut evidence, 0).has_backlog = true;
    assert_eq!(reason(&evidence), Some(Reason::Behind));
}

#[test]
fn trials_back_off_until_one_helps() {
    let mut evidence = cluster(3);
    progress(&mut evidence, 0).delays.commit = steady(500);
    for (failures, seconds, is_allowed) in [
        (0, 1, true),
        (1, 59, false),
        (1, 60, true),
        (3, 959, false),
        (3, 960, true),
    ] {
        progress(&mut evidence, 2).trial = Some(TrialReport {
            age_ms: seconds * 1000,
            failures,
            ..TrialReport::default()
        });
        let failed_trials = judge(&evidence)
            .next_move
            .and_then(|next| next.failed_trials);
        assert_eq!(failed_trials, is_allowed.then_some(failures));
        let mut stalled = evidence.clone();
        progress(&mut stalled, 0).uncommitted_ms = 2000;
        assert_eq!(reason(&stalled), Some(Reason::Stalled));
    }
}

#[test]
fn a_stall_causes_a_trial_only_if_the_others_could_do_better() {
    let cases: [(fn(&mut Evidence), bool); 5] = [
        (|_| {}, true),
        (|evidence| report(evidence, 1).waits.log_ms = 2000, false),
        (|evidence| report(evidence, 1).is_impaired = true, false),
        (|evidence| report(evidence, 1).progress = None, false),
        (
            |evidence| {
                *member(evidence, 1) = Observed {
                    is_voter: true,
                    ..Observed::default()
                }
            },
            false,
        ),
    ];
    for (change, is_tried) in cases {
        let mut evidence = cluster(3);
        progress(&mut evidence, 0).uncommitted_ms = 2000;
        change(&mut evidence);
        assert_eq!(reason(&evidence), is_tried.then_some(Reason::Stalled));
    }
}

#[test]
fn a_distant_member_has_no_fault_unless_it_was_near() {
    for (best_ms, expected) in [(78, None), (1, Some(Reason::Slow(Stage::Link)))] {
        let mut evidence = cluster(3);
        for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
            progress(&mut evidence, from).links.insert(
                to,
                LinkReport::Works {
                    round_trip: steady(80),
                    best_ms,
                    loss_permille: None,
                },
            );
        }
        progress(&mut evidence, 0).delays.commit = steady(160);
        assert_eq!(reason(&evidence), expected);
        assert_eq!(judge(&evidence).faults.is_empty(), expected.is_none());
    }
}

#[test]
fn lost_packets_are_the_fault_of_a_member_only_if_the_others_lose_far_fewer() {
    for (losses, lossy) in [
        ([Some(80), Some(80), Some(0)], Some(0)),
        ([Some(80), Some(0), Some(80)], Some(1)),
        ([Some(80), Some(0), Some(0)], None),
        ([Some(80), None, Some(0)], None),
        ([Some(80), Some(80), None], None),
        ([Some(80), Some(80), Some(30)], None),
        ([Some(20), Some(20), Some(0)], None),
    ] {
        let mut evidence = cluster(3);
        for ((from, to), loss_permille) in [(0, 1), (0, 2), (1, 2)].into_iter().zip(losses) {
            let link = LinkReport::Works {
                round_trip: steady(1),
                best_ms: 1,
                loss_permille,
            };
            progress(&mut evidence, from).links.insert(to, link);
        }
        let fault = lossy.map(|id| (id, Fault::Lossy { permille: 80 }));
        assert_eq!(judge(&evidence).faults, fault.into_iter().collect());
        assert_eq!(
            reason(&evidence),
            (lossy == Some(0)).then_some(Reason::Lossy)
        );
    }
}

#[test]
fn only_a_lagging_majority_slows_writes() {
    for (voters, lagging, is_paced) in [
        (2, 1, false),
        (3, 1, false),
        (3, 2, true),
        (5, 2, false),
        (5, 3, true),
    ] {
        let mut evidence = cluster(voters);
        for id in 1..=lagging {
            fall_behind(&mut evidence, id);
        }
        let delay = judge(&evidence).majority_debt.map(|debt| debt.delay());
        assert_eq!(delay.map(|delay| delay.as_millis()), is_paced.then_some(20));
    }
}

#[test]
fn a_node_does_not_wait_for_space_that_it_lacks_too() {
    for (short, waits) in [(0..0, false), (1..2, true), (0..3, false)] {
        let mut evidence = cluster(3);
        for id in short {
            member(&mut evidence, id).is_short_of_space = true;
        }
        assert_eq!(judge(&evidence).must_stay.contains_key(&0), waits);
    }
}

#[test]
fn one_voter_at_a_time_may_stop() {
    for (voters, refusal) in [
        (2, None),
        (3, Some(StopRefusal::Needed)),
        (5, Some(StopRefusal::NotItsTurn)),
    ] {
        let mut evidence = cluster(voters);
        member(&mut evidence, 1).claims_stop = true;
        let must_stay = judge(&evidence).must_stay;
        assert_eq!(must_stay.get(&0).copied(), refusal);
        assert_eq!(must_stay.get(&1), None);
    }
}

#[test]
fn followers_are_waited_for_through_a_short_hang_but_not_a_long_one() {
    for (ms, is_paced) in [(4000, true), (60_000, false)] {
        let mut evidence = cluster(3);
        for id in [1, 2] {
            fall_behind(&mut evidence, id);
            member(&mut evidence, id).hang = Some(Hang {
                call: String::new(),
                ms,
                blocks: true,
                sidelined: false,
            });
        }
        assert_eq!(judge(&evidence).majority_debt.is_some(), is_paced);
    }
}
