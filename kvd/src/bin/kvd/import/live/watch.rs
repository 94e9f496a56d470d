//! Notices when the shards of a followed Redis Cluster fail over or exchange slots.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kvd::env::stopwatch;

use super::Stop;
use super::stream::Stream;
use crate::client::retry::check_stop;
use crate::import::cluster::Topology;
use crate::import::session::{HEARTBEAT, Session};
use crate::import::{Failed, Import, pause};

const INTERVAL: Duration = Duration::from_secs(1);

/// How long `kvd import URL --cutover` waits while one problem persists.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) struct Watch<'a> {
    import: &'a Import,
    pub(super) topology: Topology,
    /// Counts the polls, which rotate through the nodes.
    polls: usize,
    next_poll: Duration,
    /// Why the last survey has failed, and since when.
    problem: Option<(Failed, Duration)>,
}

impl<'a> Watch<'a> {
    pub(super) fn new(import: &'a Import, topology: Topology) -> Self {
        Watch {
            import,
            topology,
            polls: 0,
            next_poll: stopwatch() + INTERVAL,
            problem: None,
        }
    }

    /// Asks one node, if that is due, and sends the link of a shard to its new primary.
    pub(super) fn poll(&mut self, streams: &[Stream]) -> Result<(), Stop> {
        if !self.topology.is_cluster() || stopwatch() < self.next_poll {
            return Ok(());
        }
        self.polls += 1;
        let seen = self.topology.ask_one_node(self.polls);
        self.next_poll = stopwatch() + INTERVAL;
        match seen {
            Ok(seen) if seen.layout() != self.topology.layout() => Err(Stop::Moved),
            Ok(seen) if seen.stamp() != self.topology.stamp() => match seen.confirmed() {
                Ok(seen) => self.adopt(seen, streams),
                Err(_) => Ok(()),
            },
            // The links report a node that is down.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Asks all primaries. Returns the stamp of the topology, or `None` while that is not settled.
    pub(super) fn survey(&mut self, streams: &[Stream]) -> Result<Option<String>, Stop> {
        let Some(seen) = self.try_survey("the cutover waits")? else {
            return Ok(None);
        };
        self.adopt(seen, streams)?;
        Ok(Some(self.topology.stamp()))
    }

    /// Waits until no slot has moved for a moment.
    pub(super) fn await_settled(&mut self, session: &mut Session) -> Result<(), Failed> {
        let mut last = None;
        while self.topology.is_cluster() {
            check_stop()?;
            // This notices an abort. While a problem persists, there is no progress to wait for.
            session.wants_cutover()?;
            let since = self.problem.as_ref().map(|(_, since)| *since);
            if since.is_none_or(|since| stopwatch() < since + HEARTBEAT) {
                session.heartbeat()?;
            }
            let seen = self.try_survey("waiting for the Redis Cluster")?;
            let stamp = seen.as_ref().map(Topology::stamp);
            if let Some(seen) = seen {
                self.topology = seen;
                if stamp == last {
                    break;
                }
            }
            last = stamp;
            pause(INTERVAL);
        }
        Ok(())
    }

    /// Explains each new problem.
    fn try_survey(&mut self, consequence: &str) -> Result<Option<Topology>, Failed> {
        self.polls += 1;
        let seen = self
            .topology
            .ask_one_node(self.polls)
            .and_then(Topology::confirmed);
        let is_finishing = self.import.cutover.load(Ordering::Relaxed);
        match (&seen, &self.problem) {
            (Ok(_), _) => self.problem = None,
            (Err(error), Some((known, since))) if error.message == known.message => {
                if is_finishing && stopwatch() > *since + PATIENCE {
                    return Err(error.clone());
                }
            }
            (Err(error), _) => {
                (self.import.say)(&format!("{consequence}: {error}"));
                self.problem = Some((error.clone(), stopwatch()));
            }
        }
        Ok(seen.ok())
    }

    fn adopt(&mut self, seen: Topology, streams: &[Stream]) -> Result<(), Stop> {
        if seen.layout() != self.topology.layout() {
            return Err(Stop::Moved);
        }
        for ((old, new), stream) in self.topology.shards.iter().zip(&seen.shards).zip(streams) {
            let (old, new) = (&old.endpoint, &new.endpoint);
            if old.addr() != new.addr() {
                let mut state = stream.feed.state();
                state.new_primary = Some(new.clone());
                (state.messages).push(format!("{new} has replaced {old} as a primary"));
            }
        }
        self.topology = seen;
        Ok(())
    }
}
