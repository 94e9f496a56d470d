//! The latency of one caller that waits for each read.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};

use super::KEYS;
use crate::load::driver::Schedule;
use crate::load::{applications, pipeline};
use crate::resp::Client;
use crate::sample::Load;
use crate::setup::Setup;
use crate::systems::{Node, Profile, System};
use crate::template::Template;
use crate::work::{GET, Route, SET, VALUE_BYTES, Work};

/// The writers begin this much before the reader and end as much later, because a reader that is
/// alone for a moment adds many quick reads.
const WRITERS_MARGIN: Duration = Duration::from_millis(50);

/// One connection to the leader, without pipelining.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader {
    /// kvd's settings, which choose the read level.
    pub profile: Profile,
    pub load: ReadLoad,
}

/// What a [`Reader`] sends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadLoad {
    /// GET, while this many connections SET other keys, each again as soon as it has its reply.
    Get { writers: u32 },
    /// This application of `applications.py`.
    Application(&'static str),
}

/// A node's reads, by how it confirmed that it leads.
#[derive(Clone, Copy, Debug)]
struct ReadCounters {
    lease: u64,
    round: u64,
}

impl Reader {
    /// Returns the rounds that follow a warm-up. Fails if kvd should read under a lease, and most
    /// of the reads did not.
    pub(super) fn run(self, system: &mut System, setup: &Setup) -> Result<Vec<Load>> {
        let port = system.port(Route::Leader)?;
        let lease_holder = match system.kvd() {
            Some(kvd) if self.profile == Profile::Lease => Some(kvd.leader()?),
            _ => None,
        };
        let counters = || lease_holder.map(ReadCounters::of).transpose();
        let before = counters()?;
        let runs = setup.sizes.rounds + 1;
        let mut loads = match self.load {
            ReadLoad::Get { writers } => (0..runs)
                .map(|_| get_beside(writers, port, setup.sizes.short / 2))
                .collect::<Result<_>>()?,
            ReadLoad::Application(name) => {
                applications::run(port, name, setup.sizes.short, runs, &setup.dir)?
            }
        };
        if let (Some(before), Some(after)) = (before, counters()?) {
            after.ensure_mostly_leased_since(before)?;
        }
        Ok(loads.split_off(1))
    }
}

fn get_beside(writers: u32, port: u16, time: Duration) -> Result<Load> {
    thread::scope(|scope| {
        let writing_time = time + 2 * WRITERS_MARGIN;
        let writers = scope.spawn(move || send(port, SET, writers, KEYS, writing_time));
        thread::sleep(WRITERS_MARGIN);
        let reads = send(port, GET, 1, 0, time);
        let writes = writers.join().map_err(|_| anyhow!("a writer panicked"))?;
        writes.context("writers")?;
        reads
    })
}

impl ReadCounters {
    fn of(node: &Node) -> Result<Self> {
        let info = node.info()?;
        Ok(ReadCounters {
            lease: info.number("raft_lease_reads")?,
            round: info.number("raft_round_reads")?,
        })
    }

    /// Without a lease a read takes a round and succeeds, so only the counters show the difference.
    fn ensure_mostly_leased_since(self, before: ReadCounters) -> Result<()> {
        let lease = self.lease - before.lease;
        let round = self.round - before.round;
        ensure!(
            lease > round,
            "only {lease} of {} reads ran under a lease",
            lease + round
        );
        Ok(())
    }
}

/// Stores the keys that a [`Reader`] reads.
pub(super) fn store(system: &System) -> Result<()> {
    let mut client = Client::connect(system.port(Route::Leader)?)?;
    client.fill(&Template::new(SET, VALUE_BYTES), 0..KEYS)
}

/// Sends the command in a closed loop, on [`KEYS`] keys from `first_key` on.
fn send(port: u16, command: &str, clients: u32, first_key: u64, time: Duration) -> Result<Load> {
    let command = Template::new(command, VALUE_BYTES);
    let work = Work::SET.clients(clients);
    pipeline::run(port, &work, Schedule::timed(time), move |out, index| {
        command.put(out, first_key + index % KEYS);
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_reads_of_the_row_itself_must_have_had_a_lease() {
        let before = ReadCounters {
            lease: 1000,
            round: 10,
        };
        let passes = |lease, round| {
            let after = ReadCounters { lease, round };
            after.ensure_mostly_leased_since(before).is_ok()
        };
        assert!(passes(1006, 15));
        assert!(!passes(1005, 15));
        assert!(!passes(1000, 10));
    }
}
