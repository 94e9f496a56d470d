//! Reads what commands will need from a slow engine ahead of them, and in parallel.
//!
//! Apply is serial, so each of its misses holds up all writes. As in Calvin (Thomson et al., 2012), the
//! leader fetches for a batch before it queues it. A follower and a replay fetch for the next entries.
//! The records of the named keys come first, and then the pages of their short values. A trial then
//! finds the pages of collections and indexes.
//!
//! It only fills the table, so it changes no result. Errors are ignored, since they recur.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use futures_util::future::join_all;
use kvd_core::allowance;
use kvd_core::command::{self, Flags, Spec, trial};
use kvd_core::keyspace::{Databases, Db, ExpiryFloor, View, encoding};
use kvd_core::lock::Locked as _;
use kvd_core::storage::{Fetched, FetchingRead, Mark, Store};
use openraft::EntryPayload;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::entries::batch::{logged_row, victims_of};
use super::entries::executor::expiry_limit;
use super::position::Position;
use super::scripts::prepared::SCRIPT_EFFECTS;
use crate::env::{self, Workers};
use crate::raft::entry::{self, Group, GroupBuilder, Rule};
use crate::raft::large::on_worker_if_large;
use crate::raft::types::{Entry, proposal_bytes};
use crate::scripting::ScriptEffect;

/// The reads in flight for one caller, and for all together.
pub(crate) const READERS: usize = 32;
const READERS_MAX: usize = 64;

/// A *window* is the entries that are fetched for together. It grows from the first size to the second.
const FIRST_WINDOW_BYTES: usize = 16 << 10;
const WINDOW_BYTES_MAX: usize = 128 << 10;

/// A client's batch goes on after this time, so that a hung read meets the batch's own deadlines.
const CLIENT_WAIT_MAX: Duration = Duration::from_secs(2);

/// A client's thread looks for this many keys in the table itself.
const INLINE_KEYS_MAX: usize = 2048;

/// How far past an entry's time the search for expiring keys looks.
const EXPIRY_SEARCH_MS: u64 = 50;

type Key = (Db, Vec<u8>);

/// A command with its database.
type Trial = (Db, &'static Spec, Vec<Vec<u8>>);

/// The results must be kept until the commands have run.
#[derive(new)]
pub(crate) struct Fetcher {
    store: Arc<Store>,
    #[new(value = "Arc::new(Semaphore::new(READERS_MAX))")]
    readers: Arc<Semaphore>,
    #[new(value = "FIRST_WINDOW_BYTES.into()")]
    window_bytes: AtomicUsize,
    /// The replicated times for which all expiring keys have been fetched.
    #[new(default)]
    searched_ms: Mutex<Range<u64>>,
}

/// One worker's state of the store.
struct Basis<'a> {
    read: FetchingRead<'a>,
    databases: Databases,
    mark: &'a Mark,
}

impl Fetcher {
    pub(crate) fn is_needed(&self) -> bool {
        self.store.engine().is_slow()
    }

    /// The size of the entries that the next call of [`Self::for_entries`] should get.
    pub(crate) fn window_bytes(&self) -> usize {
        self.window_bytes.load(Relaxed)
    }

    pub(crate) async fn for_client(&self, workers: &dyn Workers, groups: &[Group]) -> Vec<Fetched> {
        timeout(CLIENT_WAIT_MAX, self.fetch(workers, groups))
            .await
            .unwrap_or_default()
    }

    /// Each entry comes with whether its batches still need a fetch. No key expires before
    /// `expiry_floor`, and none at all without one.
    pub(crate) async fn for_entries(
        &self,
        workers: &dyn Workers,
        entries: Vec<(&Entry, bool)>,
        expiry_floor: Option<ExpiryFloor>,
    ) -> Vec<Fetched> {
        let (mut groups, mut time_ms, mut commands) = (Vec::new(), 0, 0);
        let bytes = entries.iter().map(|(it, _)| proposal_bytes(it)).sum();
        for (entry, is_wanted) in entries {
            if let EntryPayload::Normal(proposal) = &entry.payload
                && let Ok((stamp, own)) = entry::decode(proposal.bytes.clone())
            {
                time_ms = stamp.time_ms;
                commands += own.iter().map(Group::len).sum::<usize>();
                groups.extend(
                    own.into_iter()
                        .filter(|group| is_wanted || starts_with_blocking(group)),
                );
            }
        }
        if let Some(floor) = expiry_floor {
            let limit = expiry_limit(commands);
            let expiring = self.expiring_keys(workers, floor, time_ms, limit).await;
            groups.extend(expiring.into_iter().map(deletion));
        }
        let fetched = self.fetch(workers, &groups).await;
        self.window_bytes
            .store(next_window_bytes(bytes, &fetched), Relaxed);
        fetched
    }

