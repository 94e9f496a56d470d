//! The pieces that a restore needs, verified before anything is written.

use std::io::{self, ErrorKind};

use indicatif::ProgressBar;
use kvd_core::keyspace::snapshot;
use kvd_core::storage::Mark;
use openraft::EntryPayload;

use super::piece::{Piece, damaged};
use super::{Archive, Error, Moment, Point, Target, Timeline};
use crate::progress::Bars;
use crate::raft::apply::inspect::first_batches;
use crate::raft::{Entry, entry};

/// Small pieces are read side by side, since a bucket takes about as long for one as for many.
const PIECES_AT_ONCE: usize = 16;
const SMALL_PIECE_BYTES: u64 = 64 << 10;

/// The way to one moment.
pub struct Plan {
    pub cluster: u128,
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

/// Whether the piece is at fault, rather than the way to it.
fn is_damage(error: &io::Error) -> bool {
    use ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};
    matches!(
        error.kind(),
        InvalidData | InvalidInput | NotFound | UnexpectedEof
    )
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
        let folder = format!("{:032x}/log", self.cluster);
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

    /// The same with a base that is not after entry `newest_base`.
    pub(crate) fn plan_from(
        &self,
        timeline: &Timeline,
        newest_base: u64,
        target: Target,
        bars: Bars,
    ) -> Result<Plan, Error> {
        let mut plan = Plan {
            cluster: timeline.cluster,
            target,
            warnings: Vec::new(),
            base: None,
            logs: Vec::new(),
        };
        let older = timeline
            .bases
            .iter()
            .filter(|base| base.last <= newest_base);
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
            Ok(header) if header.mark.index == base.last => Ok(header.mark),
            Ok(_) => Err(damaged("it ends at another entry")),
            Err(snapshot::StreamError::Io(error)) => Err(error),
            Err(error) => Err(damaged(error)),
        }
    }

    fn verify_logs(&self, timeline: &Timeline, plan: &mut Plan, bars: Bars) -> Result<(), Error> {
        let (mut next, target) = (plan.first(), plan.target);
        let (mut skipped, mut fault) = (Vec::new(), None);
        while next <= target.index {
            let chain = timeline.chain(next, target.index, &skipped);
            if chain.is_empty() {
                return Err(match fault {
                    Some((piece, error)) => timeline.unreadable(&piece, error),
                    None => timeline.missing(next),
                });
            }
            let bytes = chain.iter().map(|piece| piece.bytes).sum();
            let bar = bars("verifying the log", Some(bytes));
            for (piece, entries) in self.read_logs(&chain) {
                match entries {
                    Ok(entries) => check_batches(&entries, target)?,
                    Err(error) if is_damage(&error) => {
                        fault = Some((*skipped.push_mut(*piece), error));
                        break;
                    }
                    Err(error) => return Err(error.into()),
                }
                let replaced = fault.take().map(|(piece, error)| describe(&piece, &error));
                plan.warnings.extend(replaced);
                next = plan.logs.push_mut(*piece).last + 1;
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
