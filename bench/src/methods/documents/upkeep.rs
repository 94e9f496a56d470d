//! What an index costs the writes.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::{ITEM_INDEX, Store};
use crate::load::driver::Schedule;
use crate::random::{Random, Zipf};
use crate::report::Outcome;
use crate::report::table::grouped;
use crate::resp;
use crate::rows::Row;
use crate::sample::Sample;
use crate::setup::Setup;
use crate::systems::Profile;
use crate::turn::{self, Extent};
use crate::work::Requests::Command;
use crate::work::Work;

const TEXT_INDEX: &str = "FT.CREATE texts PREFIX 1 text: SCHEMA body TEXT";
const WORDS: usize = 150;
const VOCABULARY: u64 = 50_000;

/// There is one text for this many of the run's keys.
const KEYS_PER_TEXT: u64 = 50;

/// The rate of the other clients' writes during a fill, per second.
const WRITE_RATE: f64 = 1000.0;

/// Each HSET gives an existing hash a new tag and a new number.
pub(super) fn hashes(row: &Row, pipeline: u32, setup: &Setup) -> Result<Outcome> {
    let command = "HSET item:__rand_int__ owner u__rand_int__ price __rand_int__";
    let work = Work::write(Command(command))
        .tenth_of_keys()
        .pipeline(pipeline);
    let take = |index: Option<&str>| {
        let mut store = Store::start(Profile::Default, setup)?;
        index.map(|index| store.call(index)).transpose()?;
        store.load_items(work.keys(setup.sizes.keys))?;
        let extent = Extent::Time(setup.sizes.short);
        turn::take(&mut store.system, &work, &extent, setup)
    };
    let (ours, theirs) = (take(Some(ITEM_INDEX))?, take(None)?);
    Ok(Outcome::of_rates(
        row,
        &ours.rates,
        (format!("{}, indexed", ours.name), ours.sample),
        (theirs.name, theirs.sample),
    ))
}

/// The figure is the node's whole CPU time per new text, in milliseconds.
pub(super) fn text(row: &Row, setup: &Setup) -> Result<Outcome> {
    let mut store = Store::start(Profile::Default, setup)?;
    store.call(TEXT_INDEX)?;
    let count = setup.sizes.keys / KEYS_PER_TEXT;
    let sample = store.load(0..count, put_text)?;
    store.expect("texts", "*", count)?;
    let figures = vec![sample.cpu_us / 1000.0];
    let side = (format!("{}: load", store.system.name), sample);
    Ok(Outcome::new(row, figures, vec![side]))
}

/// Words are drawn as in a language: few are frequent, and most are rare.
fn put_text(out: &mut Vec<u8>, number: u64) {
    let (zipf, mut random) = (Zipf::new(VOCABULARY), Random(number << 16));
    let words: Vec<String> = (0..WORDS)
        .map(|_| {
            let mut letters = Random(zipf.sample(&mut random));
            (0..4 + letters.below(6))
                .map(|_| char::from(b'a' + letters.below(26) as u8))
                .collect()
        })
        .collect();
    let args = ["HSET", &format!("text:{number}"), "body", &words.join(" ")];
    resp::put(out, args.map(str::as_bytes));
}

/// Fills an index of items and then one of texts. The figure is the p99 of the worst second.
pub(super) fn fill(row: &Row, setup: &Setup) -> Result<Outcome> {
    let (items, texts) = (setup.sizes.keys, setup.sizes.keys / KEYS_PER_TEXT);
    let mut store = Store::start(Profile::Default, setup)?;
    store.load_items(items)?;
    store.load(0..texts, put_text)?;
    let mut outcome = Outcome::new(row, vec![0.0], Vec::new());
    let second = Schedule::open(WRITE_RATE, setup.sizes.short.min(Duration::from_secs(1)));
    for (name, index, count) in [("items", ITEM_INDEX, items), ("texts", TEXT_INDEX, texts)] {
        let (began, mut seconds) = (Instant::now(), Vec::new());
        store.call(index)?;
        while seconds.is_empty() || is_filling(&mut store, name)? {
            seconds.push(store.system.set_on_schedule(second, setup)?);
        }
        let worst = seconds.iter().map(|load| load.p99_ms).fold(0.0, f64::max);
        let sample = Sample::median_of(&seconds);
        outcome.figures[0] = outcome.figures[0].max(worst);
        outcome.notes.push(format!(
            "{} {name} in {:.0?}; p99 {:.1} ms in the median second, {worst:.1} in the worst",
            grouped(count as f64),
            began.elapsed(),
            sample.p99_ms
        ));
        store.expect(name, "*", count)?;
    }
    Ok(outcome)
}

fn is_filling(store: &mut Store, index: &str) -> Result<bool> {
    match store.call(&format!("FT.SEARCH {index} * LIMIT 0 0 TIMEOUT 1")) {
        Err(error) if error.root_cause().to_string().starts_with("TRYAGAIN") => Ok(true),
        other => other.map(|()| false),
    }
}
