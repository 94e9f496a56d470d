//! `kvd plugin bench`: benchmarks an engine and the overhead of the plugin interface.

#![expect(
    clippy::disallowed_methods,
    reason = "measures how long calls really take"
)]

mod bulk;

use std::hint::black_box;
use std::time::{Duration, Instant};

use kvd::config::PluginBenchFlags;
use kvd::exit;
use kvd_plugin_api::host::{self, Engine};
use kvd_plugin_api::{
    Backend, Caps, Error, ErrorKind, Feed, Flow, Mark, NoView, Op, OpenContext, Range, Result,
};

use super::{load, workshop};
use crate::Failed;
use crate::output::say;

const ALL: Range<'static> = Range {
    from: b"",
    to: None,
    reverse: false,
};

/// The interval between syncs, as on a node under load.
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// The number of calls between clock reads.
const CALLS: u64 = 64;

/// `kvd plugin bench`.
pub(super) fn bench(flags: &PluginBenchFlags) -> std::result::Result<(), Failed> {
    let plugin = load(&flags.plugin)?;
    let folder = workshop(flags.within.as_deref())?;
    let failed = |error: Error| {
        let code = match error.kind() {
            ErrorKind::InvalidOption => exit::USAGE,
            _ => exit::IO,
        };
        Failed::new(code, format!("backend '{}': {error}", flags.plugin))
    };
    let open = || {
        plugin
            .open(folder.path(), &flags.backend_opt)
            .map_err(failed)
    };
    let manifest = plugin.manifest();
    say!(
        "{} {}, {}",
        manifest.name,
        manifest.version,
        plugin.path().display()
    );
    say!(
        "{} keys of {} bytes, values of {} bytes, {} s for each figure",
        flags.keys,
        flags.key_bytes,
        flags.value_bytes,
        flags.seconds
    );
    if manifest.debug {
        say!("built without optimisation: these figures are not representative");
    }
    let bench = Bench {
        engine: open()?,
        keys: flags.keys,
        key_bytes: flags.key_bytes as usize,
        value: vec![b'v'; flags.value_bytes as usize],
        time: Duration::from_secs(flags.seconds),
    };
    match flags.batch {
        Some(size) => bench.run_writes(size),
        None => bench.run(),
    }
    .map_err(failed)?;
    let disk = bench.engine.property("kvd.disk.bytes");
    let (closed, took) = timed(|| bench.engine.close());
    closed.map_err(failed)?;
    drop(bench);
    row("close", &ms(took));
    let (opened, took) = timed(open);
    let engine = opened?;
    let first = engine.mark().map_err(failed)?;
    row(
        "reopen",
        &format!("{}, with the mark {}", ms(took), first.index),
    );
    if let Some(disk) = disk {
        row("on disk", &format!("{disk} bytes"));
    }
    if flags.batch.is_some() {
        return Ok(());
    }
    bulk::run(&engine, flags).map_err(failed)?;
    drop(engine);
    interface(folder.path()).map_err(failed)
}

fn row(what: &str, figure: &str) {
    say!("  {what:<32} {figure}");
}

fn ms(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1e3)
}

fn rate(count: u64, time: Duration) -> String {
    let seconds = time.as_secs_f64();
    format!(
        "{:>12.0} /s  {:>10.2} us each",
        count as f64 / seconds,
        seconds * 1e6 / count.max(1) as f64
    )
}

fn timed<T>(call: impl FnOnce() -> T) -> (T, Duration) {
    let start = Instant::now();
    let result = call();
    (result, start.elapsed())
}

/// Repeats `call` for `time`. Each call does `count` operations and receives the number done so
/// far.
fn repeat(
    time: Duration,
    count: u64,
    mut call: impl FnMut(u64) -> Result<()>,
) -> Result<(u64, Duration)> {
    let start = Instant::now();
    let mut done = 0;
    while start.elapsed() < time {
        call(done)?;
        done += count;
    }
    Ok((done, start.elapsed()))
}

