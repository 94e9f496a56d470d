//! `kvd shard add`, and the shards of `kvd dev`.

use std::io::{self, IsTerminal as _, Write as _};

use kvd::exit;
use kvd::metrics::shards::{ShardStatus, ShardsStatus};

use super::goal::Goal;
use super::link::{Link, host_and_port};
use super::mover::Mover;
use super::probe::is_client_port;
use super::shards::Shards;
use super::{GRACE, MoverFlags, PATIENCE};
use crate::client::retry::{catch_signals, retry};
use crate::client::{Cause, Endpoint, SlotSet, text};
use crate::output::{self, printable, say};
use crate::{Failed, Result};

const WHAT_CHANGES: &str = "\
This cluster has no shards yet. With a second one, this changes for its clients at once:
  - They must be Redis Cluster clients, such as `redis-cli -c`; others fail on MOVED.
  - The keys of one command, transaction or script must share a slot, or it gets CROSSSLOT.
    Give such keys a hash tag, as in {user:7}:cart and {user:7}:name.
  - SCAN, KEYS, DBSIZE, FLUSHALL, users, loaded scripts, functions and backups are per shard.
  - SWAPDB and Sentinel discovery are refused.
  - ONCE needs a token from ONCE.TOKENFOR; older tokens of ONCE.TOKEN get UNKNOWN.
Removing all shards but one undoes this.";

#[derive(Debug, clap::Args)]
pub(super) struct AddFlags {
    /// Client or Raft address of a member of the new cluster, or a redis:// or rediss:// URL
    #[arg(value_name = "ADDR")]
    new: String,
    /// Name for the shard [default: shard1, shard2 and so on]
    #[arg(long)]
    name: Option<String>,
    /// After adding it, give every shard the same number of slots
    #[arg(long)]
    rebalance: bool,
    #[command(flatten)]
    moving: MoverFlags,
}

pub(super) fn add(seed: &Endpoint, flags: &AddFlags, is_dry: bool, is_confirmed: bool) -> Result {
    let raft_addr = raft_address(seed, flags.new.trim())?;
    let mut shards = Shards::open(seed)?;
    let balance = Goal::Balance(Vec::new());
    retry(GRACE, || {
        shards.refresh()?;
        match flags.rebalance {
            true => balance.plan(&shards, &SlotSet::default()).map(drop),
            false => Ok(()),
        }
    })?;
    let mut command = vec!["SHARD", "ADD", &raft_addr];
    command.extend(flags.name.iter().flat_map(|name| ["NAME", name]));
    let check = [&command[..], &["CHECK"]].concat();
    let has_it = |it: &&ShardStatus| it.members.iter().any(|it| it.raft_addr == raft_addr);
    let known = shards.status.shards.iter().find(has_it);
    // Another cluster may have taken over the address of a shard that is down.
    let name = match known.filter(|shard| shard.reachable) {
        Some(shard) if shards.status.sharded => shard.name.clone(),
        Some(_) => {
            return Err(
                Failed::refused(format!("{raft_addr} is in the same cluster as {seed}"))
                    .hint("--addr is the existing cluster, and ADDR a new, empty one"),
            );
        }
        None => retry(GRACE, || enlist(&mut shards, &check))?,
    };
    let mut mover = Mover::new(flags.moving, is_dry);
    let is_new = shards.status.named(&name).is_none();
    if !is_new {
        say!("this cluster is {} already", printable(&name));
    } else if !shards.status.sharded {
        say!("{WHAT_CHANGES}\n");
        if !is_dry && !is_confirmed {
            confirm(&name)?;
        }
    }
    catch_signals()?;
    if is_new && is_dry {
        say!("would add {} as a shard without slots", printable(&name));
        shards.status.shards.push(imagined(name));
        return match flags.rebalance {
            true => mover.preview(&mut shards, &balance),
            false => Ok(()),
        };
    }
    if is_new {
        if flags.rebalance {
            mover.reservation.extend(&shards)?;
        }
        let name = retry(PATIENCE, || enlist(&mut shards, &command))?;
        say!("added {}, without slots", printable(&name));
    }
    if flags.rebalance {
        return mover.reach(&mut shards, balance);
    }
    if (shards.status.named(&name)).is_none_or(|shard| shard.slots.is_empty()) {
        say!("next, `kvd shard rebalance` gives it its share of the slots");
    }
    Ok(())
}

