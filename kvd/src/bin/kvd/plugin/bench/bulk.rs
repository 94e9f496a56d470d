//! Measures the operations on many keys at once: deletes, compaction, verification and replacement.

use kvd::config::PluginBenchFlags;
use kvd_plugin_api::host::Engine;
use kvd_plugin_api::{ErrorKind, Feed, Flow, Mark, Op, Result};

use super::{ALL, ms, rate, row, timed};

/// The most keys that one delete removes.
const DELETED_MAX: u64 = 100_000;

/// Runs on a filled engine, and replaces its contents.
pub(super) fn run(engine: &Engine, flags: &PluginBenchFlags) -> Result<()> {
    let count = (flags.keys / 5).min(DELETED_MAX) as usize;
    let mut keys = Vec::new();
    engine.scan(ALL, &mut |key, _| {
        keys.push(key.to_vec());
        match keys.len() > 2 * count {
            true => Flow::Stop,
            false => Flow::Continue,
        }
    })?;
    let next_mark = || {
        engine.mark().map(|last| Mark {
            index: last.index + 1,
            ..last
        })
    };
    // A volatile engine is empty after it was reopened.
    if count > 0 && keys.len() > 2 * count {
        let one_by_one = keys[..count].iter().map(|key| Op::Delete(key)).collect();
        let range = vec![Op::DeleteRange(&keys[count], &keys[2 * count])];
        for (what, batch) in [
            ("delete, adjacent keys", one_by_one),
            ("delete, a range", range),
        ] {
            let mark = next_mark()?;
            let (written, took) = timed(|| engine.write(&batch, &mark));
            written?;
            row(what, &rate(count as u64, took));
        }
        engine.sync()?;
        optional("compact", || engine.compact())?;
        optional("verify", || engine.verify())?;
    }
    let mut feed = Ascending {
        numbers: 0..flags.keys,
        key_bytes: flags.key_bytes as usize,
        value: vec![b'v'; flags.value_bytes as usize],
    };
    let mark = next_mark()?;
    let (replaced, took) = timed(|| engine.replace(&mut feed, &mark));
    replaced?;
    row("replace, an entry", &rate(flags.keys, took));
    Ok(())
}

/// Times an operation that an engine need not have.
fn optional(what: &str, operation: impl FnOnce() -> Result<()>) -> Result<()> {
    match timed(operation) {
        (Ok(()), took) => row(what, &ms(took)),
        (Err(error), _) if error.kind() == ErrorKind::Unsupported => row(what, "not supported"),
        (Err(error), _) => return Err(error),
    }
    Ok(())
}

/// Entries in key order.
struct Ascending {
    numbers: std::ops::Range<u64>,
    key_bytes: usize,
    value: Vec<u8>,
}

impl Feed for Ascending {
    fn next(&mut self, out: &mut dyn FnMut(&[u8], &[u8])) -> Result<bool> {
        let Some(number) = self.numbers.next() else {
            return Ok(false);
        };
        let mut key = number.to_be_bytes().to_vec();
        key.resize(self.key_bytes, b' ');
        out(&key, &self.value);
        Ok(true)
    }
}
