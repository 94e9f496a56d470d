//! The useful rate at twice the peak load, from clients that time out and close.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::budget::BUDGET_MIB;
use crate::report::Outcome;
use crate::resp::{self, Client};
use crate::rows::Row;
use crate::setup::{MANY_KEYS, Setup};
use crate::systems::{Profile, Spec, System};
use crate::usage;
use crate::work::Route;

/// A later reply is of no use.
const PATIENCE: Duration = Duration::from_secs(1);
/// Enough to keep the node busy, and few enough to be answered in time.
const PEAK_CLIENTS: usize = 6;

/// The figure is the rate of replies in time, divided by the peak rate.
pub(crate) fn measure(row: &Row, command: &str, setup: &Setup) -> Result<Outcome> {
    let system = System::start(Spec::kvd(1, Profile::Budget(BUDGET_MIB)).empty(), setup)?;
    let port = system.port(Route::Leader)?;
    let request = prepare(port, command, setup)?;
    let time = 2 * setup.sizes.short;
    let peak_before = peak_rate(port, &request, time);
    ensure!(peak_before > 0.0, "no request was answered in time");
    let useful = useful_rate(port, &request, 2.0 * peak_before, 4 * time);
    let ended = Instant::now();
    let mut observer = Client::connect(port)?;
    while !observer
        .call(&["INFO", "clients"])?
        .unwrap_or_default()
        .contains("connected_clients:1\r")
    {
        ensure!(ended.elapsed() < 100 * PATIENCE, "the backlog does not end");
        thread::sleep(PATIENCE / 20);
    }
    let drained = ended.elapsed();
    let peak = f64::midpoint(peak_before, peak_rate(port, &request, time));
    let note = format!(
        "{useful:.1} of {peak:.1} a second; the backlog ended {drained:.1?} after the load; {} MiB at the peak",
        usage::peak_resident_bytes(&system.processes())? >> 20
    );
    Ok(Outcome::new(row, vec![useful / peak], Vec::new()).with_note(note))
}

/// Creates the key `set`, and encodes the command with its `<value>` or `<script>`.
fn prepare(port: u16, command: &str, setup: &Setup) -> Result<Vec<u8>> {
    let scaled = |size: u64| size * setup.sizes.many / MANY_KEYS;
    let mut client = Client::connect(port)?;
    client.pipeline(
        (0..scaled(20_000)).map(|n| format!("SADD set member:{n}")),
        1000,
    )?;
    let script = "for n = 1, 3e6 do end return redis.call('INCR', 'n')";
    let sha = client
        .call(&["SCRIPT", "LOAD", script])?
        .context("no digest")?;
    let line = command
        .replace("<script>", &sha)
        .replace("<value>", &"x".repeat(scaled(1_000_000) as usize));
    let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let mut request = Vec::new();
    resp::put(&mut request, args);
    Ok(request)
}

/// Each client sends its next request after its last reply.
fn peak_rate(port: u16, request: &[u8], time: Duration) -> f64 {
    let answered = AtomicU32::new(0);
    let began = Instant::now();
    thread::scope(|scope| {
        for _ in 0..PEAK_CLIENTS {
            scope.spawn(|| {
                while began.elapsed() < time {
                    answered.fetch_add(call(port, request).is_ok().into(), Relaxed);
                }
            });
        }
    });
    f64::from(answered.into_inner()) / began.elapsed().as_secs_f64()
}

/// Clients arrive at `rate`, whatever the node answers.
fn useful_rate(port: u16, request: &[u8], rate: f64, time: Duration) -> f64 {
    let answered = AtomicU32::new(0);
    let began = Instant::now();
    thread::scope(|scope| {
        let arrivals = (0..).map(|n: u32| Duration::from_secs_f64(f64::from(n) / rate));
        for due in arrivals.take_while(|due| *due < time) {
            thread::sleep(due.saturating_sub(began.elapsed()));
            scope.spawn(|| {
                if call(port, request).is_ok() && began.elapsed() <= time {
                    answered.fetch_add(1, Relaxed);
                }
            });
        }
    });
    f64::from(answered.into_inner()) / time.as_secs_f64()
}

/// Sends a request on a new connection. Fails unless it succeeds in time.
fn call(port: u16, request: &[u8]) -> Result<()> {
    let began = Instant::now();
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    stream.write_all(request)?;
    stream.set_read_timeout(Some(
        PATIENCE.checked_sub(began.elapsed()).context("too late")?,
    ))?;
    let mut reply = String::new();
    BufReader::new(stream).read_line(&mut reply)?;
    ensure!(reply.starts_with(['+', ':']), "{reply}");
    Ok(())
}
