//! The pieces that a restore needs, verified before anything is written.

use std::io::{self, ErrorKind};

use indicatif::ProgressBar;
use kvd_core::keyspace::snapshot;
use kvd_core::storage::Mark;
use openraft::EntryPayload;

use super::conflict::may_follow;
use super::piece::{Kind, Piece, damaged, is_damage};
use super::{Archive, Error, Moment, Point, Target, Timeline};
use crate::progress::Bars;
use crate::raft::apply::entries::history::HistoryHash;
use crate::raft::apply::entries::inspect::first_batches;
use crate::raft::apply::position::Position;
use crate::raft::{Entry, entry};

/// Small pieces are read side by side, since a bucket takes about as long for one as for many.
const PIECES_AT_ONCE: usize = 16;
const SMALL_PIECE_BYTES: u64 = 64 << 10;

/// The way to one moment.
pub struct Plan {
    /// The id of the timeline.
    pub timeline: u128,
    pub target: Target,
    /// Damaged pieces that others replace.
    pub warnings: Vec<String>,
    /// `None` if the log pieces begin with the cluster's first entry.
    pub(crate) base: Option<(Piece, Mark)>,
    pub(crate) logs: Vec<Piece>,
}

impl Plan {
    /// The first entry to apply.
    pub(crate) fn first(&self) -> u64 {
        self.base.as_ref().map_or(0, |(base, _)| base.last + 1)
    }
}

/// The end of the part of a plan that has been verified.
#[derive(Clone, Copy, Default)]
struct Link {
    next: u64,
    history: HistoryHash,
    /// `None` before the cluster's first entry.
    term: Option<u64>,
}

impl Link {
    fn after_base(mark: &Mark) -> Self {
        let log_id = Position::from_mark(mark).ok().and_then(|it| it.log_id);
        Link {
            next: mark.index + 1,
            history: Position::history_of(mark),
            term: log_id.map(|id| id.leader_id.term),
        }
    }

    /// The link after entry `last` of a piece or after its end; `None` if it continues another
    /// history. Without hashes only the terms can show that.
    fn through(mut self, piece: &Piece, entries: &[Entry], last: u64) -> Option<Self> {
        let (known, new) = entries.split_at((self.next - piece.first) as usize);
        let term_of = |entry: &Entry| entry.log_id.leader_id.term;
        if known.iter().fold(piece.before, HistoryHash::after) != self.history
            || known
                .last()
                .is_some_and(|it| Some(term_of(it)) != self.term)
        {
            return None;
        }
        for entry in new.iter().take_while(|entry| entry.log_id.index <= last) {
            if self.history == HistoryHash::NONE
                && self.term.is_some_and(|term| !may_follow(term, entry))
            {
                return None;
            }
            self = Link {
                next: self.next + 1,
                history: self.history.after(entry),
                term: Some(term_of(entry)),
            };
        }
        Some(self)
    }
}

fn describe(piece: &Piece, error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::UnexpectedEof => format!("{} is damaged: it is cut short", piece.path()),
        _ => format!("{} is damaged: {error}", piece.path()),
    }
}

impl Timeline {
    /// Adds to a problem at entry `index` the nearest moments that can be reached.
    fn around(&self, index: u64, problem: &str) -> Error {
        let ranges = self.ranges();
        let is_reachable = |point: &Point| {
            let mut ranges = ranges.iter();
            ranges.any(|range| (range.from.index..=range.to.index).contains(&point.index))
        };
        let ends = self.bases.iter().chain(&self.logs).map(Piece::end);
        let before = ends
            .filter(|end| end.index < index && is_reachable(end))
            .max();
        let mut text = match before {
            Some(point) => format!("{problem}; the last moment that can be reached is {point}"),
            None => format!("{problem}; no earlier moment can be reached"),
        };
        if let Some(base) = self.bases.iter().find(|base| base.last > index) {
            text += &format!(", and the next is {}", base.end());
        }
        Error::Unreachable(text)
    }

