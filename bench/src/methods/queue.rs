//! Whether a queue slows down with age, as it would if pops had to skip deleted entries.

use std::time::Instant;

use anyhow::{Result, ensure};

use crate::report::Outcome;
use crate::report::table::grouped;
use crate::rows::Row;
use crate::setup::Setup;
use crate::systems::Kvd;

/// The run is timed in this many equal parts.
const PARTS: u64 = 10;

/// Commands in flight.
const PIPELINE: usize = 2000;

/// Pushes and pops through one list, and compares the rates of the last part and the first.
pub(crate) fn measure(row: &Row, engine: &str, setup: &Setup) -> Result<Outcome> {
    let sizes = setup.sizes;
    // With a backlog, elements reach the engine before they are popped.
    let (backlog, pairs) = (sizes.few, (sizes.many / 2).div_ceil(PARTS));
    let push = |n: u64| format!("RPUSH queue job:{n:012}");
    let kvd = Kvd::start(setup, 1, engine, &[])?;
    let mut client = kvd.leader()?.client()?;
    client.pipeline((0..backlog).map(push), PIPELINE)?;
    kvd.drain()?;
    let mut rates = Vec::new();
    for part in 0..PARTS {
        let first = backlog + part * pairs;
        let commands = (first..first + pairs).flat_map(|n| [push(n), "LPOP queue".to_owned()]);
        let began = Instant::now();
        client.pipeline(commands, PIPELINE)?;
        rates.push(pairs as f64 / began.elapsed().as_secs_f64());
    }
    let head = client.call(&["LINDEX", "queue", "0"])?;
    let expected = format!("job:{:012}", PARTS * pairs);
    ensure!(head == Some(expected), "the queue's head is {head:?}");
    let shown: Vec<String> = rates.iter().copied().map(grouped).collect();
    let note = format!(
        "pairs per second in {PARTS} parts of {pairs}, with a backlog of {backlog}: {}",
        shown.join("; ")
    );
    Ok(Outcome::new(row, vec![rates[rates.len() - 1] / rates[0]], Vec::new()).with_note(note))
}