/// For `kvd dev`: adds the clusters at these Raft addresses, and evens out the slots while a shard
/// has none. A restart thus keeps the slots where the user has moved them.
pub(crate) fn spread(seed: &Endpoint, raft_addrs: &[String]) -> Result<(), Failed> {
    let mut shards = Shards::open(seed)?;
    for addr in raft_addrs {
        retry(PATIENCE, || enlist(&mut shards, &["SHARD", "ADD", addr]))?;
    }
    retry(PATIENCE, || shards.refresh())?;
    if shards.status.shards.iter().any(|it| it.slots.is_empty()) {
        let mut mover = Mover::new(MoverFlags::default(), false);
        mover.is_quiet = true;
        retry(PATIENCE, || {
            mover.reach(&mut shards, Goal::Balance(Vec::new()))
        })?;
    }
    Ok(())
}

/// For `kvd dev`: tells the shards among these clusters each other's ports, which may be new.
pub(crate) fn reconnect(seed: &Endpoint, raft_addrs: &[String]) -> Result<(), Failed> {
    let mut shards = Shards::open(seed)?;
    // A node announces its new ports a moment after it has started.
    let connected = retry(PATIENCE, || {
        for addr in raft_addrs {
            // A cluster that is no shard any more may be refused.
            drop(shards.call_any(&["SHARD", "ADD", addr, "CHECK"]));
        }
        shards.refresh()?;
        (0..shards.status.shards.len()).try_for_each(|at| shards.require_up(at))
    });
    // The user may have added a shard that is down.
    drop(connected);
    Ok(())
}

/// For `kvd dev`: the number of shards that a node knows, or 0 if it is not in one of them.
pub(crate) fn count(node: &Endpoint) -> usize {
    let status = retry(GRACE, || {
        Link::to_seed(node).json::<ShardsStatus>(&["SHARD", "STATUS"])
    });
    let status = status.ok().filter(|status| status.own().is_some());
    status.map_or(0, |status| status.shards.len())
}

/// Sends SHARD ADD, and returns the shard's name.
fn enlist(shards: &mut Shards, command: &[&str]) -> Result<String> {
    match shards.call_any(command) {
        // A cluster that has just started may still be electing, or raising its feature level.
        Err(error) if error.cause == Cause::NotReady => Err(error.transient()),
        reply => Ok(text(&reply?)),
    }
}

fn raft_address(seed: &Endpoint, addr: &str) -> Result<String> {
    if !addr.contains("://") && !is_client_port(host_and_port(addr)?) {
        return Ok(addr.to_owned());
    }
    let mut new = Link::to_outsider(seed, addr)?;
    let described = retry(GRACE, || new.describe()).map_err(|error| match error.cause {
        Cause::Login | Cause::Forbidden => error.with_hint(Some(
            "give the Raft address of the new cluster, which needs no login, or a URL with its login",
        )),
        _ => error,
    });
    Ok(described?.1)
}

/// Asks on a terminal. A script has said what it wants by running the command.
fn confirm(name: &str) -> Result {
    if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        return Ok(());
    }
    output::write(format_args!("Add {}? [y/N] ", printable(name)));
    let mut answer = String::new();
    let read = (io::stdout().flush()).and_then(|()| io::stdin().read_line(&mut answer));
    match (read, &*answer.trim().to_lowercase()) {
        (Ok(_), "y" | "yes") => Ok(()),
        _ => Err(Failed::line(exit::INTERRUPTED, "nothing was added")),
    }
}

/// The new shard, for the plan of a dry run.
fn imagined(name: String) -> ShardStatus {
    ShardStatus {
        leader: Some(name.clone()),
        name,
        reachable: true,
        keys: Some(0),
        ..ShardStatus::default()
    }
}
