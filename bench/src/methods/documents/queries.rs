//! The speed of queries, and the memory of a node that serves them.

use std::hint::black_box;
use std::time::Instant;

use anyhow::{Result, ensure};

use super::{BUDGET_MIB, ITEM_INDEX, ITEMS_PER_OWNER, Store, owners};
use crate::load::driver::Schedule;
use crate::load::pipeline;
use crate::random::Random;
use crate::report::Outcome;
use crate::report::table::grouped;
use crate::resp;
use crate::rows::Row;
use crate::sample::{Sample, median};
use crate::setup::Setup;
use crate::systems::Profile;
use crate::template::Template;
use crate::usage::{self, Usage};
use crate::work::Work;

/// A budget whose read cache holds all vectors.
const VECTORS_BUDGET_MIB: u64 = 4096;

/// KNN queries per round. One more warms the cache.
const NEAREST_QUERIES: u32 = 5;

pub(super) fn tag(row: &Row, setup: &Setup) -> Result<Outcome> {
    let side = |items: u64| {
        let mut store = Store::start(Profile::Default, setup)?;
        store.call(ITEM_INDEX)?;
        store.load_items(items)?;
        let (rates, sample) = query_owners(&mut store, items, setup)?;
        let name = format!("{}: {} items", store.system.name, grouped(items as f64));
        anyhow::Ok((rates, (name, sample)))
    };
    let ((rates, ours), (_, theirs)) = (side(setup.sizes.keys)?, side(setup.sizes.keys / 10)?);
    Ok(Outcome::of_rates(row, &rates, ours, theirs))
}

/// The figure is the peak resident memory in MiB, over the load and the queries.
pub(super) fn budget(row: &Row, setup: &Setup) -> Result<Outcome> {
    let (mut store, items) = (
        Store::start(Profile::Budget(BUDGET_MIB), setup)?,
        setup.sizes.keys,
    );
    store.call(ITEM_INDEX)?;
    let load = store.load_items(items)?;
    let (_, queries) = query_owners(&mut store, items, setup)?;
    // A query that matches every document needs the most memory.
    store.expect("items", "@price:[0,+inf]", items)?;
    let peak_mib = usage::peak_resident_bytes(&store.system.processes())? >> 20;
    let [load, queries] = [load.rate, queries.rate].map(grouped);
    let note = format!("per second: load {load}, TAG queries {queries}");
    Ok(Outcome::new(row, vec![peak_mib as f64], Vec::new()).with_note(note))
}

/// Asks for the items of random owners, and returns the rate of each round after a warm-up.
fn query_owners(store: &mut Store, items: u64, setup: &Setup) -> Result<(Vec<f64>, Sample)> {
    store.expect("items", "@owner:{u000000000001}", ITEMS_PER_OWNER)?;
    let template = Template::new("FT.SEARCH items @owner:{u__rand_int__}", 0);
    let (processes, mut loads) = (store.system.processes(), Vec::new());
    let before = Usage::of_all(&processes)?;
    for round in 0..=u64::from(setup.sizes.rounds) {
        let (template, schedule) = (template.clone(), Schedule::timed(setup.sizes.short));
        let put = move |out: &mut Vec<u8>, index| {
            template.put(out, Random((round << 48) + index).below(owners(items)));
        };
        loads.push(pipeline::run(store.port, &Work::GET, schedule, put)?);
    }
    let mut sample = Sample::median_of(&loads[1..]);
    let count = loads.iter().map(|load| load.count).sum();
    sample.set_cost(Usage::of_all(&processes)? - before, count);
    sample.set_memory(&processes)?;
    Ok((loads[1..].iter().map(|load| load.rate()).collect(), sample))
}

/// One client's queries take turns with a loop over the same vectors in this process.
pub(super) fn nearest(row: &Row, dimensions: usize, setup: &Setup) -> Result<Outcome> {
    let count = setup.sizes.keys / 10;
    let all: Vec<f32> = (0..count).flat_map(|n| unit(n, dimensions)).collect();
    let mut store = Store::start(Profile::Budget(VECTORS_BUDGET_MIB), setup)?;
    store.call(&format!(
        "FT.CREATE vectors SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM {dimensions} \
         DISTANCE_METRIC COSINE"
    ))?;
    let load = store.load(0..count, |out, number| {
        let vector = packed(&all[number as usize * dimensions..][..dimensions]);
        resp::put(out, [b"HSET", number.to_string().as_bytes(), b"v", &vector]);
    })?;
    let (mut figures, mut times) = (Vec::new(), Vec::new());
    for round in 0..=setup.sizes.rounds {
        let (mut ours, mut plain) = (0.0, 0.0);
        for query in 0..if round == 0 { 1 } else { NEAREST_QUERIES } {
            let probe = unit(count + u64::from(round * 100 + query), dimensions);
            let began = Instant::now();
            let found = tenth_nearest(&mut store, &probe)?;
            let between = Instant::now();
            let expected = plain_tenth_nearest(black_box(&all), &probe);
            plain += between.elapsed().as_secs_f64();
            ours += (between - began).as_secs_f64();
            ensure!(found == Some(expected.to_string()), "kvd found {found:?}");
        }
        if round > 0 {
            figures.push(ours / plain);
            times.push(ours * 1000.0 / f64::from(NEAREST_QUERIES));
        }
    }
    let note = format!(
        "{:.0} ms per query; {} vectors loaded per second",
        median(&times),
        grouped(load.rate)
    );
    Ok(Outcome::new(row, figures, Vec::new()).with_note(note))
}

/// The key of the last result.
pub(super) fn tenth_nearest(store: &mut Store, probe: &[f32]) -> Result<Option<String>> {
    let words = "FT.SEARCH|vectors|*=>[KNN 10 @v $p AS d]|NOCONTENT|SORTBY|d|DIALECT|2|PARAMS|2|p";
    let probe = packed(probe);
    let args: Vec<&[u8]> = (words.split('|').map(str::as_bytes))
        .chain([&probe[..]])
        .collect();
    store.client.call_bytes(&args)
}

/// The vectors have length 1, so the largest products are the smallest distances.
fn plain_tenth_nearest(all: &[f32], probe: &[f32]) -> usize {
    let mut best = [(f32::MIN, 0); 10];
    for (number, vector) in all.chunks_exact(probe.len()).enumerate() {
        let mut sums = [0.0_f32; 16];
        for (left, right) in (vector.as_chunks::<16>().0.iter()).zip(probe.as_chunks::<16>().0) {
            for lane in 0..16 {
                sums[lane] += left[lane] * right[lane];
            }
        }
        let product: f32 = sums.iter().sum();
        if product > best[0].0 {
            best[0] = (product, number);
            best.sort_by(|left, right| left.0.total_cmp(&right.0));
        }
    }
    best[0].1
}

/// A random vector of length 1.
pub(super) fn unit(seed: u64, dimensions: usize) -> Vec<f32> {
    let mut random = Random(Random(seed).below(u64::MAX));
    let numbers: Vec<f32> = (0..dimensions)
        .map(|_| random.below(1 << 20) as f32 - (1 << 19) as f32)
        .collect();
    let length = numbers.iter().map(|x| x * x).sum::<f32>().sqrt();
    numbers.iter().map(|number| number / length).collect()
}

pub(super) fn packed(vector: &[f32]) -> Vec<u8> {
    vector.iter().flat_map(|x| x.to_le_bytes()).collect()
}
