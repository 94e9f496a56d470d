//! A light client's latency beside pipelines of short commands on large values.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use super::budget::BUDGET_MIB;
use crate::histogram::Histogram;
use crate::report::Outcome;
use crate::resp::Client;
use crate::rows::Row;
use crate::setup::{MANY_KEYS, Setup};
use crate::systems::{Profile, Spec, System};
use crate::usage;
use crate::work::Route;

/// The light client's pause after each SET and GET.
const PAUSE: Duration = Duration::from_millis(2);

/// In the commands, `<key>` is one of the keys in turn, and `<document>` is JSON of `bytes`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Heavy {
    pub(crate) fill: &'static str,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) command: &'static str,
    pub(crate) clients: usize,
    pub(crate) depth: usize,
}

/// The figure is the worse p99 of the light client's SET and GET, in ms.
pub(crate) fn measure(row: &Row, heavy: Heavy, setup: &Setup) -> Result<Outcome> {
    let system = System::start(Spec::kvd(1, Profile::Budget(BUDGET_MIB)).empty(), setup)?;
    let (port, processes) = (system.port(Route::Leader)?, system.processes());
    let on_keys = |line: String| {
        (0..heavy.keys).map(move |key| line.replacen("<key>", &format!("heavy:{key}"), 1))
    };
    let document = document(heavy.bytes * setup.sizes.many / MANY_KEYS);
    let mut light = Client::connect(port)?;
    light.pipeline(on_keys(heavy.fill.replace("<document>", &document)), 1)?;
    let began = Instant::now();
    let send = || {
        let (mut client, mut sent) = (Client::connect(port)?, 0);
        while began.elapsed() < 4 * setup.sizes.short {
            let commands = on_keys(heavy.command.to_owned()).cycle();
            client.pipeline(commands.take(heavy.depth), heavy.depth)?;
            sent += heavy.depth;
        }
        anyhow::Ok(sent)
    };
    let mut latencies = [Histogram::default(), Histogram::default()];
    let sent: usize = thread::scope(|scope| {
        let senders: Vec<_> = (0..heavy.clients).map(|_| scope.spawn(send)).collect();
        while !senders.iter().all(|sender| sender.is_finished()) {
            let requests = [&["SET", "light", "1"][..], &["GET", "light"]];
            for (request, latencies) in requests.iter().zip(&mut latencies) {
                let asked = Instant::now();
                light.call(request)?;
                latencies.note(asked.elapsed());
                thread::sleep(PAUSE);
            }
        }
        let joined = senders.into_iter().map(|sender| sender.join());
        joined
            .map(|sent| sent.map_err(|_| anyhow!("a client panicked"))?)
            .sum::<Result<_>>()
    })?;
    let [set, get] = latencies.each_ref().map(|it| it.percentile_ms(0.99));
    let note = format!(
        "p99 of {} SETs {set:.1} ms, and of GETs {get:.1} ms; {:.2?} for each heavy command; {} MiB at the peak",
        latencies[0].count(),
        began.elapsed() / sent.max(1) as u32,
        usage::peak_resident_bytes(&processes)? >> 20
    );
    Ok(Outcome::new(row, vec![set.max(get)], Vec::new()).with_note(note))
}

/// An array of small objects, and then the number `n`.
fn document(bytes: u64) -> String {
    let item = |id: u64| {
        format!(
            r#"{{"id":{},"name":"an-item","tags":["a","b"]}}"#,
            100_000 + id
        )
    };
    let items: Vec<_> = (0..=bytes / (item(0).len() as u64 + 1)).map(item).collect();
    format!(r#"{{"list":[{}],"n":0}}"#, items.join(","))
}