    pub(super) fn missing(&self, index: u64) -> Error {
        let mut holes = self.holes().into_iter();
        let hole = holes.find(|hole| (hole.first..=hole.last).contains(&index));
        let next = self.logs.iter().find(|log| log.first > index);
        let folder = Kind::Log.path_in(next.map_or(self.folder, |log| log.folder));
        let problem = match hole.map(|hole| (hole.first, hole.last, hole.is_recorded)) {
            Some((first, last, true)) => {
                format!("entries {first} to {last} are in a gap: they were never archived")
            }
            Some((first, last, false)) => {
                format!("entries {first} to {last} are missing: there is no {folder}/{first:020}-*")
            }
            None => format!("entry {index} is missing from {folder}"),
        };
        self.around(index, &problem)
    }

    pub(super) fn unreadable(&self, piece: &Piece, error: io::Error) -> Error {
        match is_damage(&error) {
            true => self.around(piece.first, &describe(piece, &error)),
            false => Error::Io(error),
        }
    }

    /// The log pieces that hold the entries `from..=to`, as far as there are any, without `skipped`.
    pub(crate) fn chain(&self, from: u64, to: u64, skipped: &[Piece]) -> Vec<Piece> {
        let mut logs = self
            .logs
            .iter()
            .filter(|log| !skipped.contains(log))
            .peekable();
        let (mut next, mut chain) = (from, Vec::new());
        while next <= to {
            let begun = std::iter::from_fn(|| logs.next_if(|log| log.first <= next));
            match begun.max_by_key(|log| log.last) {
                Some(log) if log.last >= next => next = chain.push_mut(*log).last + 1,
                _ => break,
            }
        }
        chain
    }
}

impl Archive {
    /// Finds the pieces for a moment, and reads each to check it.
    pub fn plan(&self, moment: Moment, bars: Bars) -> Result<Plan, Error> {
        let (timeline, target) = self.locate(moment)?;
        let newest_base = target.index - u64::from(target.batches.is_some());
        self.plan_from(timeline, newest_base, target, bars)
    }

    /// The same for an entry of one of the timelines.
    pub fn plan_in(&self, timeline: u128, index: u64, bars: Bars) -> Result<Plan, Error> {
        let found = self.timelines.iter().find(|it| it.id == timeline);
        let missing = || Error::Unreachable(format!("there is no timeline {timeline:032x}"));
        self.plan_from(
            found.ok_or_else(missing)?,
            index,
            Target::after(index),
            bars,
        )
    }