    /// The keys that entries up to `time_ms` will read for their expiry, less those of earlier calls.
    ///
    /// Apply waits for each search. One that finds fewer than `limit` keys therefore serves the
    /// following entries too.
    async fn expiring_keys(
        &self,
        workers: &dyn Workers,
        floor: ExpiryFloor,
        time_ms: u64,
        limit: usize,
    ) -> Vec<Key> {
        if self.searched_ms.locked().contains(&time_ms) {
            return Vec::new();
        }
        let store = self.store.clone();
        let search = move || {
            let read = store.try_read().ok()?;
            let view = View::new(&read, 0, 0).ok()?;
            let end_ms = time_ms.saturating_add(EXPIRY_SEARCH_MS);
            let keys = view.expiring_keys(&floor, end_ms, limit).ok()?;
            if keys.len() < limit {
                return Some((keys, time_ms..end_ms));
            }
            let keys = view.expiring_keys(&floor, time_ms, limit).ok()?;
            Some((keys, Range::default()))
        };
        let found = env::blocking(workers, search).await.flatten();
        let (keys, searched_ms) = found.unwrap_or_default();
        *self.searched_ms.locked() = searched_ms;
        keys
    }

    async fn fetch(&self, workers: &dyn Workers, groups: &[Group]) -> Vec<Fetched> {
        let bytes = groups.iter().map(Group::bytes).sum();
        let groups: Arc<[Group]> = groups.into();
        let named = groups.clone();
        let mut keys = on_worker_if_large(workers, bytes, move || keys_of(&named)).await;
        let mut paged = BTreeSet::new();
        let mut fetched = Vec::new();
        if keys.len() <= INLINE_KEYS_MAX {
            self.drop_cached(&mut keys, &mut paged);
        }
        let record = |basis: &Basis<'_>, key: Key| {
            let view = View::of_database(&basis.read, &basis.databases, key.0, 0, 0);
            trial::leads_to_pages(&view, &key.1).ok()?.then_some(key)
        };
        paged.extend(self.in_parallel(workers, keys, record, &mut fetched).await);
        if paged.is_empty() || !self.is_needed() {
            return fetched;
        }
        let plan = move || (values_of(&groups, &paged), trials_of(&groups, &paged));
        let (values, trials) = on_worker_if_large(workers, bytes, plan).await;
        let value = |basis: &Basis<'_>, (db, key): Key| {
            let view = View::of_database(&basis.read, &basis.databases, db, 0, 0);
            drop(trial::fetch_value(&view, &key));
            None
        };
        self.in_parallel(workers, values, value, &mut fetched).await;
        let run = |basis: &Basis<'_>, (db, spec, args): Trial| {
            let args: Vec<_> = args.iter().map(Vec::as_slice).collect();
            let position = (basis.mark.index, Position::time_of(basis.mark));
            trial::run(&basis.read, basis.databases, position, db, spec, &args);
            None
        };
        self.in_parallel(workers, trials, run, &mut fetched).await;
        fetched
    }

    /// Removes the keys whose records the table has. Those that lead to pages go to `paged`.
    fn drop_cached(&self, keys: &mut Vec<Key>, paged: &mut BTreeSet<Key>) {
        let Ok(read) = self.store.try_read() else {
            return;
        };
        let Ok(Ok(databases)) = allowance::from_table(|| Databases::read(&read)) else {
            return;
        };
        keys.retain(|key| {
            let view = View::of_database(&read, &databases, key.0, 0, 0);
            let found = allowance::from_table(|| trial::leads_to_pages(&view, &key.1));
            paged.extend(matches!(found, Ok(Ok(true))).then(|| key.clone()));
            found.is_err()
        });
    }

    /// Gives each worker a run of `items`, and returns the keys that `step` has returned.
    async fn in_parallel<T: Send + 'static>(
        &self,
        workers: &dyn Workers,
        items: Vec<T>,
        step: fn(&Basis<'_>, T) -> Option<Key>,
        fetched: &mut Vec<Fetched>,
    ) -> Vec<Key> {
        let (share, mut items, mut jobs) =
            (items.len().div_ceil(READERS), items.into_iter(), Vec::new());
        while items.len() > 0 {
            let (own, store): (Vec<T>, _) =
                (items.by_ref().take(share).collect(), self.store.clone());
            jobs.push(async move {
                let permit = self.readers.clone().acquire_owned().await;
                let job = move || {
                    let _permit = permit;
                    fetch_all(&store, own, step)
                };
                env::blocking(workers, job).await?
            });
        }
        let mut keys = Vec::new();
        for (pinned, found) in join_all(jobs).await.into_iter().flatten() {
            fetched.push(pinned);
            keys.extend(found);
        }
        keys
    }
}

