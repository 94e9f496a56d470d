//! From the moment that a user names to an entry of one timeline.

use std::{fmt, str};

use super::piece::{Kind, Piece};
use super::{Archive, Error, Timeline};
use crate::date::iso;

/// The state after an entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    pub index: u64,
    /// Replicated time; 0 before a cluster's first timestamp.
    pub time_ms: u64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.time_ms {
            0 => write!(f, "entry {}", self.index),
            time_ms => write!(f, "entry {} at {}", self.index, iso(time_ms)),
        }
    }
}

/// What a user asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    Latest,
    /// The state that the cluster had at this time.
    Time(u64),
    Exact(Target),
}

/// How the timelines of an archive lie to a time.
pub enum Reach {
    /// All begin later.
    Later,
    /// One goes on until then.
    Within,
    /// The latest of those that have begun ends earlier. Its cluster may have been idle since.
    Ended { timeline: u128, end: Point },
    /// One has passed it, and was then reset to an earlier time. It may have passed it again, idle.
    Reset,
}

/// The state after an entry, or after some of its batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    pub index: u64,
    /// `None` means all.
    pub batches: Option<usize>,
}

impl Target {
    pub fn after(index: u64) -> Self {
        Target {
            index,
            batches: None,
        }
    }
}

/// Parses `INDEX` or `INDEX.BATCH`, and gives the state just before it. Batches count from 1.
impl str::FromStr for Target {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (index, batch) = text.trim().split_once('.').unwrap_or((text.trim(), "1"));
        match (index.parse::<u64>(), batch.parse::<usize>()) {
            (Ok(index @ 1..), Ok(1)) => Ok(Target::after(index - 1)),
            (Ok(index @ 1..), Ok(batch @ 2..)) => Ok(Target {
                index,
                batches: Some(batch - 1),
            }),
            _ => Err("expected a position from `kvd archive find`, such as 1234.2"),
        }
    }
}

/// Pieces of one timeline during which time does not fall.
struct Run<'a> {
    timeline: &'a Timeline,
    pieces: Vec<&'a Piece>,
    from: Point,
    to: Point,
}

impl fmt::Display for Run<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Run { from, to, .. } = self;
        write!(f, "{} from {from} to {to}", self.timeline)
    }
}

impl Timeline {
    fn runs(&self) -> Vec<Run<'_>> {
        let mut runs = Vec::<Run<'_>>::new();
        for piece in self.pieces() {
            match runs.last_mut() {
                Some(run) if piece.first <= run.to.index || piece.begin_ms >= run.to.time_ms => {
                    run.pieces.push(piece);
                    run.to = run.to.max(piece.end());
                    if run.from.time_ms == 0 {
                        run.from.time_ms = piece.begin_ms;
                    }
                }
                _ => runs.push(Run {
                    timeline: self,
                    pieces: vec![piece],
                    from: piece.begin(),
                    to: piece.end(),
                }),
            }
        }
        runs
    }

    /// The first moment that can be restored, and that has a time if any does.
    fn earliest(&self) -> Option<Point> {
        let from = self.ranges().first()?.from;
        let mut later = self.pieces().into_iter().map(Piece::begin);
        let timed = later.find(|point| point.index >= from.index && point.time_ms > 0);
        Some(timed.filter(|_| from.time_ms == 0).unwrap_or(from))
    }

    /// Equal for the timelines that are one until a fork for which no branch is named.
    fn trunk(&self) -> u128 {
        self.undecided.map_or(self.id, |fork| fork.parent)
    }
}

impl Archive {
    pub fn reach(&self, time_ms: u64) -> Reach {
        let mut latest = Vec::new();
        for timeline in &self.timelines {
            let mut begun = timeline.runs();
            begun.retain(|run| run.from.time_ms <= time_ms);
            latest.extend(begun.pop());
            if begun.iter().any(|run| run.to.time_ms >= time_ms) {
                return Reach::Reset;
            }
        }
        match latest.into_iter().max_by_key(|run| run.to.time_ms) {
            None => Reach::Later,
            Some(run) if run.to.time_ms >= time_ms => Reach::Within,
            Some(run) => Reach::Ended {
                timeline: run.timeline.id,
                end: run.to,
            },
        }
    }

