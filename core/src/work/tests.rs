//! Compares this build's work counts with those of each released level.
//!
//! The records are in `tests/releases/work`, whose README describes their lines.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::command::data::search::{may_index, step};
use crate::command::{self, BoundedRead, Call, Spec};
use crate::keyspace::{Db, Limits, Txn};
use crate::level::{DOCUMENTS_LEVEL, FEATURE_LEVEL, STEPS_LEVEL, WORK_LEVEL};
use crate::resp::Reply;
use crate::resp::parser::{self, Parsed, RequestParser};
use crate::search::{self, IndexBacklog, StepScope};
use crate::storage::fixtures::mark;
use crate::storage::{MemoryEngine, Store};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/releases/work");

/// Stands between a case and its result.
const ARROW: &str = " => ";

// The records depend on these three.
const START_MS: u64 = 1_700_000_000_000;
const SEED: u64 = 0x1234_5678_9abc_def0;
const LIMITS: Limits = Limits {
    key_bytes_max: 1 << 10,
    value_bytes_max: 16 << 20,
};

const DIFFERENCES_SHOWN: usize = 30;

/// The state of one section of a record.
struct Section {
    store: Store,
    level: u16,
    index: u64,
    now_ms: u64,
    db: Db,
    /// What `%KEY` stands for.
    keys: Vec<String>,
    /// What `%KEPT` stands for.
    kept: Vec<u8>,
    last_reply: Reply,
}

impl Section {
    fn new(level: u16) -> Self {
        Section {
            store: Store::new(Arc::new(MemoryEngine::new())),
            level,
            index: 0,
            now_ms: START_MS,
            db: Db::FIRST,
            keys: Vec::new(),
            kept: Vec::new(),
            last_reply: Reply::Null,
        }
    }

    /// Returns the result of a line, if it has one.
    fn run(&mut self, case: &str) -> Option<String> {
        let (first, rest) = case.split_once(' ').unwrap_or((case, ""));
        match first {
            "" | "#" => {}
            "@keys" => self.keys = rest.split(' ').map(str::to_owned).collect(),
            "@level" => self.level = rest.parse().unwrap(),
            "@advance" => self.now_ms += rest.parse::<u64>().unwrap(),
            "@keep" => match &self.last_reply {
                Reply::Bulk(bytes) => self.kept = bytes.to_vec(),
                other => panic!("not a string: {other:?}"),
            },
            "@room" => return Some(self.entry(false, whole_room)),
            "@step" => return Some(self.entry(true, step_index)),
            "@expire" => return Some(self.entry(true, |txn| expire(txn, rest.parse().unwrap()))),
            ">" | "?" => return Some(self.batch_for_each_key(first == ">", rest)),
            _ => panic!("not a case: {case}"),
        }
        None
    }

    fn batch_for_each_key(&mut self, commits: bool, text: &str) -> String {
        if !text.contains("%KEY") {
            return self.batch(commits, text);
        }
        let results: Vec<String> = (self.keys.clone().iter())
            .map(|key| self.batch(commits, &text.replace("%KEY", key)))
            .collect();
        results.join(" ")
    }

    /// Executes a command batch with the calls that apply makes.
    fn batch(&mut self, commits: bool, text: &str) -> String {
        let mut words = split(&expand(text));
        for word in words.iter_mut().filter(|word| *word == b"%KEPT") {
            word.clone_from(&self.kept);
        }
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let bounded = self.bounded_read(&words);
        let mut replies = Vec::new();
        let mut waits = false;
        let units = self.entry(commits, |txn| {
            charged(txn, |txn| {
                for args in words.split(|word| *word == b";") {
                    let spec = command::lookup(args).expect(text);
                    waits |= must_wait(spec, args, txn);
                    replies.push(execute(spec.logged_row().expect(text), args, txn));
                }
            })
        });
        let has_failed = replies.iter().any(Reply::is_error);
        self.last_reply = replies.pop().unwrap();
        let weight = if waits { "w" } else { "" };
        let failure = if has_failed { "!" } else { "" };
        match bounded {
            Some(bounded) if bounded != units.to_string() => {
                format!("{units}{weight}{failure}/{bounded}")
            }
            _ => format!("{units}{weight}{failure}"),
        }
    }