/// A short command may need many kilobytes, and apply reads one by one whatever could not be pinned.
/// A window therefore aims at half of the room, going by the last one, which had `bytes`.
fn next_window_bytes(bytes: usize, fetched: &[Fetched]) -> usize {
    let grown = (2 * bytes).clamp(FIRST_WINDOW_BYTES, WINDOW_BYTES_MAX);
    let share: f64 = fetched.iter().map(Fetched::share).sum();
    if share == 0.0 {
        return grown;
    }
    ((bytes as f64 / share / 2.0) as usize).clamp(1, grown)
}

fn fetch_all<T>(
    store: &Store,
    items: Vec<T>,
    step: fn(&Basis<'_>, T) -> Option<Key>,
) -> Option<(Fetched, Vec<Key>)> {
    let view = store.try_read().ok()?;
    let read = FetchingRead::new(&view);
    let basis = Basis {
        databases: Databases::read(&read).ok()?,
        read,
        mark: view.mark(),
    };
    // A slow read that is not kept would be repeated.
    let wanted = items
        .into_iter()
        .take_while(|_| !(basis.read.is_full() && store.engine().is_slow()));
    let keys = wanted.filter_map(|item| step(&basis, item)).collect();
    Some((basis.read.finish(), keys))
}

/// The attempts for blocked clients must keep their order, so a leader fetches for them only at commit.
pub(crate) fn starts_with_blocking(group: &Group) -> bool {
    let mut args = Vec::new();
    let is_blocking = |spec, args| command::unwrapped(spec, args).0.has(Flags::BLOCKING);
    matches!(group.commands().next_into(&mut args), Ok(true))
        && logged_row(&args).is_ok_and(|spec| is_blocking(spec, &args))
}

fn deletion((db, key): Key) -> Group {
    let mut builder = GroupBuilder::new(Rule::Each);
    builder.command(&[b"DEL", &key[..]]);
    let mut group = builder.finish();
    group.db = db;
    group
}

/// The named keys in the engine's order, in which neighbours share its pages.
fn keys_of(groups: &[Group]) -> Vec<Key> {
    let mut keys = Vec::new();
    for_each_command(groups, |db, spec, args| {
        keys.extend(spec.keys_of(args).map(|key| (db, key.to_vec())));
    });
    let victims = groups.iter().flat_map(victims_of);
    keys.extend(victims.map(|victim| (victim.db, victim.key.into())));
    keys.sort_by_cached_key(|(db, key)| (*db, encoding::slot(key), encoding::hash48(key)));
    keys.dedup();
    keys
}

/// The `paged` keys whose values a command would read one after the other.
fn values_of(groups: &[Group], paged: &BTreeSet<Key>) -> Vec<Key> {
    let mut keys = BTreeSet::new();
    for_each_command(groups, |db, spec, args| {
        let read = trial::values_to_fetch(spec, args).into_iter();
        keys.extend(
            read.map(|key| (db, key.to_vec()))
                .filter(|key| paged.contains(key)),
        );
    });
    keys.into_iter().collect()
}

/// The commands that may need the pages of one of the `paged` keys.
fn trials_of(groups: &[Group], paged: &BTreeSet<Key>) -> Vec<Trial> {
    let mut trials = Vec::new();
    for_each_command(groups, |db, spec, args| {
        if trial::can_try(spec, args)
            && spec
                .keys_of(args)
                .any(|key| paged.contains(&(db, key.to_vec())))
        {
            trials.push((db, spec, args.iter().map(|arg| arg.to_vec()).collect()));
        }
    });
    trials
}

/// Visits clients' commands, also those inside ONCE and among the effects of a script.
fn for_each_command(groups: &[Group], mut visit: impl FnMut(Db, &'static Spec, &[&[u8]])) {
    let mut offer = |db, args: &[&[u8]]| {
        let spec = args.first().and_then(|_| command::lookup(args).ok());
        let (spec, args) = command::unwrapped(spec.filter(|spec| spec.accepts(args.len()))?, args);
        spec.accepts(args.len()).then(|| visit(db, spec, args))?;
        command::selected(spec, args)
    };
    for group in groups.iter().filter(|group| !group.is_internal()) {
        let (mut commands, mut args, mut db) = (group.commands(), Vec::new(), group.db);
        while let Ok(true) = commands.next_into(&mut args) {
            let [SCRIPT_EFFECTS, _, mut effects, ..] = args[..] else {
                db = offer(db, &args).unwrap_or(db);
                continue;
            };
            while let Some(effect) = ScriptEffect::decode(&mut effects) {
                if let ScriptEffect::Command { db, args, .. } = effect {
                    offer(db, &args);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::level::FEATURE_LEVEL;
    use kvd_core::storage::{Budget, Caps, Feed, MemoryEngine, Read as _};

    use super::*;
    use crate::env::Threads;
    use crate::raft::apply::entries::executor::Executor;
    use crate::raft::fixtures::{group, stamp, stamped};

    /// Over a slow engine and without a cache, so that only what is pinned stays in the table.
    fn executor() -> Executor {
        let store = Store::new(Arc::new(MemoryEngine::new().with_slow_reads()));
        Executor::new(Arc::new(store.with_cache(0))).unwrap()
    }

    /// It is stamped `index` seconds.
    fn entry_of(index: u64, lines: impl IntoIterator<Item = impl AsRef<str>>) -> Entry {
        let batch = |line: &str| group(&line.split(' ').collect::<Vec<_>>());
        let groups: Vec<_> = lines.into_iter().map(|line| batch(line.as_ref())).collect();
        stamped(index, stamp(FEATURE_LEVEL, 1000 * index), &groups)
    }

    async fn fetch(store: &Arc<Store>, entry: &Entry) -> Vec<Fetched> {
        Fetcher::new(store.clone())
            .for_entries(&Threads, vec![(entry, true)], Some(ExpiryFloor::default()))
            .await
    }

    #[tokio::test]
    async fn apply_finds_records_pages_absent_keys_and_due_keys_in_the_table() {
        let pad = "x".repeat(300);
        let lines = |count, template: &str| -> Vec<String> {
            (0..count)
                .map(|n: usize| {
                    template
                        .replace('#', &(n * 500 / count).to_string())
                        .replace('_', &pad)
                })
                .collect()
        };
        let large = format!("SET k# {}", "x".repeat(20_000));
        for (fill, change) in [
            (&large[..], "EXPIRE k# 99"),
            ("SET k# 1", "INCR new#"),
            ("HSET h f# _", "HSET h f# _"),
            ("ZADD z # #_", "ZINCRBY z 0.5 #_"),
            ("HSET d# t #_", "HSET d# t #_y"),
            ("SET k# 1 PX 500", "GET none"),
        ] {
            let mut misses = Vec::new();
            for fetches in [false, true] {
                let mut executor = executor();
                let store = executor.store().clone();
                let filling = [
                    entry_of(1, ["FT.CREATE i PREFIX 1 d SCHEMA t TAG"]),
                    entry_of(2, lines(500, fill)),
                ];
                executor.apply(filling.iter()).unwrap();
                store.sync().unwrap();
                let entry = entry_of(3, lines(100, change));
                let fetched = if fetches {
                    fetch(&store, &entry).await
                } else {
                    Vec::new()
                };
                store.tend().unwrap();
                let before = store.cache_counts().misses;
                executor.apply([&entry].into_iter()).unwrap();
                misses.push(store.cache_counts().misses - before);
                drop(fetched);
                store.sync().unwrap();
                assert_eq!(store.cache_counts().bytes, 0, "{change}");
            }
            assert!(10 * misses[1] < misses[0], "{change}: {misses:?}");
        }
    }

    #[tokio::test]
    async fn the_short_values_of_a_script_are_fetched_and_those_of_a_removal_are_not() {
        let mut executor = executor();
        let store = executor.store().clone();
        let lines = [("a", 2000), ("b", 25_000), ("long", 100_000)]
            .map(|(key, len)| format!("SET {key} {}", "x".repeat(len)));
        executor.apply([entry_of(1, lines)].iter()).unwrap();
        store.sync().unwrap();
        for (line, expected) in [
            ("EVAL return 3 a b long", [true, true, false]),
            ("DEL a b long", [false; 3]),
        ] {
            let fetched = fetch(&store, &entry_of(2, [line])).await;
            store.tend().unwrap();
            let read = store.read().unwrap();
            let view = View::new(&read, 0, 0).unwrap();
            let is_in_table =
                |key: &str| allowance::from_table(|| view.get_string(key.as_bytes())).is_ok();
            assert_eq!(["a", "b", "long"].map(is_in_table), expected, "{line}");
            drop((read, fetched));
            store.sync().unwrap();
        }
    }

    #[tokio::test]
    async fn a_search_for_expiring_keys_serves_later_entries_unless_it_reaches_its_limit() {
        let mut executor = executor();
        let lines = [
            "SET a 1 PXAT 2010",
            "SET b 1 PXAT 2020",
            "SET c 1 PXAT 2070",
        ];
        executor.apply([entry_of(1, lines)].iter()).unwrap();
        let search = async |fetcher: &Fetcher, time_ms, limit| {
            let keys = fetcher.expiring_keys(&Threads, ExpiryFloor::default(), time_ms, limit);
            let names = keys.await.into_iter().flat_map(|(_, name)| name);
            String::from_utf8(names.collect()).unwrap()
        };

        let fetcher = Fetcher::new(executor.store().clone());
        assert_eq!(search(&fetcher, 2000, 10).await, "ab");
        assert_eq!(search(&fetcher, 2049, 10).await, "");
        assert_eq!(search(&fetcher, 2050, 10).await, "abc");
        // Replicated time was reset.
        assert_eq!(search(&fetcher, 2000, 10).await, "ab");

        let fetcher = Fetcher::new(executor.store().clone());
        assert_eq!(search(&fetcher, 2015, 2).await, "a");
        assert_eq!(search(&fetcher, 2025, 2).await, "ab");
    }

    #[tokio::test]
    async fn a_backlog_of_short_commands_on_large_values_is_fetched_in_windows_that_fit() {
        let mut executor = executor();
        let store = executor.store().clone();
        let value = "x".repeat(4000);
        let filling = entry_of(1, (0..4000).map(|n| format!("SET k{n} {value}")));
        executor.apply([&filling].into_iter()).unwrap();
        store.sync().unwrap();
        store.set_budget(Budget {
            total: usize::MAX,
            cache: 0,
            unflushed: 8 << 20,
        });
        store.tend().unwrap();
        let mut backlog = (0..4000).map(|n| entry_of(2 + n, [format!("SETNX k{n} 1")]));
        let (fetcher, mut misses, mut windows) = (Fetcher::new(store.clone()), 0, 0);
        while let Some(first) = backlog.next() {
            let more = fetcher.window_bytes() / proposal_bytes(&first);
            let mut window = vec![first];
            window.extend(backlog.by_ref().take(more));
            let entries = window.iter().map(|entry| (entry, true)).collect();
            let _fetched = fetcher.for_entries(&Threads, entries, None).await;
            let before = store.cache_counts().misses;
            executor.apply(window.iter()).unwrap();
            misses += store.cache_counts().misses - before;
            windows += 1;
        }
        assert!(misses < 400 && windows < 40, "{misses} in {windows}");
    }

    #[tokio::test]
    async fn a_reader_can_fetch_while_a_replacement_waits_for_its_view() {
        struct Empty;
        impl Feed for Empty {
            fn next(&mut self, _: &mut dyn FnMut(&[u8], &[u8])) -> kvd_core::storage::Result<bool> {
                Ok(false)
            }
        }
        let engine = MemoryEngine::with_caps(Caps::DURABLE).with_slow_reads();
        let store = Arc::new(Store::new(Arc::new(engine)));
        let (view, replaced) = (store.read().unwrap(), store.clone());
        let replace = env::blocking(&Threads, move || {
            replaced.replace(&mut Empty, &Mark::default())
        });
        let read = async {
            while !fetch(&store, &entry_of(1, ["GET k"])).await.is_empty() {}
            drop(view);
        };
        assert!(matches!(tokio::join!(replace, read).0, Some(Ok(()))));
    }

    #[tokio::test]
    async fn a_fetched_absence_hides_no_key_from_an_older_reader() {
        let mut executor = executor();
        let store = executor.store().clone();
        executor.apply([entry_of(1, ["SET k 1"])].iter()).unwrap();
        let older = store.read().unwrap();
        executor.apply([entry_of(2, ["DEL k"])].iter()).unwrap();
        let _fetched = fetch(&store, &entry_of(3, ["GET k"])).await;
        let record = encoding::record_key(executor.state().unwrap().epoch, b"k").into_vec();
        assert!(older.get(&record, &mut |_| {}).unwrap());
        assert!(!store.latest().get(&record, &mut |_| {}).unwrap());
    }
}
