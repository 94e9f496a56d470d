//! Sorts the timelines of shards into histories: the clusters that have served together.
//!
//! A set's id does not name one history, because every rebuild keeps it: a real one, a rehearsal,
//! and one that is given up. But shards that serve together have each other in their maps. A rebuilt
//! shard starts with the map of its backup, so it knows its ancestors, and they do not know it.

use std::collections::BTreeSet;
use std::{fmt, io};

use super::tenure::{NEVER, Tenure};
use super::{Archive, Timeline};
use crate::date::iso;
use crate::progress::Bars;

/// Shards that have served together, with those that were added, removed or replaced meanwhile.
pub struct History {
    pub(super) tenures: Vec<Tenure>,
}

impl History {
    pub fn has(&self, timeline: &Timeline) -> bool {
        self.tenures.iter().any(|it| it.timeline == timeline.id)
    }

    /// None of its shards served before this time.
    pub(super) fn start_ms(&self) -> u64 {
        let starts = self.tenures.iter().map(|it| it.from_ms);
        starts.min().unwrap_or(NEVER)
    }

    /// Whether it may have served as a set of shards at that time.
    pub(super) fn covers(&self, time_ms: Option<u64>) -> bool {
        (self.tenures.iter()).any(|it| it.covers(time_ms) && it.known.len() > 1)
    }

    fn knows(&self, other: &History) -> bool {
        let is_known = |theirs| self.tenures.iter().any(|ours| ours.knows(theirs));
        other.tenures.iter().any(is_known)
    }

    /// Those of `all` from which it was rebuilt, in one step or several.
    pub(super) fn ancestors<'a>(&'a self, all: &'a [History]) -> Vec<&'a History> {
        let mut rest: Vec<_> = all.iter().filter(|it| !std::ptr::eq(*it, self)).collect();
        gather(vec![self], &mut rest, |ours, theirs| ours.knows(theirs)).split_off(1)
    }
}

/// The flag that chooses it, and what an operator can recognise it by.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |words: BTreeSet<String>| Vec::from_iter(words).join(",");
        let ids = self.tenures.iter().map(|it| format!("{:032x}", it.cluster));
        let addrs = list(
            self.tenures
                .iter()
                .filter_map(|it| it.addr.clone())
                .collect(),
        );
        write!(f, "--timeline {}", list(ids.collect()))?;
        if !addrs.is_empty() {
            write!(f, " for the shards at {}", addrs.escape_debug())?;
        }
        match self.start_ms() {
            0 => Ok(()),
            NEVER => write!(f, " (restored, and still fenced)"),
            start_ms => write!(f, " (serving since {})", iso(start_ms)),
        }
    }
}

/// Moves from `rest` to `found` all that a chain of links leads to.
fn gather<T>(mut found: Vec<T>, rest: &mut Vec<T>, links: impl Fn(&T, &T) -> bool) -> Vec<T> {
    let mut next = 0;
    while let Some(one) = found.get(next) {
        let linked: Vec<_> = rest.extract_if(.., |other| links(one, other)).collect();
        found.extend(linked);
        next += 1;
    }
    found
}

/// The first history has all of `together`, unless that is empty.
fn group(mut together: Vec<Tenure>, mut rest: Vec<Tenure>) -> Vec<History> {
    let mut histories = Vec::new();
    while !together.is_empty() || !rest.is_empty() {
        if together.is_empty() {
            together.push(rest.remove(0));
        }
        let first = std::mem::take(&mut together);
        let tenures = gather(first, &mut rest, |a, b| a.knows(b) && b.knows(a));
        histories.push(History { tenures });
    }
    histories
}

impl Archive {
    pub(super) fn shard_timelines(&self) -> impl Iterator<Item = &Timeline> {
        self.timelines.iter().filter(|it| it.shard.is_some())
    }

    /// Whether there is one timeline for each shard of one set. This reads no log.
    pub fn is_plainly_one_history(&self) -> io::Result<bool> {
        let (mut names, mut sets) = (BTreeSet::new(), BTreeSet::new());
        for timeline in self.shard_timelines() {
            if !names.insert(&timeline.shard) {
                return Ok(false);
            }
            if let Some(base) = timeline.bases.last() {
                sets.extend(self.shard_state_in(base)?.map(|state| state.map.id));
            }
        }
        Ok(sets.len() < 2)
    }

    /// The histories of all shards' timelines.
    pub fn histories(&self, bars: Bars) -> io::Result<Vec<History>> {
        let mut tenures = Vec::new();
        for timeline in self.shard_timelines() {
            tenures.extend(self.tenures(timeline, bars)?);
        }
        Ok(group(Vec::new(), tenures))
    }

    /// The history of the running timelines comes first, and its ancestors are among the others.
    /// Timelines that none of them knows are not read.
    pub(super) fn histories_from(
        &self,
        is_running: impl Fn(&Timeline) -> bool,
        bars: Bars,
    ) -> io::Result<Vec<History>> {
        let (mut due, mut unread): (Vec<_>, Vec<_>) =
            self.shard_timelines().partition(|it| is_running(it));
        let (mut running, mut rest) = (Vec::new(), Vec::new());
        while let Some(timeline) = due.pop() {
            let mut tenures = self.tenures(timeline, bars)?;
            for (_, cluster) in tenures.iter().flat_map(|it| &it.known) {
                due.extend(unread.extract_if(.., |it| it.folder.cluster == *cluster));
            }
            running.extend(tenures.pop_if(|_| is_running(timeline)));
            rest.extend(tenures);
        }
        Ok(group(running, rest))
    }
}
