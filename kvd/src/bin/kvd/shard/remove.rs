//! `kvd shard remove`.

use super::goal::Goal;
use super::mover::Mover;
use super::shards::Shards;
use super::{GRACE, MoverFlags, PATIENCE};
use crate::Result;
use crate::client::Endpoint;
use crate::client::retry::{catch_signals, retry};
use crate::output::say;

pub(super) fn remove(seed: &Endpoint, name: &str, moving: MoverFlags, is_dry: bool) -> Result {
    let mut shards = Shards::open(seed)?;
    retry(GRACE, || shards.refresh())?;
    if let Err(unknown) = shards.find(name) {
        // For a name that is not listed, this only tells whether there ever was such a shard.
        let removed = retry(GRACE, || shards.call_any(&["SHARD", "REMOVE", name]));
        removed.map_err(|error| if error.is_transient { error } else { unknown })?;
        say!("{name} has been removed already");
        return Ok(());
    }
    catch_signals()?;
    let mut mover = Mover::new(moving, is_dry);
    mover.reach(&mut shards, Goal::Drain(name.to_owned()))?;
    if is_dry {
        say!("would remove {name}");
        return Ok(());
    }
    let leaving = shards.find(name)?;
    // A shard that stays must know first. The leaving one may be down, or be stopped right away.
    let all = &shards.status.shards;
    let others = (0..all.len()).filter(|at| *at != leaving);
    let staying =
        (others.min_by_key(|at| !all[*at].is_up())).expect("the last shard is not drained");
    retry(PATIENCE, || {
        shards.call(staying, &["SHARD", "REMOVE", name])
    })?;
    say!("removed {name}; stop its nodes, whose data directories may still hold backups");
    if let [_, _] = &shards.status.shards[..] {
        let last = &shards.status.shards[staying].name;
        say!("{last} is the only shard now, and serves any client again");
    }
    Ok(())
}
