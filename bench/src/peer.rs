//! Chooses the faster of Redis and Valkey as the peer.

use anyhow::Result;

use crate::load;
use crate::programs::{self, REDIS, VALKEY};
use crate::report::table::grouped;
use crate::sample::median;
use crate::setup::Setup;
use crate::systems::Redis;
use crate::work::Work;

/// The trial's workloads. Each sends the run's number of keys, divided by the second field.
const TRIAL: [(Work, u64); 3] = [
    (Work::SET.pipeline(16), 10),
    (Work::GET.pipeline(16), 5),
    (Work::SET, 100),
];

/// The peer's executable, and the reason for the choice.
pub(crate) fn choose(setup: &Setup) -> Result<(&'static str, String)> {
    if !programs::is_installed(VALKEY) {
        return Ok((REDIS, format!("{VALKEY} is not installed")));
    }
    eprintln!("comparing {REDIS} with {VALKEY}");
    let mut scores = [Vec::new(), Vec::new()];
    for _ in 0..setup.sizes.rounds {
        scores[0].push(score(REDIS, setup)?);
        scores[1].push(score(VALKEY, setup)?);
    }
    let [redis, valkey] = scores.map(|scores| median(&scores));
    let reason = format!(
        "trial: Redis {}/s, Valkey {}/s",
        grouped(redis),
        grouped(valkey)
    );
    Ok((if valkey > redis { VALKEY } else { REDIS }, reason))
}

/// The control's executable. It mostly waits for its syncs, so it needs no trial.
pub(crate) fn control(named: Option<&str>) -> &str {
    match named {
        Some(program) => program,
        None if programs::is_installed(VALKEY) => VALKEY,
        None => REDIS,
    }
}

/// The geometric mean of the trial's rates on a new server.
fn score(program: &str, setup: &Setup) -> Result<f64> {
    let server = Redis::start(program, Some("always"), &setup.dir)?;
    let mut product = 1.0;
    for (work, divisor) in TRIAL {
        let count = (setup.sizes.keys / divisor).max(5000);
        product *= load::send(server.port(), &work.tenth_of_keys(), 0, count, setup)?.rate();
    }
    Ok(product.powf(1.0 / TRIAL.len() as f64))
}
