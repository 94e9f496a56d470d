use std::collections::VecDeque;
use std::sync::Arc;

use super::*;
use crate::node::write::callers::Callers;

const MS: Duration = Duration::from_millis(1);
const UNIT: FlightShare = FlightShare::SMALLEST;

const LONG_LINK: CommitDelays = CommitDelays {
    round_trip: Duration::from_millis(24),
    sync_time: Duration::from_millis(2),
};

/// An idle leader of three, with one short batch.
fn on_leader() -> Situation {
    let last_sent = Instant::now();
    Situation {
        now: last_sent + MS,
        last_sent,
        queue: QueueSummary {
            batches: 1,
            commands: 1,
            bytes: 100,
            has_scripts: false,
            share: UNIT,
        },
        windows: Windows::default(),
        delays: CommitDelays::default(),
        leader: Some(LeaderSituation {
            is_sole_voter: false,
            has_changed_nothing: false,
            eligible: Eligible::All,
            callers: Callers::default().recent(1),
            linger: None,
            script_times: None,
        }),
    }
}

fn leader_of(situation: &mut Situation) -> &mut LeaderSituation {
    situation.leader.as_mut().unwrap()
}

/// How many entries or requests leave if none ends, and time passes.
fn sent_until_full(mut situation: Situation, commits: bool) -> usize {
    let mut sent = 0;
    loop {
        match decide(&situation) {
            Decision::Send(share) if situation.leader.is_none() => {
                situation.windows.forwarded.take(share);
            }
            Decision::Send(share) => {
                situation.windows.unapplied.take(share);
                if !commits {
                    situation.windows.uncommitted.take(share);
                }
            }
            Decision::Wait(WaitFor::FreedSlot) => return sent,
            other => panic!("{other:?}"),
        }
        sent += 1;
        situation.now += 100 * MS;
    }
}

#[test]
fn after_an_entry_without_a_change_the_next_waits_only_for_an_apply() {
    let mut situation = on_leader();
    situation.delays = LONG_LINK;
    situation.now += 100 * MS;
    situation.windows.unapplied.take(UNIT);
    assert_eq!(decide(&situation), Decision::Send(UNIT));
    leader_of(&mut situation).has_changed_nothing = true;
    assert_eq!(decide(&situation), Decision::Wait(WaitFor::FreedSlot));
    situation.windows.uncommitted.take(UNIT);
    assert_eq!(decide(&situation), Decision::Send(UNIT));
}

#[test]
fn entries_overlap_only_on_a_long_link() {
    let mut situation = on_leader();
    assert_eq!(sent_until_full(situation, false), 1);
    situation.delays = LONG_LINK;
    situation.now += 100 * MS;
    assert_eq!(sent_until_full(situation, false), 8);
}

#[test]
fn a_batch_that_must_follow_committed_entries_waits_for_them_on_a_long_link() {
    let mut situation = on_leader();
    situation.delays = LONG_LINK;
    situation.queue.share = FlightShare::Usual;
    situation.windows.uncommitted.take(UNIT);
    assert_eq!(decide(&situation), Decision::Wait(WaitFor::FreedSlot));
}

#[test]
fn unapplied_entries_are_limited_although_they_commit() {
    let mut situation = on_leader();
    assert_eq!(sent_until_full(situation, true), 4);
    situation.delays = LONG_LINK;
    assert_eq!(sent_until_full(situation, true), 12);
}

#[test]
fn large_requests_fill_a_followers_window_sooner() {
    let mut situation = on_leader();
    situation.leader = None;
    assert_eq!(sent_until_full(situation, false), 16);
    situation.queue.share = FlightShare::Units(64);
    assert_eq!(sent_until_full(situation, false), 4);
}

#[test]
fn overlapping_entries_are_spread_over_the_round_trip_unless_they_are_full() {
    let mut situation = on_leader();
    situation.delays = LONG_LINK;
    assert_eq!(decide(&situation), Decision::Send(UNIT));
    situation.windows.uncommitted.take(UNIT);
    let next = situation.last_sent + 4 * MS;
    assert_eq!(decide(&situation), Decision::Wait(WaitFor::Time(next)));
    situation.queue.bytes = ENTRY_BYTES_MAX;
    assert_eq!(decide(&situation), Decision::Send(UNIT));
}

#[test]
fn an_obstacle_is_looked_at_again_soon() {
    let situation = on_leader();
    let next_look = situation.now + RETRY_AFTER;
    let soon = situation.now + 3 * MS;
    let source = DebtSource::Majority;
    for (obstacle, event) in [
        (Obstacle::Engine, WaitFor::EngineRoom),
        (Obstacle::LongBatches, WaitFor::QueueChange(next_look)),
        (Obstacle::Delay(soon, source), WaitFor::Delay(soon, source)),
        (
            Obstacle::Delay(soon + 2000 * MS, source),
            WaitFor::Delay(next_look, source),
        ),
    ] {
        assert_eq!(obstacle.wait(situation.now), event);
    }
}

