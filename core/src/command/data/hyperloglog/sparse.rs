//! The sparse encoding of registers: runs of equal ranks. Every number is stored less one.
//!
//! ```text
//! 00llllll           up to 64 empty registers
//! 01llllll llllllll  up to 16,384 empty registers
//! 1rrrrrll           up to 4 registers with a rank up to 32
//! ```

use std::fmt;

use super::estimate::{REGISTERS, Ranks};

const SHORT_GAP_MAX: u16 = 64;
const RUN_MAX: u16 = 4;
const RANK_MAX: u8 = 32;

/// Runs that cover every register once, in order.
pub(super) struct Sparse {
    runs: Vec<Run>,
    encoded_bytes: usize,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    start: u16,
    end: u16,
    rank: u8,
}

impl Sparse {
    pub(super) fn empty() -> Self {
        Sparse::of(vec![Run::new(0, REGISTERS as u16, 0)])
    }

    fn of(runs: Vec<Run>) -> Self {
        Sparse {
            encoded_bytes: encoded_bytes(&runs),
            runs,
        }
    }

    /// `None` unless the runs cover exactly all registers.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut runs, mut start) = (Vec::with_capacity(bytes.len() + 2), 0);
        let mut bytes = bytes.iter().copied();
        while usize::from(start) < REGISTERS {
            let (rank, more) = match bytes.next()? {
                byte @ ..0x40 => (0, byte.into()),
                byte @ 0x40..0x80 => (0, u16::from_be_bytes([byte - 0x40, bytes.next()?])),
                byte => ((byte - 0x80) / 4 + 1, (byte % 4).into()),
            };
            runs.push(Run::new(start, start + 1 + more, rank));
            start += 1 + more;
        }
        (usize::from(start) == REGISTERS && bytes.next().is_none()).then(|| Sparse::of(runs))
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.encoded_bytes);
        for run in &self.runs {
            let [high, low] = (run.len() - 1).to_be_bytes();
            match run.rank {
                0 if run.is_long_gap() => out.extend([0x40 + high, low]),
                0 => out.push(low),
                rank => out.push(0x80 + (rank - 1) * 4 + low),
            }
        }
    }

    pub(super) fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// Raises a register to at least `rank`, and returns whether it changed. `None`, without a
    /// change, if the rank is too high or the encoding would grow beyond `bytes_max`.
    ///
    /// The same registers have several encodings. Splitting one run and joining only whole
    /// neighbours yields the bytes that Redis stores.
    pub(super) fn raise(&mut self, index: u16, rank: u8, bytes_max: usize) -> Option<bool> {
        let at = self.runs.partition_point(|run| run.end <= index);
        let old = self.runs[at];
        if rank <= old.rank {
            return Some(false);
        }
        let window = at.saturating_sub(1)..self.runs.len().min(at + 2);
        let split = [
            Run::new(old.start, index, old.rank),
            Run::new(index, index + 1, rank),
            Run::new(index + 1, old.end, old.rank),
        ];
        let mut new = [
            &self.runs[window.start..at],
            &split,
            &self.runs[at + 1..window.end],
        ]
        .concat();
        new.retain(|run| run.len() > 0);
        let other_bytes = self.encoded_bytes - encoded_bytes(&self.runs[window.clone()]);
        if rank > RANK_MAX || other_bytes + encoded_bytes(&new) > bytes_max.max(self.encoded_bytes)
        {
            return None;
        }
        new.dedup_by(|next, run| run.join(*next));
        self.encoded_bytes = other_bytes + encoded_bytes(&new);
        self.runs.splice(window, new);
        Some(true)
    }

    pub(super) fn merge_into(&self, ranks: &mut Ranks) {
        for run in self.runs.iter().filter(|run| run.rank > 0) {
            for rank in &mut ranks[usize::from(run.start)..usize::from(run.end)] {
                *rank = run.rank.max(*rank);
            }
        }
    }
}

impl Run {
    fn new(start: u16, end: u16, rank: u8) -> Self {
        Run { start, end, rank }
    }

    fn len(self) -> u16 {
        self.end - self.start
    }

    fn is_long_gap(self) -> bool {
        self.len() > SHORT_GAP_MAX
    }

    /// Extends this run over the next if one byte can hold both, and returns whether it did.
    fn join(&mut self, next: Run) -> bool {
        let fits = self.rank == next.rank && self.len() + next.len() <= RUN_MAX;
        if fits {
            self.end = next.end;
        }
        fits
    }
}

/// The notation of PFDEBUG DECODE.
impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.rank {
            0 if self.is_long_gap() => write!(f, "Z:{}", self.len()),
            0 => write!(f, "z:{}", self.len()),
            rank => write!(f, "v:{rank},{}", self.len()),
        }
    }
}

fn encoded_bytes(runs: &[Run]) -> usize {
    runs.len() + runs.iter().filter(|run| run.is_long_gap()).count()
}