    /// Finds the only timeline and entry that a moment can mean.
    pub(super) fn locate(&self, moment: Moment) -> Result<(&Timeline, Target), Error> {
        // The timeline of an idle shard ends early, and another shard's must not stand in for it.
        if self.has_several_shards() {
            return Err(Error::Unreachable(format!(
                "the archive holds several shards; choose one with --shard or --timeline: {}",
                self.describe_timelines()
            )));
        }
        let all = Vec::from_iter(self.timelines.iter().flat_map(Timeline::runs));
        let found = Vec::from_iter(all.iter().filter(|run| match moment {
            Moment::Latest => Some(run.to) == run.timeline.end(),
            Moment::Time(time_ms) => (run.from.time_ms..=run.to.time_ms).contains(&time_ms),
            Moment::Exact(target) => (run.from.index..=run.to.index).contains(&target.index),
        }));
        let list = |runs: &mut dyn Iterator<Item = &Run<'_>>| {
            Vec::from_iter(runs.map(Run::to_string)).join("; ")
        };
        let asked = match moment {
            Moment::Latest => "the latest moment".to_owned(),
            Moment::Time(time_ms) => iso(time_ms),
            Moment::Exact(target) => format!("entry {}", target.index),
        };
        for run in &found {
            self.check_forks(run.timeline.trunk(), moment, &asked)?;
        }
        // Before a fork, any branch stands for all.
        let chosen = |trunk| found.iter().find(|run| run.timeline.trunk() == trunk);
        let is_chosen = |run: &&Run<'_>| {
            chosen(run.timeline.trunk()).is_some_and(|it| it.timeline.id == run.timeline.id)
        };
        let mut found = Vec::from_iter(found.iter().copied().filter(is_chosen));
        if let [first, _, ..] = found[..] {
            let remedy = match found.iter().all(|run| run.timeline.id == first.timeline.id) {
                true => "time was reset, so use --index",
                false => "choose one with --timeline",
            };
            let places = list(&mut found.into_iter());
            return Err(Error::Unreachable(format!(
                "{asked} is ambiguous; {remedy}: {places}"
            )));
        }
        let Some(run) = found.pop() else {
            return Err(Error::Unreachable(format!(
                "the archive does not reach {asked}{}. It holds {}",
                self.remedy_outside(&all, moment),
                list(&mut all.iter())
            )));
        };
        let target = match moment {
            Moment::Latest => Target::after(run.to.index),
            Moment::Time(time_ms) => Target::after(self.index_at(run, time_ms)?),
            Moment::Exact(target) => target,
        };
        Ok((run.timeline, target))
    }

    /// Refuses a time for which the timelines of one cluster leave a choice, also after their ends.
    pub fn check_one_branch(&self, time_ms: u64) -> Result<(), Error> {
        let Some(trunk) = self.timelines.first().map(Timeline::trunk) else {
            return Ok(());
        };
        if self.timelines.iter().any(|it| it.trunk() != trunk) {
            return Err(Error::Unreachable(format!(
                "it has several branches; choose one with --timeline: {}",
                self.describe_timelines()
            )));
        }
        self.check_forks(trunk, Moment::Time(time_ms), &iso(time_ms))
    }

    /// Whether another timeline of the same cluster may lack entry `index` of this one.
    pub fn has_other_branch(&self, timeline: &Timeline, index: u64) -> bool {
        let moment = Moment::Exact(Target::after(index));
        let mut others = self.timelines.iter().filter(|it| it.id != timeline.id);
        others.any(|it| it.folder.cluster == timeline.folder.cluster)
            && timeline.forks.iter().any(|fork| fork.is_before(moment))
    }

    /// Refuses a moment at which the branches of `trunk` differ.
    fn check_forks(&self, trunk: u128, moment: Moment, asked: &str) -> Result<(), Error> {
        let branches = || self.timelines.iter().filter(|it| it.trunk() == trunk);
        let forks = branches().filter_map(|branch| branch.undecided);
        let passed = forks.filter(|fork| fork.is_before(moment));
        let Some(fork) = passed.min_by_key(|fork| fork.shared) else {
            return Ok(());
        };
        let ends = branches().map(|it| format!("{it} up to {}", it.end().unwrap_or_default()));
        Err(Error::Unreachable(format!(
            "{asked} is ambiguous, because timeline {trunk:032x} forks {}; choose one with \
             --timeline: {}",
            fork.place(),
            Vec::from_iter(ends).join("; ")
        )))
    }

    /// The end is no remedy for an earlier moment: it has the mistake that is to be undone.
    fn remedy_outside(&self, runs: &[Run<'_>], moment: Moment) -> String {
        let is_after = |point: &Point| match moment {
            Moment::Time(time_ms) => point.time_ms > time_ms,
            Moment::Exact(target) => point.index > target.index,
            Moment::Latest => false,
        };
        if !runs.iter().any(|run| is_after(&run.to)) {
            return "; omit the moment to use the archive's end".to_owned();
        }
        let starts = self.timelines.iter().filter_map(Timeline::earliest);
        match starts.min_by_key(|point| point.time_ms).filter(is_after) {
            Some(point) => format!("; the earliest moment is {point}"),
            None => String::new(),
        }
    }

    /// The last entry that is not later than `time_ms`.
    fn index_at(&self, run: &Run<'_>, time_ms: u64) -> Result<u64, Error> {
        let begun = || run.pieces.iter().filter(|piece| piece.begin_ms <= time_ms);
        let (mut found, mut fault) = (None, None);
        for piece in begun().filter(|piece| piece.end_ms > time_ms) {
            match piece.entries(&self.store) {
                Err(error) => fault = Some(run.timeline.unreadable(piece, error)),
                Ok(entries) => {
                    let earlier = piece
                        .times(&entries)
                        .skip(1)
                        .take_while(|it| *it <= time_ms);
                    found = found.max(Some(piece.first + earlier.count() as u64));
                }
            }
        }
        let ended = begun().filter(|piece| piece.end_ms <= time_ms);
        let last = ended.map(|piece| piece.end()).max().unwrap_or(run.from);
        // Overlapping pieces agree, unless they conflict. The later entry then shows that.
        if let Some(index) = found {
            return Ok(index.max(last.index));
        }
        let holds_next = |piece: &&Piece| match piece.kind {
            Kind::Base => piece.first == last.index + 1,
            _ => (piece.first..=piece.last).contains(&(last.index + 1)),
        };
        match fault {
            Some(fault) => Err(fault),
            None if last == run.to || run.pieces.iter().any(holds_next) => Ok(last.index),
            None => Err(run.timeline.missing(last.index + 1)),
        }
    }
}
