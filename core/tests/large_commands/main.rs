//! Walks the command table on large data, and compares what each command really costs with what it
//! counts as work, or reserves as a read. `commands::heavy_table` sends the same commands to a node.

mod heap;
mod table;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use kvd_core::allowance::{self, Allowance, Heap};
use kvd_core::command::{self, Call, Spec, trial};
use kvd_core::keyspace::{Databases, Db, Limits, Txn, View};
use kvd_core::level::FEATURE_LEVEL;
use kvd_core::resp::Reply;
use kvd_core::storage::{self, FetchingRead, Flow, Mark, MemoryEngine, Range, Read, Store};
use kvd_core::work::ENTRY_WORK;

use self::heap::{ALLOCATED, HELD, PEAK};
use self::table::{Request, section};

const SIZE: usize = 2000;
const NOW_MS: u64 = 1_000_000;

/// The most commands that the proposer puts into an entry.
const ENTRY_COMMANDS: u64 = 8192;

/// What a full entry may keep in memory.
const ENTRY_MEMORY_MAX: u64 = 4 * ENTRY_WORK;

/// The bytes that it may read or allocate. They stand for its time.
const ENTRY_TRAFFIC_MAX: u64 = 24 * ENTRY_WORK;

/// What the first command of a transaction allocates for all, and any small read may take.
const FIXED_BYTES: u64 = 16 << 10;

static STORE: LazyLock<Store> = LazyLock::new(|| {
    allowance::measure_with(Heap {
        thread_bytes: || HELD.get(),
        purge: || {},
    });
    let store = Store::new(Arc::new(MemoryEngine::new()));
    let base = store.latest();
    let mut txn = begin(&base, 1);
    for request in table::keys(SIZE) {
        let reply = run(&request, &mut txn);
        assert!(!reply.is_error(), "{reply:?}");
        txn.release_savepoints();
    }
    let changes = txn.end().memtable;
    drop(base);
    store
        .apply(
            changes,
            Mark {
                index: 1,
                ..Mark::default()
            },
        )
        .unwrap();
    store
});

fn begin(base: &dyn Read, index: u64) -> Txn<'_> {
    let mut txn = Txn::new(base, index, NOW_MS, 0, Limits::default()).unwrap();
    txn.set_level(FEATURE_LEVEL);
    txn
}

fn names(title: &str) -> BTreeSet<&'static str> {
    section(title).flat_map(str::split_whitespace).collect()
}

fn slices(request: &Request) -> Vec<&[u8]> {
    request.iter().map(Vec::as_slice).collect()
}

fn row(line: &str) -> &'static Spec {
    command::lookup(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).expect(line)
}

fn run(request: &Request, txn: &mut Txn<'_>) -> Reply {
    let args = slices(request);
    command::run_write(command::lookup(&args).unwrap(), &Call::new(&args, 0), txn).unwrap()
}

/// Counts the bytes that are read.
struct Counted<'a>(&'a dyn Read, Cell<u64>);

impl Read for Counted<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> storage::Result<bool> {
        self.0.get(key, &mut |value| {
            self.1.update(|bytes| bytes + value.len() as u64);
            out(value);
        })
    }

    fn scan(
        &self,
        range: Range<'_>,
        out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> storage::Result<()> {
        self.0.scan(range, &mut |key, value| {
            self.1
                .update(|bytes| bytes + (key.len() + value.len()) as u64);
            out(key, value)
        })
    }
}

#[test]
fn every_command_has_an_entry_and_every_exception_is_in_the_manual() {
    let (without_data, exceptions) = (names("without data"), names("exceptions"));
    let walked: BTreeSet<_> = section("commands").map(|line| row(line).name).collect();
    let has_entry = |spec: &&Spec| {
        let (top, is_data) = (
            spec.name.split('|').next().unwrap(),
            spec.is_read() || spec.is_write(),
        );
        walked.contains(spec.name)
            || exceptions.contains(top)
            || without_data.contains(if is_data { spec.name } else { top })
    };
    let rows = command::all().flat_map(|spec| spec.subcommands.iter().chain([spec]));
    let missing: BTreeSet<_> = rows
        .filter(|spec| !has_entry(spec))
        .map(|spec| spec.name)
        .collect();
    assert!(missing.is_empty(), "commands.txt lacks {missing:?}");
    let page = include_str!("../../../docs/reference/limits.md");
    for name in exceptions {
        assert!(
            page.contains(&format!("`{}`", name.to_uppercase().replace('|', " "))),
            "{name}"
        );
    }
}