    /// The result of a batch as a step that only reads; `None` if it cannot be one.
    fn bounded_read(&mut self, words: &[&[u8]]) -> Option<String> {
        if self.level < STEPS_LEVEL {
            return None;
        }
        let mut reads = Vec::new();
        for args in words.split(|word| *word == b";") {
            let spec = command::lookup(args).ok()?.logged_row()?;
            if spec.is_write() {
                return None;
            }
            reads.push((spec, Call::new(args, SEED)));
        }
        let mut read = BoundedRead::default();
        let mut stays = true;
        let units = self.entry(false, |txn| {
            charged(txn, |txn| {
                stays = reads.iter().all(|(spec, call)| {
                    let reply =
                        read.run(call, txn, |call, txn| command::run_write(spec, call, txn));
                    reply.unwrap().is_some()
                });
            })
        });
        let cut = if stays { "" } else { "c" };
        Some(format!("{units}{cut}"))
    }

    fn entry<T>(&mut self, commits: bool, run: impl FnOnce(&mut Txn<'_>) -> T) -> T {
        let base = self.store.read().unwrap();
        let mut txn = Txn::new(&base, self.index + 1, self.now_ms, SEED, LIMITS).unwrap();
        if self.index == 0 {
            txn.create_removal_history();
        }
        txn.collect_removals();
        txn.set_level(self.level);
        txn.limit_work();
        txn.select(self.db);
        txn.begin_batch();
        let result = run(&mut txn);
        if commits {
            txn.record_removals().unwrap();
            self.index += 1;
            self.db = txn.db();
            let memtable = txn.end().memtable;
            drop(base);
            self.store.write(memtable, &mark(self.index)).unwrap();
        }
        result
    }
}

fn execute(spec: &Spec, args: &[&[u8]], txn: &mut Txn<'_>) -> Reply {
    let required = command::level_to_run(spec, args);
    if required > txn.level() {
        return command::needs_level(required);
    }
    command::run_write(spec, &Call::new(args, SEED), txn).unwrap()
}

/// Whether an entry that has done its work defers the command.
fn must_wait(spec: &Spec, args: &[&[u8]], txn: &Txn<'_>) -> bool {
    if txn.level() < WORK_LEVEL {
        may_index(spec, args, txn.db(), &txn.view()).unwrap()
    } else {
        !command::is_light(spec, args, txn.db(), &txn.view()).unwrap()
    }
}

/// The units that `run` takes from the entry's room, even if they are more than an entry has.
fn charged(txn: &mut Txn<'_>, run: impl FnOnce(&mut Txn<'_>)) -> u64 {
    let mut room = txn.room();
    room.any = u64::MAX / 2;
    txn.set_room(room);
    run(txn);
    room.any - txn.room().any
}

fn whole_room(txn: &mut Txn<'_>) -> String {
    format!("{} {}", txn.room().any, txn.room().light)
}

fn step_index(txn: &mut Txn<'_>) -> String {
    let units = charged(txn, |txn| {
        assert_eq!(step(txn, StepScope::All).unwrap(), Reply::Ok)
    });
    let backlog = IndexBacklog::read(&txn.view(), txn.level()).unwrap();
    let state = if backlog.needs_step(StepScope::All, u64::MAX) {
        "more"
    } else {
        "done"
    };
    format!("{units} {state}")
}

fn expire(txn: &mut Txn<'_>, max: usize) -> String {
    let expiry = search::remove_due(txn, &Default::default(), max).unwrap();
    let state = if expiry.is_unfinished { "more" } else { "done" };
    format!("{} {state}", expiry.removed)
}