/// Fills `key` for a number. Keys are scattered over the key order, like hashes.
fn put_key(number: u64, key: &mut [u8]) {
    let spread = number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    key.fill(b' ');
    key[..4].copy_from_slice(b"key:");
    key[4..12].copy_from_slice(&spread.to_be_bytes());
    key[12..16].copy_from_slice(&(number as u32).to_be_bytes());
}

struct Bench {
    engine: Engine,
    keys: u64,
    key_bytes: usize,
    value: Vec<u8>,
    time: Duration,
}

impl Bench {
    /// Runs all measurements.
    fn run(&self) -> Result<()> {
        let mut writer = self.filled()?;
        let mut key = vec![0; self.key_bytes];
        let (gets, took) = repeat(self.time, CALLS, |at| {
            for at in at..at + CALLS {
                put_key(self.spread(at), &mut key);
                self.engine.get(&key, &mut |value| {
                    black_box(value);
                })?;
            }
            Ok(())
        })?;
        row("get", &rate(gets, took));
        let mut entries = 0;
        let (_, took) = repeat(self.time, 1, |_| {
            self.engine.scan(ALL, &mut |key, value| {
                black_box((key, value));
                entries += 1;
                Flow::Continue
            })
        })?;
        row("scan, an entry", &rate(entries, took));
        for size in [1, 100, 1000] {
            writer.measure(size)?;
        }
        if self.engine.caps().contains(Caps::VIEW) {
            let (views, took) = repeat(self.time, 1, |_| self.engine.view().map(drop))?;
            row("view", &rate(views, took));
        }
        Ok(())
    }

    /// Measures only writes, in batches of `size`.
    fn run_writes(&self, size: u64) -> Result<()> {
        self.filled()?.measure(size)
    }

    /// Writes all keys, and returns the writer.
    fn filled(&self) -> Result<Writer<'_>> {
        let mut writer = Writer {
            bench: self,
            mark: self.engine.mark()?.index,
            synced: Instant::now(),
            syncs: Vec::new(),
        };
        let (filled, took) = timed(|| -> Result<()> {
            for at in (0..self.keys).step_by(1000) {
                writer.write(at..self.keys.min(at + 1000))?;
            }
            writer.sync()
        });
        filled?;
        row("fill, batches of 1000", &rate(self.keys, took));
        writer.syncs.clear();
        Ok(writer)
    }

    /// Maps `at` to a key number, in a different order than the keys were written.
    fn spread(&self, at: u64) -> u64 {
        at.wrapping_mul(7919) % self.keys
    }
}

struct Writer<'a> {
    bench: &'a Bench,
    mark: u64,
    synced: Instant,
    syncs: Vec<Duration>,
}

impl Writer<'_> {
    fn measure(&mut self, size: u64) -> Result<()> {
        // The final sync is timed too, so that buffering does not inflate the rate.
        let (written, took) = timed(|| -> Result<u64> {
            let (written, _) = repeat(self.bench.time, size, |at| {
                self.write((at..at + size).map(|at| self.bench.spread(at)))?;
                self.sync_when_due()
            })?;
            self.sync()?;
            Ok(written)
        });
        row(&format!("write, batches of {size}"), &rate(written?, took));
        self.report(size);
        Ok(())
    }

    fn write(&mut self, numbers: impl Iterator<Item = u64>) -> Result<()> {
        let Bench {
            key_bytes, value, ..
        } = self.bench;
        let mut keys = Vec::with_capacity(numbers.size_hint().0 * key_bytes);
        for number in numbers {
            let at = keys.len();
            keys.resize(at + key_bytes, 0);
            put_key(number, &mut keys[at..]);
        }
        let ops = keys.chunks_exact(*key_bytes);
        let ops: Vec<_> = ops.map(|key| Op::Put(key, value)).collect();
        self.mark += 1;
        let mark = Mark {
            index: self.mark,
            // The size of kvd's own mark data.
            data: vec![7; 60],
        };
        self.bench.engine.write(&ops, &mark)
    }

    fn sync_when_due(&mut self) -> Result<()> {
        if self.synced.elapsed() < SYNC_EVERY {
            return Ok(());
        }
        self.sync()
    }

    fn sync(&mut self) -> Result<()> {
        let (synced, took) = timed(|| self.bench.engine.sync());
        self.syncs.push(took);
        self.synced = Instant::now();
        synced.map(drop)
    }

    fn report(&mut self, size: u64) {
        let total: Duration = self.syncs.iter().sum();
        let longest = self.syncs.iter().max().copied().unwrap_or_default();
        let mean = total / (self.syncs.len() as u32).max(1);
        let figure = format!("mean {}, longest {}", ms(mean), ms(longest));
        row(&format!("  sync, each second, of {size}"), &figure);
        self.syncs.clear();
    }
}

