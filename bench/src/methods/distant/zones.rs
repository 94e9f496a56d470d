//! The rate of fifty callers on one connection.

use anyhow::Result;

use super::KEYS;
use crate::load::callers::{self, CALLERS};
use crate::load::driver::Schedule;
use crate::sample::Load;
use crate::setup::Setup;
use crate::systems::System;
use crate::work::{Route, Work};

/// Returns a warm-up and the rounds.
pub(super) fn run(call: &str, system: &System, setup: &Setup) -> Result<Vec<Load>> {
    let port = system.port(Route::Leader)?;
    let time = setup.sizes.short / 2;
    let runs = setup.sizes.rounds + 1;
    let Some(etcd) = system.etcd() else {
        return callers::run(port, call, time, runs, &setup.dir);
    };
    let work = Work::SET.clients(CALLERS);
    (0..runs)
        .map(|_| etcd.run_on(1, port, &work, Schedule::timed(time), |index| index % KEYS))
        .collect()
}
