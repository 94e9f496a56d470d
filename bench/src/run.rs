//! Runs the rows, one after the other.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::methods::{
    budget, cloud, cold, costs, distant, documents, engine_share, engines, eviction, heavy, import,
    large_reply, larger, latency, many_keys, memory, overload, queue, rates, ready, restore,
    shards, size,
};
use crate::report::Outcome;
use crate::rows::{Many, Method, Row};
use crate::setup::Setup;
use crate::steal::CpuTimes;
use crate::systems::Pool;

/// More CPU steal time than this distorts a row.
const STEAL_PERCENT_MAX: u64 = 10;

/// Longer rows are not repeated, which bounds the run's duration.
const REPEATED_TIME_MAX: Duration = Duration::from_secs(60);

/// Measures the rows in order, and passes on each result at once.
pub(crate) fn rows(rows: &[Row], setup: &Setup, mut each: impl FnMut(&Row, Result<Outcome>)) {
    let (mut pool, mut repeats) = (Pool::default(), setup.sizes.repeats);
    let began = Instant::now();
    for (n, row) in rows.iter().enumerate() {
        let seconds = began.elapsed().as_secs();
        eprintln!("[{}/{}, {seconds} s] {}", n + 1, rows.len(), row.id);
        // Steal time hits alternating builds alike, and repeats would make their run too long.
        let repeats = if row.method.alternates() {
            &mut 0
        } else {
            &mut repeats
        };
        let outcome = undisturbed(repeats, || measure(row, &mut pool, setup));
        if outcome.is_err() {
            // The servers may be in any state.
            pool.clear();
        }
        each(row, outcome);
    }
}

/// Repeats a measurement with much steal time while `repeats` last, and marks it otherwise.
fn undisturbed(repeats: &mut u32, mut measure: impl FnMut() -> Result<Outcome>) -> Result<Outcome> {
    loop {
        let (began, before) = (Instant::now(), CpuTimes::now()?);
        let outcome = measure()?;
        let stolen = CpuTimes::now()?.percent_stolen_since(before);
        if stolen <= STEAL_PERCENT_MAX {
            return Ok(outcome);
        }
        if *repeats == 0 || began.elapsed() > REPEATED_TIME_MAX {
            return Ok(outcome.with_note(format!("{stolen}% CPU steal time")));
        }
        *repeats -= 1;
        eprintln!("  {stolen}% CPU steal time; repeating the row");
    }
}

fn measure(row: &Row, pool: &mut Pool, setup: &Setup) -> Result<Outcome> {
    pool.retain(&row.method.shared());
    match row.method {
        Method::Rates(comparison) => rates::measure(row, &comparison, pool, setup),
        Method::Latency => latency::measure(row, pool, setup),
        Method::Tail(engine) => latency::measure_long(row, engine, setup),
        Method::EngineShare(engine) => engine_share::measure(row, engine, setup),
        Method::Memory => memory::measure(row, setup),
        Method::Resident(baseline) => memory::measure_with_defaults(row, baseline, setup),
        Method::Many(Many::Load, baseline) => many_keys::measure_load(row, baseline, pool, setup),
        Method::Many(Many::WorstSecond, _) => many_keys::measure_worst_second(row, pool, setup),
        Method::Many(Many::Ready, baseline) => ready::measure_many(row, baseline, pool, setup),
        Method::Larger(engine) => larger::measure(row, engine, setup),
        Method::Cold(nodes, engine) => cold::measure(row, nodes, engine, setup),
        Method::Cloud(nodes, figure, baseline) => {
            cloud::measure(row, nodes, figure, baseline, setup)
        }
        Method::Engine(nodes, engine) => engines::measure(row, nodes, engine, setup),
        Method::Distant(load) => distant::measure(row, load, pool, setup),
        Method::Overload(command) => overload::measure(row, command, setup),
        Method::Heavy(load) => heavy::measure(row, load, setup),
        Method::LargeReply => large_reply::measure(row, setup),
        Method::Budget(value_bytes) => budget::measure(row, value_bytes, setup),
        Method::Ready => ready::measure(row, setup),
        Method::Size(collection) => size::measure(row, collection, setup),
        Method::Queue(engine) => queue::measure(row, engine, setup),
        Method::Restore => restore::measure(row, setup),
        Method::Rebalance(members, figure) => shards::rebalance(row, members, figure, setup),
        Method::ShardsCpu => shards::cpu(row, setup),
        Method::Documents(figure) => documents::measure(row, figure, setup),
        Method::Eviction(figure) => eviction::measure(row, figure, setup),
        Method::Costs(kind, baseline) => costs::measure(row, kind, baseline, setup),
        Method::Import => import::measure(row, setup),
    }
}