#[test]
fn scripts_start_early_only_if_they_take_about_as_long_as_a_commit() {
    let mut situation = on_leader();
    situation.windows.uncommitted.take(FlightShare::Usual);
    leader_of(&mut situation).script_times = Some(ScriptTimes {
        per_command: Duration::from_micros(10),
        commit: 2 * MS,
    });
    for (has_scripts, commands, starts) in
        [(true, 25, false), (true, 200, true), (false, 200, false)]
    {
        situation.queue.has_scripts = has_scripts;
        situation.queue.commands = commands;
        assert_eq!(decide(&situation) == Decision::StartScripts, starts);
    }
}

#[test]
fn a_batch_that_passes_a_delay_does_not_linger_for_the_delayed_ones() {
    let mut situation = on_leader();
    leader_of(&mut situation).callers.expected = 10;
    let Decision::Wait(WaitFor::Callers(linger)) = decide(&situation) else {
        panic!("an entry lingers for recent callers");
    };
    for eligible in [Eligible::Bookkeeping, Eligible::BookkeepingAndDeletions] {
        for running in [None, Some(linger)] {
            leader_of(&mut situation).eligible = eligible;
            leader_of(&mut situation).linger = running;
            assert_eq!(decide(&situation), Decision::Send(FlightShare::Usual));
        }
    }
}

#[test]
fn two_connections_with_many_callers_share_a_slow_commit() {
    let lingers = |commands: usize, sync_time: Duration, idle: Duration| {
        let mut situation = on_leader();
        situation.queue.commands = commands;
        situation.delays.sync_time = sync_time;
        leader_of(&mut situation).callers = RecentCallers {
            active: 2,
            expected: 2,
            last_commands: commands,
            answered_at: Some(situation.now),
            is_backing_off: false,
        };
        situation.now += idle;
        matches!(decide(&situation), Decision::Wait(WaitFor::Callers(_)))
    };
    assert!(lingers(5, MS, Duration::ZERO));
    assert!(!lingers(1, MS, Duration::ZERO));
    assert!(!lingers(5, Duration::ZERO, Duration::ZERO));
    assert!(!lingers(5, MS, PATIENCE_MAX));
}

/// The clock's step in [`run_clients`].
const TICK: Duration = Duration::from_micros(50);
const COMMIT_TICKS: u32 = 40;

#[derive(Default)]
struct EntryCounts {
    entries: usize,
    lingered: usize,
    batches: usize,
}

/// Runs a leader for five seconds. `arrivals` gets the tick and the batches that are answered in it, and
/// returns the batches that arrive in it.
async fn run_clients(mut arrivals: impl FnMut(u32, usize) -> usize) -> EntryCounts {
    let callers = Arc::new(Callers::default());
    let mut situation = on_leader();
    let mut counts = EntryCounts::default();
    let mut in_flight = None;
    let mut linger = None;
    let mut queued = 0;
    for tick in 0..100_000 {
        tokio::time::advance(TICK).await;
        let ended = in_flight.take_if(|(end, _, _)| *end == tick);
        let answered = ended.map_or(0, |(_, batches, _)| batches);
        for _ in 0..arrivals(tick, answered) {
            queued += 1;
            callers.arrived(queued);
        }
        if queued == 0 || in_flight.is_some() {
            continue;
        }
        situation.now = Instant::now();
        situation.queue.batches = queued;
        leader_of(&mut situation).callers = callers.recent(queued);
        leader_of(&mut situation).linger = linger;
        if let Decision::Wait(WaitFor::Callers(running)) = decide(&situation) {
            linger = Some(running);
            continue;
        }
        if let Some(linger) = linger.take() {
            callers.linger_ended(linger.enough, queued);
            counts.lingered += 1;
        }
        counts.entries += 1;
        counts.batches += queued;
        situation.last_sent = situation.now;
        let entry = callers.begin_entry(queued, queued, 0);
        in_flight = Some((tick + COMMIT_TICKS, std::mem::take(&mut queued), entry));
    }
    counts
}

/// Clients that send again soon after their replies, four in each tick. Half of them begin late.
fn waiting_clients(clients: usize) -> impl FnMut(u32, usize) -> usize {
    let mut sending = VecDeque::new();
    move |tick, answered| {
        let starting = if tick == 0 || tick == 20 {
            clients / 2
        } else {
            0
        };
        sending.extend((0..answered).map(|place| tick + 2 + place as u32 / 4));
        let due = sending.iter().take_while(|due| **due <= tick).count();
        sending.drain(..due);
        starting + due
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_wait_for_their_replies_share_an_entry() {
    let counts = run_clients(waiting_clients(50)).await;
    let per_entry = counts.batches / counts.entries;
    assert!(per_entry >= 38, "{per_entry} of 50 batches in an entry");
}

#[tokio::test(start_paused = true)]
async fn entries_rarely_linger_for_independent_clients() {
    for percent in [10, 25, 90] {
        let mut state = 1_u64;
        let counts = run_clients(|_, _| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            usize::from((state >> 33) % 100 < percent)
        });
        let EntryCounts {
            entries, lingered, ..
        } = counts.await;
        assert!(
            lingered * 20 < entries,
            "{lingered} of {entries} entries at {percent}%"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_estimate_decays_after_clients_leave() {
    let callers = Arc::new(Callers::default());
    callers.arrived(100);
    drop(callers.begin_entry(100, 100, 0));
    assert!(callers.recent(10).expected >= 100);
    for _ in 0..20 {
        drop(callers.begin_entry(10, 10, 0));
    }
    assert_eq!(callers.recent(10).expected, 10);
}
