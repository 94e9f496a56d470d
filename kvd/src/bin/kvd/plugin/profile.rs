//! Measures the traits of an engine that decide how kvd should use it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvd::env::READ_THREADS;
use kvd_core::storage::{Engine as _, PluginEngine, Read as _, WriteProbe};
use kvd_plugin_api::host::Plugin;
use kvd_plugin_api::{Mark, Op, Result};
use serde::{Deserialize, Serialize};

/// The engine is filled by this many batches. A scattered batch then changes one key in this many,
/// which is about one in each page.
const FILL_BATCHES: u64 = 48;

const BATCH_CHANGES: u64 = 4096;
const QUICK_BATCH_CHANGES: u64 = 512;

/// A slow engine gets fewer keys.
const FILL_TIME_MAX: Duration = Duration::from_secs(10);

/// The probe can miss one quick write, so writes are repeated for this long.
const PROBED_TIME_MIN: Duration = Duration::from_millis(50);

/// Each figure is the median of this many rounds.
const ROUNDS: u8 = 5;
const GETS: u64 = 255;

const VALUE_BYTES: usize = 100;

/// What was measured, and the properties that the engine lists.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct EngineProfile {
    pub(super) get: Duration,
    /// The time to open a view, if the engine has views.
    pub(super) view: Duration,
    pub(super) write: CallProfile,
    pub(super) sync: CallProfile,
    /// The time to write and sync scattered changes, over that of as many adjacent ones.
    pub(super) scatter_cost: f64,
    pub(super) properties: Vec<(String, String)>,
}

/// The reads during one kind of call.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct CallProfile {
    pub(super) time: Duration,
    pub(super) read_wait: Duration,
    pub(super) blocks_reads: bool,
}

impl CallProfile {
    /// The scheduler can delay a read in one round, or keep the probe from running in another.
    fn of(probes: &[WriteProbe]) -> Self {
        let blocked = probes.iter().filter(|probe| probe.has_blocked_reads());
        CallProfile {
            time: median(probes.iter().map(|probe| probe.write_time).collect()),
            read_wait: median(probes.iter().map(|probe| probe.read_wait).collect()),
            blocks_reads: blocked.count() > probes.len() / 2,
        }
    }
}

pub(super) fn measure(
    plugin: &Plugin,
    dir: &Path,
    options: &[(String, String)],
    is_quick: bool,
) -> Result<EngineProfile> {
    std::fs::create_dir(dir)?;
    let engine = PluginEngine::open(plugin, dir, options, now, Arc::default())?;
    let changes = if is_quick {
        QUICK_BATCH_CHANGES
    } else {
        BATCH_CHANGES
    };
    let began = now();
    let mut keys = 0;
    while keys < FILL_BATCHES * changes && now() - began < FILL_TIME_MAX {
        write(&engine, &keys_of(keys..keys + changes))?;
        keys += changes;
    }
    sync(&engine)?;

    let mut adjacent = Vec::new();
    let mut scattered = Vec::new();
    let mut writes = Vec::new();
    let mut syncs = Vec::new();
    for _ in 0..ROUNDS {
        let written = write(&engine, &keys_of(0..changes))?;
        adjacent.push(written + sync(&engine)?.write_time);
        let written = write(&engine, &keys_of((0..changes).map(|n| n * keys / changes)))?;
        let synced = sync(&engine)?;
        scattered.push(written + synced.write_time);
        syncs.push(synced);
        writes.push(write_repeatedly(&engine, keys / 4)?);
        sync(&engine)?;
    }

    let mut gets = Vec::new();
    let mut views = Vec::new();
    for n in 0..GETS {
        let key = key_of(n * keys / GETS);
        let began = now();
        engine.get(&key, &mut |_| {})?;
        gets.push(now() - began);
        let began = now();
        drop(engine.view());
        views.push(now() - began);
    }
    let with_value = |name: String| engine.property(&name).map(|value| (name, value));
    Ok(EngineProfile {
        get: median(gets),
        view: median(views),
        write: CallProfile::of(&writes),
        sync: CallProfile::of(&syncs),
        scatter_cost: median(scattered).div_duration_f64(median(adjacent)),
        properties: engine
            .properties()
            .into_iter()
            .filter_map(with_value)
            .collect(),
    })
}

/// Gives these keys a value that no recent write has used, and returns the time of the write.
fn write(engine: &PluginEngine, keys: &[Vec<u8>]) -> Result<Duration> {
    let mark = Mark {
        index: engine.mark()?.index + 1,
        data: Vec::new(),
    };
    let value = [mark.index as u8; VALUE_BYTES];
    let batch: Vec<_> = keys.iter().map(|key| Op::Put(key, &value)).collect();
    let began = now();
    engine.write(&batch, &mark)?;
    Ok(now() - began)
}

/// The longest wait of a read during several writes, and their usual time.
fn write_repeatedly(engine: &PluginEngine, changes: u64) -> Result<WriteProbe> {
    let keys = keys_of(0..changes);
    let mut times = Vec::new();
    let probe = WriteProbe::during(&READ_THREADS, engine, || {
        while times.iter().sum::<Duration>() < PROBED_TIME_MIN {
            times.push(write(engine, &keys)?);
        }
        Ok(())
    })?;
    Ok(WriteProbe {
        write_time: median(times),
        read_wait: probe.read_wait,
    })
}

fn sync(engine: &PluginEngine) -> Result<WriteProbe> {
    WriteProbe::during(&READ_THREADS, engine, || engine.sync().map(drop))
}

fn keys_of(numbers: impl Iterator<Item = u64>) -> Vec<Vec<u8>> {
    numbers.map(key_of).collect()
}

fn key_of(number: u64) -> Vec<u8> {
    format!("key:{number:012}").into_bytes()
}

fn now() -> Duration {
    (READ_THREADS.stopwatch)()
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}