/// Replaces each `<<N|text>>` by N copies of the text, with `#` counting from 1. Inner ones go first.
fn expand(text: &str) -> String {
    let mut text = text.to_owned();
    while let Some((before, rest)) = text.rsplit_once("<<") {
        let (count, rest) = rest.split_once('|').unwrap();
        let (part, after) = rest.split_once(">>").unwrap();
        let count: usize = count.parse().unwrap();
        let copies: String = if part.contains('#') {
            (1..=count)
                .map(|number| part.replace('#', &number.to_string()))
                .collect()
        } else {
            part.repeat(count)
        };
        text = format!("{before}{copies}{after}");
    }
    text
}

/// Splits a line as an inline request of any length.
fn split(line: &str) -> Vec<Vec<u8>> {
    let request = format!("{line}\r\n");
    let mut parser = RequestParser::new(parser::Limits {
        inline_len_max: request.len(),
        ..parser::Limits::default()
    });
    parser.set_authenticated(true);
    match parser.parse(request.as_bytes()) {
        Parsed::Command { args, .. } => args.iter().map(<[u8]>::to_vec).collect(),
        _ => panic!("not a command: {line}"),
    }
}

/// Returns `record` with this build's results.
fn recount(record: &str, level: u16) -> String {
    let mut section = Section::new(level);
    let mut counted = String::new();
    for line in record.lines() {
        let case = line.rsplit_once(ARROW).map_or(line, |(case, _)| case);
        counted += case;
        if case.starts_with("== ") {
            section = Section::new(level);
        } else if let Some(result) = section.run(case) {
            counted += ARROW;
            counted += &result;
        }
        counted.push('\n');
    }
    counted
}

/// The path and the text of each record of a level. Only the newest level may have none.
fn records(level: u16) -> Vec<(PathBuf, String)> {
    let folder = Path::new(FOLDER).join(level.to_string());
    if level == FEATURE_LEVEL && !folder.exists() {
        return Vec::new();
    }
    let mut records = Vec::new();
    for entry in fs::read_dir(folder).expect("each released level has its records") {
        let path = entry.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        records.push((path, text));
    }
    records.sort();
    records
}

#[test]
fn released_levels_count_what_their_releases_counted() {
    let level_to_record = std::env::var("KVD_RECORD_WORK").ok();
    let mut differences = Vec::new();
    for level in DOCUMENTS_LEVEL..=FEATURE_LEVEL {
        for (path, record) in records(level) {
            let counted = recount(&record, level);
            if level_to_record == Some(level.to_string()) {
                fs::write(path, counted).unwrap();
                continue;
            }
            let name = path.file_name().unwrap().display();
            for (number, (was, is)) in (1..).zip(record.lines().zip(counted.lines())) {
                if was != is {
                    differences.push(format!("{level}/{name}:{number}\n- {was}\n+ {is}"));
                }
            }
        }
    }
    assert!(
        differences.is_empty(),
        "{} cases differ from tests/releases/work, so replicas would diverge; keep the old counts \
         at released levels\n{}",
        differences.len(),
        differences[..differences.len().min(DIFFERENCES_SHOWN)].join("\n")
    );
}

#[test]
fn every_command_that_a_released_level_logs_has_a_recorded_count() {
    for level in WORK_LEVEL..=FEATURE_LEVEL {
        let records = records(level);
        let mut missing: BTreeSet<&str> = command::all()
            .filter_map(Spec::logged_row)
            .filter(|spec| spec.feature_level() <= level && !spec.is_query())
            .map(|spec| spec.name)
            .collect();
        for line in records.iter().flat_map(|(_, text)| text.lines()) {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            if let [b">" | b"?", args @ ..] = &words[..]
                && let Ok(spec) = command::lookup(args)
            {
                missing.remove(spec.name);
            }
        }
        assert!(
            missing.is_empty() || records.is_empty(),
            "level {level} has no case for {missing:?}; a new command needs a new level"
        );
    }
}
