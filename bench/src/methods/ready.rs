//! Restart time of a node that was killed under write load.

use std::thread;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::report::Outcome;
use crate::resp;
use crate::rows::Row;
use crate::setup::Setup;
use crate::systems::Kvd;
use crate::template::Template;
use crate::work::{SET, VALUE_BYTES};

/// Kills and restarts one node in each round.
pub(crate) fn measure(row: &Row, setup: &Setup) -> Result<Outcome> {
    let sizes = setup.sizes;
    let mut kvd = Kvd::start(setup, 1, &setup.engine, &[])?;
    kvd.fill(0..sizes.keys)?;
    let (mut figures, mut behind) = (Vec::new(), Vec::new());
    let node = &mut kvd.nodes()[0];
    for round in 0..sizes.rounds {
        let mut writer = node.client()?;
        let keys = sizes.keys;
        thread::scope(|scope| {
            scope.spawn(move || {
                let set = Template::new(SET, VALUE_BYTES);
                // Until the node is killed.
                while writer.fill(&set, 0..keys).is_ok() {}
            });
            // Each round stops at another point of the engine's sync cycle.
            thread::sleep(sizes.short * (5 + round % 5) / 6);
            let info = node.info();
            node.kill();
            let info = info?;
            let durable = info.number("backend_durable_index")?;
            behind.push(info.number("raft_last_log_index")?.saturating_sub(durable));
            anyhow::Ok(())
        })?;
        let began = Instant::now();
        node.spawn()?;
        node.answers(&["GET", &resp::key(0)])?;
        let took = began.elapsed().as_secs_f64();
        ensure!(
            node.client()?.call(&["GET", &resp::key(0)])?.is_some(),
            "the key is gone"
        );
        eprintln!("  round {}: {took:.3} s", round + 1);
        figures.push(took);
    }
    let longest = figures
        .iter()
        .fold(0.0_f64, |longest, took| longest.max(*took));
    let note = format!(
        "{} keys of {VALUE_BYTES} bytes, the longest {longest:.3} s; entries of up to 1000 \
         commands not yet durable in the engine before the kill: {behind:?}",
        sizes.keys
    );
    Ok(Outcome::new(row, figures, Vec::new()).with_note(note))
}