/// The entry is as full as any pipelines can make it, and each command has keys of its own.
#[test]
fn an_entry_full_of_any_command_stays_within_its_bounds() {
    let (stored, mut faults) = (STORE.latest(), Vec::new());
    let Reply::Bulk(dump) = run(
        &table::request("DUMP zset", SIZE, &[]),
        &mut begin(&stored, 2),
    ) else {
        panic!("no dump")
    };
    for line in section("commands").filter(|line| !row(line).is_query()) {
        let (request, base) = (
            table::request(line, SIZE, &dump),
            Counted(&stored, Cell::new(0)),
        );
        // Some commands build a table at their first use.
        run(&request, &mut begin(&stored, 2));
        let mut txn = begin(&base, 2);
        let (room, held, allocated) = (txn.room().any, HELD.get(), ALLOCATED.get());
        let reply = run(&request, &mut txn);
        let work = (room - txn.room().any).max(ENTRY_WORK / ENTRY_COMMANDS);
        let _changes = txn.end();
        let in_entry = |bytes: u64| bytes.saturating_sub(FIXED_BYTES) * ENTRY_WORK / work;
        let memory = in_entry((HELD.get() - held).max(0) as u64);
        let traffic = in_entry(ALLOCATED.get() - allocated + base.1.get());
        if reply.is_error() {
            faults.push(format!("{line}: {reply:?}"));
        } else if memory > ENTRY_MEMORY_MAX
            || traffic > ENTRY_TRAFFIC_MAX && !names("exceptions").contains(row(line).name)
        {
            faults.push(format!(
                "{line}: {work} units; an entry keeps {} MiB of {}",
                memory >> 20,
                traffic >> 20
            ));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

/// Allows up to `limit` bytes, and notes the most that was asked for.
struct UpTo {
    limit: usize,
    asked: AtomicUsize,
}

impl Allowance for UpTo {
    fn allows(&self, bytes: usize) -> bool {
        self.asked.fetch_max(bytes, Relaxed);
        bytes <= self.limit
    }

    fn limit_time(&self, _: Duration) {}
}

#[test]
fn no_read_takes_much_more_memory_than_it_is_allowed() {
    let (stored, mut faults) = (STORE.read().unwrap(), Vec::new());
    for line in section("commands").filter(|line| row(line).is_read()) {
        let request = table::request(line, SIZE, &[]);
        for limit in [64 << 10, 2 << 20, usize::MAX] {
            let (view, args) = (
                View::new(&stored, NOW_MS, NOW_MS).unwrap(),
                slices(&request),
            );
            let allowed = Arc::new(UpTo {
                limit,
                asked: 0.into(),
            });
            let before = HELD.get();
            PEAK.set(before);
            let read = || command::run_read(row(line), &Call::new(&args, 0), &view);
            let result = allowance::within(allowed.clone(), 0, read);
            let (peak, asked) = ((PEAK.get() - before) as usize, allowed.asked.load(Relaxed));
            assert_eq!(result.is_err(), asked > limit, "{line}");
            // The pool grants twice what is asked for.
            if peak > 2 * asked.min(limit) + FIXED_BYTES as usize {
                faults.push(format!(
                    "{line}: {peak} bytes, asked for {asked} of {limit}"
                ));
            }
            if let Ok(reply) = result {
                assert!(!reply.unwrap().is_error(), "{line}");
                break;
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn no_trial_of_a_command_takes_much_memory() {
    let stored = STORE.read().unwrap();
    let databases = Databases::read(&stored).unwrap();
    let copies = format!(r#"JSON.SET doc $.l[*] "{}""#, "x".repeat(20_000));
    for line in section("commands").chain([&*copies.leak(), "BITOP AND out sparse sparse"]) {
        let (request, read) = (table::request(line, SIZE, &[]), FetchingRead::new(&stored));
        let (args, before) = (slices(&request), HELD.get());
        PEAK.set(before);
        if trial::can_try(row(line), &args) {
            trial::run(&read, databases, (1, NOW_MS), Db::FIRST, row(line), &args);
        }
        assert!(PEAK.get() - before < 4 << 20, "{line:.80}");
    }
}
