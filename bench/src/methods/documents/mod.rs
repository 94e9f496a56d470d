//! The cost of keeping search indexes, and of their queries.

mod queries;
mod scans;
mod upkeep;

use std::ops::Range;

use anyhow::{Result, ensure};

use crate::random::Random;
use crate::report::Outcome;
use crate::resp::{self, Client};
use crate::rows::Row;
use crate::sample::Sample;
use crate::setup::Setup;
use crate::systems::{Profile, Spec, System};
use crate::usage::Usage;
use crate::work::Route;

pub(crate) const BUDGET_MIB: u64 = 256;

/// What is measured.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Figure {
    /// The rate of indexed HSETs at this depth of pipeline, against that without an index.
    Hashes(u32),
    /// The CPU time of indexing a text.
    Text,
    /// The latency of other writes during a fill.
    Fill,
    /// Peak memory under `--maxmemory`.
    Budget,
    /// The rate of a selective query, against that on a tenth of the documents.
    Tag,
    /// The time of a KNN query on vectors of this many floats, against a plain loop's.
    Nearest(usize),
    /// The time of an aggregation with these steps.
    Aggregation(&'static str),
    /// The time of this query in texts.
    Words(&'static str),
    /// The time of an approximate KNN query. A large index exceeds the budget.
    Approximate { is_large: bool },
}

const ITEM_INDEX: &str = "FT.CREATE items PREFIX 1 item: SCHEMA owner TAG price NUMERIC";

/// Each owner has this many items.
const ITEMS_PER_OWNER: u64 = 10;

pub(crate) fn measure(row: &Row, figure: Figure, setup: &Setup) -> Result<Outcome> {
    match figure {
        Figure::Hashes(pipeline) => upkeep::hashes(row, pipeline, setup),
        Figure::Text => upkeep::text(row, setup),
        Figure::Fill => upkeep::fill(row, setup),
        Figure::Budget => queries::budget(row, setup),
        Figure::Aggregation(steps) => scans::aggregation(row, steps, setup),
        Figure::Words(query) => scans::words(row, query, setup),
        Figure::Approximate { is_large } => scans::approximate(row, is_large, setup),
        Figure::Tag => queries::tag(row, setup),
        Figure::Nearest(dimensions) => queries::nearest(row, dimensions, setup),
    }
}

/// One node that starts empty.
struct Store {
    system: System,
    port: u16,
    client: Client,
}

impl Store {
    fn start(profile: Profile, setup: &Setup) -> Result<Self> {
        let system = System::start(Spec::kvd(1, profile).empty(), setup)?;
        let port = system.port(Route::Leader)?;
        Ok(Store {
            system,
            port,
            client: Client::connect(port)?,
        })
    }

    /// Sends a command. Spaces separate its arguments.
    fn call(&mut self, command: &str) -> Result<()> {
        let args: Vec<&str> = command.split(' ').collect();
        self.client.call(&args).map(drop)
    }

    /// Fails unless `query` has this many matches.
    fn expect(&mut self, index: &str, query: &str, matches: u64) -> Result<()> {
        let command = format!("FT.SEARCH {index} {query} LIMIT 0 0");
        let found = self.client.number(&command)?;
        ensure!(found == matches, "{command} found {found}, not {matches}");
        Ok(())
    }

    /// Sends the command that `put` appends for each number. The rate counts until the last reply,
    /// and the cost until the node has settled.
    fn load(&mut self, numbers: Range<u64>, put: impl Fn(&mut Vec<u8>, u64)) -> Result<Sample> {
        let (processes, count) = (self.system.processes(), numbers.end - numbers.start);
        let (before, began) = (Usage::of_all(&processes)?, std::time::Instant::now());
        self.client.fill_with(numbers, put)?;
        let mut sample = Sample::of_rate(count as f64 / began.elapsed().as_secs_f64());
        self.system.settle()?;
        sample.set_cost(Usage::of_all(&processes)? - before, count);
        sample.set_memory(&processes)?;
        Ok(sample)
    }

    /// Loads `count` hashes. The items of one owner are spread over the whole load.
    fn load_items(&mut self, count: u64) -> Result<Sample> {
        self.load(0..count, |out, number| {
            let (key, owner) = (format!("item:{number:012}"), number % owners(count));
            let (owner, price) = (format!("u{owner:012}"), Random(number).below(1_000_000));
            let args = ["HSET", &key, "owner", &owner, "price", &price.to_string()];
            resp::put(out, args.map(str::as_bytes));
        })
    }
}

fn owners(items: u64) -> u64 {
    items / ITEMS_PER_OWNER
}
