//! `kvd import` of an RDB file, against the same keys through `redis-cli --pipe`.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::cleanup::{self, RUN_TIMEOUT};
use crate::programs::REDIS;
use crate::report::Outcome;
use crate::resp::Client;
use crate::rows::Row;
use crate::sample::{Sample, median};
use crate::setup::Setup;
use crate::systems::{Kvd, Redis};
use crate::template::Template;
use crate::work::{SET, VALUE_BYTES};

/// The two programs alternate, each on a new node.
pub(crate) fn measure(row: &Row, setup: &Setup) -> Result<Outcome> {
    let (dump, commands) = write_inputs(setup)?;
    let (mut imported, mut piped) = (Vec::new(), Vec::new());
    for _ in 0..setup.sizes.rounds {
        imported.push(rate(setup, Stdio::null(), |port| {
            let mut kvd = Command::new(setup.built.join("kvd"));
            kvd.arg("import").arg(&dump);
            kvd.args(["--addr", &format!("127.0.0.1:{port}")]);
            kvd
        })?);
        piped.push(rate(setup, File::open(&commands)?.into(), |port| {
            let mut cli = Command::new("redis-cli");
            cli.args(["-h", "127.0.0.1", "-p", &port.to_string(), "--pipe"]);
            cli
        })?);
    }
    let side = |name: &str, rates| (name.to_owned(), Sample::of_rate(median(rates)));
    Ok(Outcome::of_rates(
        row,
        &imported,
        side("kvd import", &imported),
        side("redis-cli --pipe", &piped),
    ))
}

/// Writes the keys as an RDB file and as SET commands.
fn write_inputs(setup: &Setup) -> Result<(PathBuf, PathBuf)> {
    let (set, keys) = (Template::new(SET, VALUE_BYTES), 0..setup.sizes.keys);
    let redis = Redis::start(REDIS, None, &setup.dir)?;
    Client::connect(redis.port())?.fill(&set, keys.clone())?;
    let mut commands = Vec::new();
    keys.for_each(|number| set.put(&mut commands, number));
    let path = setup.dir.join("commands.resp");
    let mut file = File::create(&path)?;
    file.write_all(&commands)?;
    // Its writeback would otherwise compete with a measurement.
    file.sync_all()?;
    Ok((redis.save()?, path))
}

/// Keys per second from the loader's start to its exit.
fn rate(setup: &Setup, input: Stdio, loader: impl FnOnce(u16) -> Command) -> Result<f64> {
    let kvd = Kvd::start(setup, 1, &setup.engine, &[])?;
    let (node, keys) = (kvd.leader()?, setup.sizes.keys);
    let began = Instant::now();
    cleanup::run_with_input(&mut loader(node.port()), input, &setup.dir, RUN_TIMEOUT)?;
    let seconds = began.elapsed().as_secs_f64();
    let loaded = node.client()?.number("DBSIZE")?;
    ensure!(loaded == keys, "{loaded} of {keys} keys were loaded");
    kvd.drain()?;
    Ok(keys as f64 / seconds)
}