/// A no-op engine, to measure call overhead.
struct Nothing;

impl Backend for Nothing {
    const NAME: &'static str = "nothing";
    const VERSION: &'static str = "1";
    type View = NoView<Self>;

    fn open(_cx: &OpenContext<'_>) -> Result<Self> {
        Ok(Nothing)
    }

    fn mark(&self) -> Result<Mark> {
        Ok(Mark::default())
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        out(key);
        Ok(true)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        for _ in 0..CALLS {
            if out(range.from, range.from) == Flow::Stop {
                break;
            }
        }
        Ok(())
    }

    fn write(&self, batch: &[Op<'_>], _mark: &Mark) -> Result<()> {
        black_box(batch);
        Ok(())
    }

    fn sync(&self) -> Result<Mark> {
        Ok(Mark::default())
    }

    fn view(&self) -> Result<Self::View> {
        Err(Error::unsupported("view"))
    }

    fn replace(&self, _feed: &mut dyn Feed, _mark: &Mark) -> Result<()> {
        Err(Error::unsupported("replace"))
    }
}

/// Calls an engine that does nothing, directly and through the interface.
fn interface(dir: &std::path::Path) -> Result<()> {
    // Calls this fast need a shorter run.
    let time = Duration::from_millis(250);
    let direct = &Nothing;
    let bordered = host::open_linked::<Nothing>(dir, &[])?;
    let mut key = [0; 16];
    put_key(1, &mut key);
    let batch = [Op::Put(&key, &key)];
    let mark = Mark::default();
    let get = [
        nanoseconds(time, || {
            direct.get(black_box(&key), &mut drop_value).map(drop)
        })?,
        nanoseconds(time, || {
            bordered.get(black_box(&key), &mut drop_value).map(drop)
        })?,
    ];
    let scan = [
        nanoseconds(time, || direct.scan(black_box(ALL), &mut go_on))?,
        nanoseconds(time, || bordered.scan(black_box(ALL), &mut go_on))?,
    ]
    .map(|whole| whole / CALLS as f64);
    let write = [
        nanoseconds(time, || direct.write(black_box(&batch), &mark))?,
        nanoseconds(time, || bordered.write(black_box(&batch), &mark))?,
    ];
    say!("call overhead with a no-op engine: direct, through the interface");
    for (what, [direct, bordered]) in [("get", get), ("scan, an entry", scan), ("write", write)] {
        let more = bordered - direct;
        row(
            what,
            &format!("{direct:.1} ns, {bordered:.1} ns: {more:.1} ns more"),
        );
    }
    if cfg!(debug_assertions) {
        say!("this kvd is built without optimisation: these figures are not representative");
    }
    Ok(())
}

fn drop_value(value: &[u8]) {
    black_box(value);
}

fn go_on(key: &[u8], value: &[u8]) -> Flow {
    black_box((key, value));
    Flow::Continue
}

/// The minimum of many short measurements, since noise only ever adds time.
fn nanoseconds(time: Duration, mut call: impl FnMut() -> Result<()>) -> Result<f64> {
    const PIECES: u32 = 50;
    let mut best = f64::INFINITY;
    for _ in 0..PIECES {
        let (calls, took) = repeat(time / PIECES, CALLS, |_| {
            (0..CALLS).try_for_each(|_| call())
        })?;
        best = best.min(took.as_secs_f64() * 1e9 / calls as f64);
    }
    Ok(best)
}
