//! The time of queries that cover much of an index, for one client.

use std::time::Instant;

use anyhow::Result;

use super::queries::{packed, tenth_nearest, unit};
use super::{BUDGET_MIB, Store};
use crate::random::{Random, Zipf};
use crate::report::Outcome;
use crate::resp;
use crate::rows::Row;
use crate::sample::median;
use crate::setup::Setup;
use crate::systems::Profile;

const QUERIES: u64 = 25;

/// A full cache admits few misses, so it takes this many queries to hold the codes.
const WARMING_QUERIES: u64 = 60;

/// An aggregation with these steps, on hashes with 50 distinct tags.
pub(super) fn aggregation(row: &Row, steps: &str, setup: &Setup) -> Result<Outcome> {
    let mut store = Store::start(Profile::Default, setup)?;
    store.call("FT.CREATE i SCHEMA t TAG SORTABLE n NUMERIC")?;
    store.load(0..setup.sizes.keys / 2, |out, number| {
        let (text, tag) = (number.to_string(), format!("t{}", number % 50));
        resp::put(
            out,
            ["HSET", &text, "t", &tag, "n", &text].map(str::as_bytes),
        );
    })?;
    timed(row, |_| store.call(&format!("FT.AGGREGATE i * {steps}")))
}

/// A search in texts of 25 words. `w1` is the most common word.
pub(super) fn words(row: &Row, query: &str, setup: &Setup) -> Result<Outcome> {
    let (mut store, zipf) = (Store::start(Profile::Default, setup)?, Zipf::new(20_000));
    store.call("FT.CREATE i SCHEMA t TEXT")?;
    store.load(0..setup.sizes.keys / 10, |out, number| {
        let mut random = Random(number << 16);
        let words = [(); 25].map(|()| format!("w{}", zipf.rank(&mut random)));
        resp::put(
            out,
            ["HSET", &number.to_string(), "t", &words.join(" ")].map(str::as_bytes),
        );
    })?;
    let search = ["FT.SEARCH", "i", query, "LIMIT", "0"];
    let matches = store.client.call(&[&search[..], &["0"]].concat())?;
    let outcome = timed(row, |_| store.client.call(&[&search[..], &["10"]].concat()))?;
    Ok(outcome.with_note(format!("{} matches", matches.unwrap_or_default())))
}

/// The vectors are random, so their recall would say nothing about embeddings.
pub(super) fn approximate(row: &Row, is_large: bool, setup: &Setup) -> Result<Outcome> {
    let (count, dimensions, profile) = match is_large {
        true => (setup.sizes.keys, 384, Profile::Budget(BUDGET_MIB)),
        false => (setup.sizes.keys / 10, 768, Profile::Default),
    };
    let mut store = Store::start(profile, setup)?;
    store.call("CONFIG SET approximate-hnsw yes")?;
    store.call(&format!(
        "FT.CREATE vectors SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM {dimensions} \
         DISTANCE_METRIC COSINE"
    ))?;
    store.load(0..count, |out, number| {
        let vector = packed(&unit(number, dimensions));
        resp::put(out, [b"HSET", number.to_string().as_bytes(), b"v", &vector]);
    })?;
    for query in 0..WARMING_QUERIES {
        tenth_nearest(&mut store, &unit(count + QUERIES + query, dimensions))?;
    }
    timed(row, |query| {
        tenth_nearest(&mut store, &unit(count + query, dimensions))
    })
}

/// The figure is the median in milliseconds.
fn timed<T>(row: &Row, mut query: impl FnMut(u64) -> Result<T>) -> Result<Outcome> {
    let mut times = Vec::new();
    for number in 0..QUERIES {
        let began = Instant::now();
        query(number)?;
        times.push(began.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(Outcome::new(row, vec![median(&times)], Vec::new()))
}