    /// The same with a base that is not after entry `newest_base`.
    pub(crate) fn plan_from(
        &self,
        timeline: &Timeline,
        newest_base: u64,
        target: Target,
        bars: Bars,
    ) -> Result<Plan, Error> {
        let mut plan = Plan {
            timeline: timeline.id,
            target,
            warnings: Vec::new(),
            base: None,
            logs: Vec::new(),
        };
        let older = timeline
            .bases
            .iter()
            .filter(|base| base.last <= newest_base && timeline.is_trusted(base));
        for base in older.rev() {
            match self.verify_base(base, &bars("verifying the base", None)) {
                Ok(mark) => {
                    plan.base = Some((*base, mark));
                    break;
                }
                Err(error) if is_damage(&error) => plan.warnings.push(describe(base, &error)),
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(conflict) = timeline.conflict
            && target.index > conflict.last_shared.index
            && !plan.base.as_ref().is_some_and(|(base, _)| base.is_hashed())
        {
            return Err(Error::Unreachable(format!(
                "{conflict}; a copy of the cluster has written to this archive, and the later pieces do not \
                 identify their history; choose a moment up to entry {}",
                conflict.last_shared.index
            )));
        }
        let has_start = plan.base.is_some() || timeline.logs.first().is_some_and(|l| l.first == 0);
        let verified = match (has_start, plan.warnings.is_empty()) {
            (true, _) => self.verify_logs(timeline, &mut plan, bars),
            (false, true) => Err(timeline.around(target.index, "no base precedes that moment")),
            (false, false) => Err(Error::Unreachable("there is no older base".to_owned())),
        };
        match verified {
            Err(Error::Unreachable(text)) => {
                plan.warnings.push(text);
                Err(Error::Unreachable(plan.warnings.join("; ")))
            }
            verified => verified.map(|()| plan),
        }
    }

    fn verify_base(&self, base: &Piece, bar: &ProgressBar) -> io::Result<Mark> {
        match snapshot::verify(&mut bar.wrap_read(base.open(&self.store)?)) {
            Ok(header) if header.mark.index != base.last => {
                Err(damaged("it ends at another entry"))
            }
            Ok(header) if Position::history_of(&header.mark) != base.after => {
                Err(damaged("its history hash does not match its name"))
            }
            Ok(header) => Ok(header.mark),
            Err(snapshot::StreamError::Io(error)) => Err(error),
            Err(error) => Err(damaged(error)),
        }
    }

    fn verify_logs(&self, timeline: &Timeline, plan: &mut Plan, bars: Bars) -> Result<(), Error> {
        let (base, target) = (plan.base.as_ref(), plan.target);
        let mut link = base.map_or(Link::default(), |(_, mark)| Link::after_base(mark));
        let (mut skipped, mut fault) = (Vec::new(), None::<(Piece, String)>);
        while link.next <= target.index {
            let chain = timeline.chain(link.next, target.index, &skipped);
            if chain.is_empty() {
                return Err(match fault {
                    Some((piece, problem)) => timeline.around(piece.first, &problem),
                    None => timeline.missing(link.next),
                });
            }
            let bytes = chain.iter().map(|piece| piece.bytes).sum();
            let bar = bars("verifying the log", Some(bytes));
            for (piece, entries) in self.read_logs(&chain) {
                let linked = match entries {
                    Ok(entries) => {
                        check_batches(&entries, target)?;
                        link.through(piece, &entries, target.index).ok_or_else(|| {
                            format!("{} continues another history of the cluster", piece.path())
                        })
                    }
                    Err(error) if is_damage(&error) => Err(describe(piece, &error)),
                    Err(error) => return Err(error.into()),
                };
                match linked {
                    Ok(linked) => link = linked,
                    Err(problem) => {
                        fault = Some((*skipped.push_mut(*piece), problem));
                        break;
                    }
                }
                plan.warnings
                    .extend(fault.take().map(|(_, problem)| problem));
                plan.logs.push(*piece);
                bar.inc(piece.bytes);
            }
        }
        Ok(())
    }

    /// Each piece with its entries, in order.
    pub(crate) fn read_logs<'a>(
        &'a self,
        pieces: &'a [Piece],
    ) -> impl Iterator<Item = (&'a Piece, io::Result<Vec<Entry>>)> {
        let small = pieces.chunk_by(|a, b| a.bytes.max(b.bytes) <= SMALL_PIECE_BYTES);
        let batches = small.flat_map(|small| small.chunks(PIECES_AT_ONCE));
        batches.flat_map(move |batch| {
            std::thread::scope(|scope| {
                let read =
                    |piece: &'a Piece| scope.spawn(move || (piece, piece.entries(&self.store)));
                let threads = Vec::from_iter(batch.iter().map(read)).into_iter();
                Vec::from_iter(threads.map(|thread| thread.join().expect("it does not panic")))
            })
        })
    }
}

/// Checks that this version can apply the entries, and that the target names a batch that exists.
fn check_batches(entries: &[Entry], target: Target) -> Result<(), Error> {
    for entry in entries.iter().filter(|e| e.log_id.index <= target.index) {
        let index = entry.log_id.index;
        if let EntryPayload::Normal(proposal) = &entry.payload {
            entry::decode(proposal.bytes.clone())
                .map_err(|error| Error::Unreachable(format!("entry {index}: {error}")))?;
        }
        if let Some(count) = target.batches.filter(|_| index == target.index)
            && first_batches(entry, count).is_none()
        {
            let text = format!("entry {index} has no batch {}", count + 1);
            return Err(Error::Unreachable(text));
        }
    }
    Ok(())
}
