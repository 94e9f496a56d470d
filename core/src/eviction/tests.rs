use std::collections::BTreeSet;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::command::{self, Call};
use crate::keyspace::{Databases, Db, Finished, Limits, ReadStamps, Txn, View};
use crate::resp::Reply;
use crate::storage::fixtures::mark;
use crate::storage::{MemoryEngine, Store};

fn scope(policy: Policy, prefixes: &[&str]) -> Scope {
    let prefixes: Vec<String> = prefixes.iter().map(|text| (*text).to_owned()).collect();
    Scope {
        policy,
        prefixes: Prefixes::new(&prefixes),
    }
}

fn run(txn: &mut Txn<'_>, line: &str) -> Reply {
    let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let call = Call {
        args: &args,
        seed: 0,
        room: usize::MAX,
    };
    command::run_write(command::lookup(&args).unwrap(), &call, txn).unwrap()
}

/// A store with a meter and a rule. Entry `n` has the time `n` ms.
struct Member {
    store: Store,
    meter: CacheMeter,
    scope: Scope,
    reads: Arc<ReadStamps>,
    index: std::cell::Cell<u64>,
}

impl Member {
    fn new(scope: Scope) -> Self {
        let member = Member {
            store: Store::new(Arc::new(MemoryEngine::new())),
            meter: CacheMeter::default(),
            reads: Arc::new(ReadStamps::new(1 << 20, 0)),
            index: 0.into(),
            scope: scope.clone(),
        };
        member.meter.set_scope(Some(scope.clone()), 0);
        let rule = StoredRule {
            scope,
            limit_bytes: Some(1),
            imports: 0,
        };
        member.entry(|txn| rule.write(txn));
        member
    }

