use super::*;

const MIB: u64 = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);
const CHECKPOINT: Option<EngineJob> = Some(EngineJob::Checkpoint);

/// A sole member under load, an hour after its last checkpoint. It has rewritten 100 keys of 100 kB.
fn loaded(log_mib: u64) -> Situation {
    let start = Instant::now();
    let now = start + 3600 * SECOND;
    Situation {
        now,
        engine: EngineSituation {
            is_durable: true,
            is_occupied: false,
            due_share: 0.1,
            changed_bytes: 10 * MIB,
            changes: 100,
            live_bytes: 10 * MIB,
            deleted_bytes: 0,
            has_short_writes: false,
            merge: MergeNeed::None,
        },
        log: LogSituation {
            applied: 2000,
            durable: 1000,
            purged: 1000,
            durable_at_purge: 1000,
            spared: u64::MAX,
            bytes: log_mib * MIB,
            unsynced_bytes: log_mib * MIB,
            durable_bytes: 0,
            purgeable_bytes: 0,
            bytes_max: 1000 * MIB,
        },
        turn: TurnState::NotNeeded,
        is_disk_short: false,
        is_space_awaited: false,
        applied_at: now,
        busy_at: now,
        checkpoint_at: start,
    }
}

/// A sole member that has just made its whole log durable.
fn checkpointed(log_mib: u64) -> Situation {
    let mut situation = loaded(log_mib);
    situation.log.durable = situation.log.applied;
    situation.log.unsynced_bytes = 0;
    situation.log.durable_bytes = log_mib * MIB;
    situation.log.purgeable_bytes = log_mib * MIB;
    situation
}

fn job(situation: &Situation) -> Option<EngineJob> {
    decide(situation).engine_job
}

#[test]
fn a_checkpoint_is_due_when_it_frees_several_times_what_it_writes() {
    assert_eq!(job(&loaded(29)), None);
    assert_eq!(job(&loaded(30)), CHECKPOINT);
    let mut deleting = loaded(10);
    deleting.engine.deleted_bytes = 20 * MIB;
    assert_eq!(job(&deleting), CHECKPOINT);
    let mut with_purged_entries = loaded(20);
    with_purged_entries.log.durable_bytes = 10 * MIB;
    assert_eq!(job(&with_purged_entries), CHECKPOINT);
    with_purged_entries.log.purged = 900;
    assert_eq!(job(&with_purged_entries), None);
}

#[test]
fn scattered_changes_count_as_pages() {
    let mut situation = loaded(100);
    situation.engine.changes = 100_000;
    assert_eq!(job(&situation), CHECKPOINT);
    situation.engine.live_bytes = 1000 * MIB;
    assert_eq!(job(&situation), None);
}

#[test]
fn small_checkpoints_do_not_follow_each_other_closely() {
    let mut situation = loaded(5);
    situation.engine.changed_bytes = 100;
    situation.engine.changes = 1;
    assert_eq!(job(&situation), CHECKPOINT);
    situation.checkpoint_at = situation.now - SECOND;
    assert_eq!(job(&situation), None);
}

#[test]
fn each_limit_makes_a_checkpoint_due() {
    let changes: [fn(&mut Situation); 3] = [
        |situation| situation.engine.due_share = 1.0,
        |situation| situation.is_disk_short = true,
        |situation| situation.log.bytes_max = 10 * MIB,
    ];
    for change in changes {
        let mut situation = loaded(10);
        change(&mut situation);
        assert_eq!(job(&situation), CHECKPOINT);
        situation.engine.is_occupied = true;
        assert_eq!(job(&situation), None);
    }
}

#[test]
fn an_idle_node_checkpoints_within_two_seconds_and_then_sleeps() {
    let mut situation = loaded(1);
    let end = situation.now + 2 * SECOND;
    while job(&situation).is_none() {
        situation.now = decide(&situation).review_at.unwrap();
    }
    assert!(situation.now < end);
    assert_eq!(decide(&checkpointed(1)), Plan::default());
}

#[test]
fn a_member_asks_for_a_turn_early_and_waits_only_until_its_checkpoint_is_due() {
    for (log_mib, turn, wants_turn, expected) in [
        (20, TurnState::Lacking, false, None),
        (25, TurnState::NotNeeded, false, None),
        (25, TurnState::Lacking, true, None),
        (25, TurnState::Granted, false, CHECKPOINT),
        (30, TurnState::Lacking, false, CHECKPOINT),
    ] {
        let plan = decide(&Situation {
            turn,
            ..loaded(log_mib)
        });
        assert_eq!((plan.wants_turn, plan.engine_job), (wants_turn, expected));
    }
}

#[test]
fn an_idle_member_needs_a_turn_unless_its_checkpoint_is_small() {
    let mut situation = loaded(1);
    situation.turn = TurnState::Lacking;
    situation.now += 2 * SECOND;
    assert!(decide(&situation).wants_turn);
    situation.engine.changed_bytes = 1000;
    assert_eq!(job(&situation), CHECKPOINT);
}

#[test]
fn a_volatile_engine_is_flushed_for_its_deletions_and_gets_a_file_for_its_log() {
    let mut situation = loaded(30);
    situation.engine.is_durable = false;
    let plan = decide(&situation);
    assert_eq!((plan.engine_job, plan.snapshot_file), (None, true));
    situation.engine.live_bytes = 100 * MIB;
    situation.engine.deleted_bytes = 30 * MIB;
    let plan = decide(&situation);
    assert_eq!((plan.engine_job, plan.snapshot_file), (CHECKPOINT, false));
}

#[test]
fn deltas_within_their_limits_are_merged_only_on_a_quiet_node() {
    let mut situation = checkpointed(0);
    situation.engine.merge = MergeNeed::Due;
    let merge = |is_optional| Some(EngineJob::Merge { is_optional });
    assert_eq!(job(&situation), merge(false));
    for earliest in [situation.now, situation.now + 60 * SECOND] {
        situation.engine.merge = MergeNeed::Optional(earliest);
        assert_eq!(job(&situation), None);
        situation.now = decide(&situation).review_at.unwrap();
        assert_eq!(situation.now, earliest.max(situation.busy_at + QUIET_AFTER));
        assert_eq!(job(&situation), merge(true));
    }
}

#[test]
fn a_purge_stops_at_what_others_need_and_goes_on_when_they_have_it() {
    let mut situation = checkpointed(30);
    situation.log.spared = 1000;
    assert_eq!(decide(&situation).purge, Some(1000));
    situation.log.durable_at_purge = situation.log.durable;
    let plan = decide(&situation);
    assert!(plan.purge.is_none() && plan.review_at.is_some());
    situation.log.spared = 5000;
    assert_eq!(decide(&situation).purge, Some(2000));
}

#[test]
fn a_short_log_is_purged_only_on_a_short_disk() {
    let mut situation = checkpointed(1);
    assert_eq!(decide(&situation).purge, None);
    situation.is_disk_short = true;
    assert_eq!(decide(&situation).purge, Some(2000));
}
