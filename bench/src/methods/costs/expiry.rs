//! The cost of removing keys that expire in the same millisecond.

use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};

use super::subject::Subject;
use super::{KVD, clock, outcome};
use crate::report::Outcome;
use crate::report::costs::{FormCost, SizeCost};
use crate::resp::Client;
use crate::rows::Row;
use crate::setup::Setup;
use crate::systems::Spec;
use crate::template::Template;
use crate::usage::field;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REMOVAL_TIME_MAX: Duration = Duration::from_secs(600);

/// Measures 10,000 keys and a million, at the default `--keys`.
pub(super) fn measure(row: &Row, baseline: Spec, setup: &Setup) -> Result<Outcome> {
    let mut sizes = Vec::new();
    let mut notes = Vec::new();
    for divisor in [1000, 10] {
        let size = setup.sizes.many.div_ceil(divisor);
        let (ours_us, our_wait) = expire(KVD, size, setup)?;
        let (theirs_us, their_wait) = expire(baseline, size, setup)?;
        sizes.push(SizeCost {
            size,
            ours_us,
            theirs_us,
            written_bytes: None,
        });
        notes.push(format!("among {size} keys the slowest INCR took {our_wait:.1?}, and {their_wait:.1?} on the peer"));
    }
    let cost = FormCost {
        name: "a key expires".to_owned(),
        target: None,
        sizes,
    };
    Ok(outcome(row, vec![cost], notes))
}

/// Returns the CPU time per key in microseconds, and the longest wait of an INCR.
fn expire(spec: Spec, keys: u64, setup: &Setup) -> Result<(f64, Duration)> {
    let subject = Subject::start(spec, keys, setup)?;
    let mut client = Client::connect(subject.port)?;
    // A load without TTLs shows how far ahead the deadline must be.
    let began = Instant::now();
    client.fill(&Template::new("SET key:__rand_int__ v", 0), 0..keys)?;
    subject.await_checkpoint()?;
    let deadline = SystemTime::now() + began.elapsed() * 4 + setup.sizes.short;
    let deadline_ms = deadline.duration_since(UNIX_EPOCH)?.as_millis();
    let set = format!("SET key:__rand_int__ v PXAT {deadline_ms}");
    client.fill(&Template::new(&set, 0), 0..keys)?;
    subject.await_checkpoint()?;
    let remaining = deadline
        .duration_since(SystemTime::now())
        .context("the keys expired while they were loaded")?;
    thread::sleep(remaining.saturating_sub(POLL_INTERVAL));

    let before = clock::cpu_time(subject.process)?;
    let began = Instant::now();
    let mut longest_wait = Duration::ZERO;
    while expired_keys(&mut client)? < keys {
        ensure!(
            began.elapsed() < REMOVAL_TIME_MAX,
            "timed out waiting for the keys to expire"
        );
        thread::sleep(POLL_INTERVAL);
        let sent = Instant::now();
        client.call(&["INCR", "counter"])?;
        longest_wait = longest_wait.max(sent.elapsed());
    }
    let cpu = clock::cpu_time(subject.process)? - before;
    Ok((cpu.as_secs_f64() * 1e6 / keys as f64, longest_wait))
}

fn expired_keys(client: &mut Client) -> Result<u64> {
    let info = client.call(&["INFO", "stats"])?.unwrap_or_default();
    Ok(field(&info, "expired_keys:")
        .context("INFO has no expired_keys")?
        .parse()?)
}