    fn entry(&self, work: impl FnOnce(&mut Txn<'_>)) -> Finished {
        let index = self.index.get() + 1;
        self.index.set(index);
        let base = self.store.latest();
        let mut txn = Txn::new(&base, index, index, 0, Limits::default()).unwrap();
        txn.note_events();
        txn.record_reads(Some(self.reads.clone()));
        work(&mut txn);
        let changes = txn.end();
        drop(base);
        let memtable = changes.memtable.clone();
        (self.meter)
            .apply(&self.store, memtable, mark(index), &changes.databases)
            .unwrap();
        self.reads.advance(index);
        changes
    }

    fn says(&self, line: &str) -> Reply {
        let mut reply = Reply::Null;
        self.entry(|txn| reply = run(txn, line));
        reply
    }

    fn fill(&self, template: &str, numbers: std::ops::Range<usize>) {
        self.entry(|txn| {
            for number in numbers {
                run(txn, &template.replace('#', &number.to_string()));
            }
        });
    }

    fn has(&self, key: &str) -> bool {
        self.says(&format!("EXISTS {key}")) == Reply::Int(1)
    }

    fn lap(&self, visit: &mut dyn FnMut(&Candidate<'_>)) {
        loop {
            if let WalkStep::LapEnded { drift_bytes } = self.meter.walk(&self.store, visit).unwrap()
            {
                return assert_eq!(drift_bytes, 0);
            }
        }
    }

    fn true_bytes(&self) -> u64 {
        let mut census = Census::new(self.scope.clone());
        while !census.is_complete() {
            census.step(&self.store).unwrap();
        }
        census.bytes
    }

    /// Every key of database 0 as a victim, whatever the scope.
    fn victims(&self) -> Vec<Victim> {
        let mut victims = Vec::new();
        let state = self.store.latest();
        let visit = |key: &[u8], meta: &crate::keyspace::RecordMeta| {
            victims.push(Victim {
                db: Db::FIRST,
                key: key.to_vec().into(),
                index: meta.modified,
                ordinal: meta.ordinal.into(),
            });
            std::ops::ControlFlow::Continue(())
        };
        View::new(&state, 0, 0).unwrap().for_each(visit).unwrap();
        victims
    }

    /// Returns the keys that have gone.
    fn evict(&self, victims: &[Victim]) -> BTreeSet<String> {
        let changes = self.entry(|txn| assert_eq!(evict(txn, victims).unwrap(), victims.len()));
        assert!(changes.events.iter().all(|event| event.name == "evicted"));
        assert_eq!(changes.evicted as usize, changes.events.len());
        let keys = changes.events.iter();
        keys.map(|event| String::from_utf8_lossy(&event.key).into_owned())
            .collect()
    }

    /// Evicts as a leader does, until the count is at most `limit_bytes`.
    fn shrink(&self, chooser: &mut Chooser, limit_bytes: u64) {
        chooser.set_reads(Some(self.reads.clone()));
        loop {
            let used = self.meter.used_bytes(&self.scope).unwrap_or(u64::MAX);
            let Some(excess @ 1..) = used.checked_sub(limit_bytes) else {
                return;
            };
            while !chooser.has_enough(excess) {
                let mut visit = |candidate: &Candidate<'_>| chooser.visit(candidate);
                let step = self.meter.walk(&self.store, &mut visit).unwrap();
                chooser.end_step(step);
                if step != WalkStep::InLap {
                    break;
                }
            }
            let victims = chooser.take(excess).into_iter();
            self.evict(&victims.map(|chosen| chosen.victim).collect::<Vec<_>>());
        }
    }
}

fn names(keys: &[&str]) -> BTreeSet<String> {
    keys.iter().map(|key| (*key).to_owned()).collect()
}

#[test]
fn prefixes_cover_their_keys_and_are_compared_as_sets() {
    let of = |list: &[&str]| scope(Policy::AllKeysLru, list).prefixes;
    let prefixes = of(&["cache:b:", "page", "cache:", "page"]);
    assert_eq!(prefixes, of(&["cache:", "page"]));
    for key in ["cache:", "cache:b:1", "cache:z", "page", "pages"] {
        assert!(prefixes.cover(key.as_bytes()), "{key}");
    }
    for key in ["", "cache", "cache;", "job", "pag", "q"] {
        assert!(!prefixes.cover(key.as_bytes()), "{key}");
    }
    for wider in [of(&[]), of(&["cache"]), of(&["cache:", "lock:"])] {
        assert!(wider.exceed(&prefixes));
    }
    for within in [of(&["cache:a"]), of(&["page", "cache:"])] {
        assert!(!within.exceed(&prefixes) && !within.exceed(&of(&[])));
    }
}

#[test]
fn the_count_is_exact_although_keys_change_during_the_steps_of_its_laps() {
    for (seed, policy) in [(1, Policy::AllKeysLru), (2, Policy::VolatileLru)] {
        let member = Member::new(scope(policy, &["c"]));
        member.fill("SET c# value PX 100000", 0..9000);
        member.fill("SET job# value PX 100000", 0..3000);
        let long = "x".repeat(20_000);
        let mut random = StdRng::seed_from_u64(seed);
        let mut change = || {
            let db = Db::new(random.random_range(0..3)).unwrap();
            let key = random.random_range(0..9000);
            let other = random.random_range(0..9000);
            let line = match random.random_range(0..200) {
                0 if db != Db::FIRST => "FLUSHDB".to_owned(),
                1 => "SWAPDB 1 2".to_owned(),
                ..20 => format!("SET c{key} {long} PX 100000"),
                20..60 => format!("SET c{key} {other} PX 100000"),
                60..80 => format!("SET c{key} {other}"),
                80..100 => format!("DEL c{key}"),
                100..120 => format!("RPUSH c-list{} {}", key % 5, &long[..3000]),
                120..130 => format!("PEXPIRE c-list{} 100000", key % 5),
                130..150 => format!("RENAME c{key} job{other}"),
                150..170 => format!("RENAME job{other} c{key}"),
                170..185 => format!("PERSIST c{key}"),
                _ => format!("MOVE c{key} 1"),
            };
            member.entry(|txn| drop(txn.in_database(db, |txn| run(txn, &line))));
        };
        // The second lap fills a roster, and the next three walk over it, until the last drops it.
        member.meter.set_roster_bytes_max(10 << 20);
        for lap in 0..6 {
            let walks_roster = (2..=4).contains(&lap);
            let mut visits = 0;
            loop {
                let mut visit = |_: &Candidate<'_>| {
                    visits += 1;
                    // Apply waits for a step over the roster.
                    if visits % 20 == 0 && !walks_roster {
                        change();
                    }
                };
                let step = member.meter.walk(&member.store, &mut visit).unwrap();
                (0..20).for_each(|_| change());
                if let WalkStep::LapEnded { drift_bytes } = step {
                    assert_eq!(drift_bytes, 0);
                    break;
                }
                if lap == 4 {
                    member.meter.set_roster_bytes_max(1000);
                }
            }
            // Old values then come from the engine.
            while lap % 2 == 0 && member.store.store_some(u64::MAX).unwrap() > 0 {}
            change();
            let used = member.meter.used_bytes(&member.scope);
            assert_eq!(used, Some(member.true_bytes()));
        }
        member.says("FLUSHALL");
        assert_eq!(member.meter.used_bytes(&member.scope), Some(0));
    }
}

#[test]
fn a_lap_over_a_roster_passes_no_protected_key() {
    let member = Member::new(scope(Policy::AllKeysLru, &["c"]));
    member.meter.set_roster_bytes_max(100_000);
    member.fill("SET job# value", 0..10_000);
    member.fill("SET c# value", 0..100);
    let steps_of_third_lap = || {
        member.lap(&mut |_| {});
        member.lap(&mut |_| {});
        let steps = std::iter::repeat_with(|| member.meter.walk(&member.store, &mut |_| {}));
        1 + (steps.take_while(|step| matches!(step, Ok(WalkStep::InLap)))).count()
    };
    assert_eq!(steps_of_third_lap(), 1);
    member.fill("SET c# value", 100..1000);
    assert_eq!(steps_of_third_lap(), 3);
    member.fill("DEL c#", 100..1000);
    member.lap(&mut |_| {});
    assert_eq!(steps_of_third_lap(), 1);

    member.fill("SET c# value", 0..50);
    let limit_bytes = member.true_bytes() * 3 / 4;
    member.shrink(&mut Chooser::new(Policy::AllKeysLru), limit_bytes);
    assert!(member.true_bytes() <= limit_bytes);
    assert!((0..50).all(|number| member.has(&format!("c{number}"))));
}

#[test]
fn a_count_is_known_only_for_its_own_scope_and_contents() {
    let member = Member::new(scope(Policy::AllKeysLru, &["c"]));
    member.says("SET c1 value");
    assert_eq!(member.meter.used_bytes(&member.scope), None);
    member.lap(&mut |_| {});
    assert_eq!(member.meter.used_bytes(&member.scope), Some(69));
    let wider = scope(Policy::AllKeysLru, &[]);
    assert_eq!(member.meter.used_bytes(&wider), None);
    member.meter.restart();
    member.says("SET c2 value");
    assert_eq!(member.meter.used_bytes(&member.scope), None);
}

#[test]
fn apply_spares_a_victim_that_has_changed() {
    let member = Member::new(scope(Policy::AllKeysLru, &[]));
    member.fill("SET k# v", 0..6);
    member.entry(|txn| {
        txn.select(Db::new(1).unwrap());
        run(txn, "SET k0 v");
    });
    let mut victims = member.victims();
    for line in ["SET k1 v", "EXPIRE k2 100", "RENAME k3 k4"] {
        member.says(line);
    }
    // An earlier write of the same entry.
    let earlier = victims.iter_mut().find(|victim| victim.key == "k5");
    earlier.unwrap().ordinal -= 1;
    member.says("SWAPDB 0 1");
    assert_eq!(member.evict(&victims), names(&[]));
    member.says("SWAPDB 0 1");
    assert_eq!(member.evict(&victims), names(&["k0"]));
}

#[test]
fn apply_spares_the_keys_outside_the_stored_rule() {
    let member = Member::new(scope(Policy::VolatileLru, &["c:"]));
    for line in [
        "SET c:page v EX 100",
        "SET c:kept v",
        "SET lock v EX 100",
        "HSET c:hash f v",
        "HEXPIRE c:hash 100 FIELDS 1 f",
    ] {
        member.says(line);
    }
    assert_eq!(member.evict(&member.victims()), names(&["c:page"]));
}

#[test]
fn apply_evicts_nothing_while_the_rule_is_off_or_older_than_an_import() {
    let member = Member::new(scope(Policy::AllKeysLru, &[]));
    member.says("SET k v");
    let victims = member.victims();
    let set_rule = |limit_bytes| {
        member.entry(|txn| {
            let rule = StoredRule {
                scope: member.scope.clone(),
                limit_bytes,
                imports: StoredRule::imports_in(&txn.view().databases().unwrap()),
            };
            rule.write(txn);
        })
    };
    set_rule(None);
    assert_eq!(member.evict(&victims), names(&[]));
    set_rule(Some(1));
    member.entry(|txn| txn.begin_import());
    member.entry(|txn| txn.end_import(crate::keyspace::ImportPhase::Finished));
    assert_eq!(member.evict(&victims), names(&[]));
    member.entry(|txn| txn.begin_import());
    set_rule(Some(1));
    let databases = Databases::read(&member.store.latest()).unwrap();
    assert_eq!(Pause::of(&databases), Some(Pause::Import));
    assert_eq!(member.evict(&victims), names(&[]));
    member.entry(|txn| txn.end_import(crate::keyspace::ImportPhase::Finished));
    assert_eq!(member.evict(&victims), names(&["k"]));
}

#[test]
fn the_rule_outlasts_only_an_import_that_has_changed_no_key() {
    for (steps, goes_on) in [
        ("STAGE t 1", true),
        ("STAGE t 1; BEGIN u 2 source RESUME", true),
        ("STAGE t 1; PUBLISH t 2 position", false),
        ("STAGE t 1; PUBLISH t 2 position; STAGE t 3", false),
        ("APPLY t 1 position; BEGIN u 2 source RESUME", false),
        ("APPLY t 1 position; ABORT; BEGIN u 2 source REPLACE", false),
    ] {
        let member = Member::new(scope(Policy::AllKeysLru, &[]));
        for step in format!("BEGIN t 1 source; {steps}; ABORT").split("; ") {
            let reply = member.says(&format!("IMPORT {step}"));
            assert!(!reply.is_error(), "{step}: {reply:?}");
        }
        member.says("SET k v");
        let evicted = member.evict(&member.victims());
        assert_eq!(evicted.contains("k"), goes_on, "{steps}");
    }
}

#[test]
fn an_index_forgets_an_evicted_document_and_bounds_the_work() {
    let member = Member::new(scope(Policy::AllKeysLru, &[]));
    member.says("FT.CREATE i SCHEMA t TAG");
    member.fill("HSET d# t a,b,c,d,e,f,g,h", 0..2000);
    let victims = member.victims();
    let mut done = 0;
    member.entry(|txn| done = evict(txn, &victims).unwrap());
    assert!((100..2000).contains(&done), "{done}");
    let Reply::Array(found) = member.says("FT.SEARCH i @t:{a} LIMIT 0 0") else {
        panic!("a search replies with an array");
    };
    assert_eq!(found, [Reply::Int(2000 - done as i64)]);
}

#[test]
fn the_least_recently_used_keys_go_first_even_if_the_others_share_a_hash_tag() {
    let member = Member::new(scope(Policy::AllKeysLru, &[]));
    member.fill("SET {hot}# value", 0..6000);
    member.fill("SET old# value", 0..6000);
    member.fill("SET new# value", 0..2000);
    member.fill("GET {hot}#", 0..6000);
    // As in Redis, these are no use of a key.
    member.fill("TTL old#", 0..6000);
    member.fill("EXISTS old#", 0..6000);
    member.fill("TOUCH old#", 0..100);
    let limit_bytes = member.true_bytes() * 3 / 4;
    member.shrink(&mut Chooser::new(Policy::AllKeysLru), limit_bytes);
    assert!((limit_bytes - 100..=limit_bytes).contains(&member.true_bytes()));
    let left = |name: &str, count| {
        let keys = (0..count).map(|number| format!("{name}{number}"));
        keys.filter(|key| member.has(key)).count()
    };
    assert_eq!(left("{hot}", 6000), 6000);
    assert_eq!(left("new", 2000), 2000);
    assert_eq!(left("old", 100), 100);
}

#[test]
fn volatile_ttl_takes_the_nearest_deadlines() {
    let member = Member::new(scope(Policy::VolatileTtl, &[]));
    member.fill("SET late# v EX 2000", 100..200);
    member.fill("SET soon# v EX 1000", 100..200);
    let limit_bytes = member.true_bytes() / 2;
    member.shrink(&mut Chooser::new(Policy::VolatileTtl), limit_bytes);
    let left = member.victims();
    assert_eq!(left.len(), 100);
    assert!(left.iter().all(|victim| victim.key.starts_with(b"late")));
}

#[test]
fn a_victim_is_found_although_every_key_is_read_all_the_time() {
    let member = Member::new(scope(Policy::AllKeysLru, &[]));
    member.fill("SET k# v", 0..10);
    let mut chooser = Chooser::new(Policy::AllKeysLru);
    chooser.set_reads(Some(member.reads.clone()));
    let has_victim = (0..10).any(|_| {
        member.fill("GET k#", 0..10);
        let mut visit = |candidate: &Candidate<'_>| chooser.visit(candidate);
        let step = member.meter.walk(&member.store, &mut visit).unwrap();
        chooser.end_step(step);
        member.fill("GET k#", 0..10);
        !chooser.take(1).is_empty()
    });
    assert!(has_victim);
}

#[test]
fn a_lap_in_a_hurry_takes_only_the_lowest_third() {
    const KEYS: u64 = 400_000;
    let member = Member::new(scope(Policy::VolatileTtl, &[]));
    member.says("SET k v EX 100");
    let mut chooser = Chooser::new(Policy::VolatileTtl);
    let mut random = StdRng::seed_from_u64(1);
    member.lap(&mut |model| {
        for number in 0..KEYS {
            let mut meta = model.meta;
            meta.expires_at_ms = Some(random.random_range(0..KEYS));
            meta.modified = meta.expires_at_ms.unwrap();
            chooser.visit(&Candidate { meta, ..*model });
            if number.is_multiple_of(4096) {
                chooser.hurry();
            }
        }
    });
    let batches = std::iter::repeat_with(|| chooser.take(u64::MAX));
    let chosen = batches.take_while(|batch| !batch.is_empty()).flatten();
    let highest = chosen.map(|chosen| chosen.victim.index).max().unwrap();
    assert!((30..40).contains(&(100 * highest / KEYS)), "{highest}");
}

#[test]
fn a_table_of_another_size_keeps_the_reads() {
    let member = Member::new(scope(Policy::AllKeysLru, &[]));
    member.fill("SET k# v", 0..1000);
    member.fill("GET k#", 0..500);
    for bytes in [100_000, 3 << 20] {
        let resized = ReadStamps::new(bytes, 0);
        resized.copy_from(&member.reads);
        for number in 0..1000 {
            let last_read = resized.last_read(0, format!("k{number}").as_bytes());
            assert_eq!(last_read.0 > 0, number < 500);
        }
    }
}
