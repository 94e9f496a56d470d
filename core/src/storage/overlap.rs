//! Keeps many reads in flight during a long scan of a slow engine.
//!
//! Engine keys are hashes or counters, so the keys of one piece predict where the next pieces begin.
//! Threads read those ranges into buffers, which the caller gets in order. A wrong prediction only
//! costs time. The scan measures the engine itself, since no client may be reading.

use std::sync::OnceLock;
use std::time::Duration;

use super::read_waits::WAIT_NS_MIN;
use super::threads::{self, ReadThreads, ThreadPermit};
use super::{Engine, Flow, Range, Read, Result, continue_if};

/// What a thread should read in one round. The rows stay in memory until the scan reaches them.
const PIECE_BYTES: usize = 96 << 10;
const PAGE_BYTES: usize = 4 << 10;

/// A range with more ends its round.
const PIECE_BYTES_MAX: usize = 3 * PIECE_BYTES;

/// A quick scan is measured again after this much.
const DIRECT_BYTES: usize = 32 * PIECE_BYTES;

/// The first pieces on an engine that is known to be slow. The first two are read alone.
const SHORT_PIECE_BYTES: usize = PIECE_BYTES / 8;

/// The ranges of a round double from this number on, so that a scan which ends wastes little.
const RANGES_MIN: usize = 4;

/// The ranges of a round after one in which clients have read more than this many keys from the engine.
const YIELDING_RANGES: usize = 12;

/// A scan is many calls, so a change of the contents may show in some ranges only.
#[derive(Clone, Copy)]
pub(super) struct Overlapped<'a> {
    pub(super) rows: &'a (dyn Read + Sync),
    pub(super) is_slow: bool,
    /// Counts the reads that a scan yields to.
    pub(super) others_reads: &'a (dyn Fn() -> u64 + Sync),
}

impl<'a> Overlapped<'a> {
    /// For apply, which clients wait for, so it yields to nothing.
    pub(super) fn of(engine: &'a dyn Engine) -> Self {
        Overlapped {
            rows: engine,
            is_slow: engine.is_slow(),
            others_reads: &|| 0,
        }
    }
}

type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Flow;

impl Read for Overlapped<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.rows.get(key, out)
    }

    fn scan(&self, range: Range<'_>, out: Visitor<'_>) -> Result<()> {
        match threads::lent().filter(|_| !range.reverse) {
            Some(threads) => Scan {
                engine: *self,
                threads,
                range,
            }
            .run(out),
            None => self.rows.scan(range, out),
        }
    }
}

/// Its methods return the key to go on from, or `None` at the end.
struct Scan<'a> {
    engine: Overlapped<'a>,
    threads: &'a ReadThreads,
    range: Range<'a>,
}

#[derive(Default)]
struct Piece {
    bytes: Vec<u8>,
    /// The length of each key and value.
    rows: Vec<(usize, usize)>,
    /// The first key of its range that did not fit.
    rest: Option<Vec<u8>>,
    time: Duration,
}

impl Scan<'_> {
    fn run(&self, out: Visitor<'_>) -> Result<()> {
        let mut bytes = if self.engine.is_slow {
            SHORT_PIECE_BYTES
        } else {
            PIECE_BYTES
        };
        let mut next = self.pass_directly(self.range.from, bytes, out)?;
        while let Some(first) = next {
            let probe = self.read(&first, self.range.to, bytes)?;
            let (true, Some(rest)) = (probe.show(out), &probe.rest) else {
                break;
            };
            next = if probe.has_waited() {
                self.pass_in_rounds(&first, rest, PIECE_BYTES / bytes, out)?
            } else if bytes < PIECE_BYTES {
                probe.rest
            } else {
                self.pass_directly(rest, DIRECT_BYTES, out)?
            };
            bytes = PIECE_BYTES.min(2 * bytes);
        }
        Ok(())
    }

    fn pass_directly(
        &self,
        from: &[u8],
        bytes_max: usize,
        out: Visitor<'_>,
    ) -> Result<Option<Vec<u8>>> {
        let (mut bytes, mut next) = (0, None);
        self.engine
            .rows
            .scan(Range { from, ..self.range }, &mut |key, value| {
                bytes += key.len() + value.len();
                let flow = out(key, value);
                // Large values are read efficiently as they are, and a probe would read one twice.
                if flow == Flow::Continue && bytes >= bytes_max && value.len() < PIECE_BYTES {
                    next = Some([key, &[0]].concat());
                    return Flow::Stop;
                }
                flow
            })?;
        Ok(next)
    }

    /// Goes on from `rest` for as long as the keys are about as dense as between `first` and it. A range
    /// grows to `stride_max` times that distance.
    fn pass_in_rounds(
        &self,
        first: &[u8],
        rest: &[u8],
        stride_max: usize,
        out: Visitor<'_>,
    ) -> Result<Option<Vec<u8>>> {
        let is_inside = |key: &Vec<u8>| self.range.to.is_none_or(|to| &key[..] < to);
        let mut predicted = continuation(first, rest).take_while(is_inside);
        let (mut from, mut ranges, mut stride) = (rest.to_vec(), RANGES_MIN, 1);
        while let Some(permit) = ThreadPermit::up_to(ranges) {
            let others_before = (self.engine.others_reads)();
            let ends = predicted
                .by_ref()
                .skip(stride - 1)
                .step_by(stride)
                .take(permit.0);
            let bounds: Vec<_> = [from].into_iter().chain(ends).collect();
            let pieces: Vec<_> = bounds[1..].iter().map(|_| OnceLock::new()).collect();
            let read = |n: usize| self.read(&bounds[n], Some(&bounds[n + 1]), PIECE_BYTES_MAX);
            (self.threads.each)(pieces.len(), &|n| _ = pieces[n].get_or_init(|| read(n)));
            let mut useful = 0;
            for (n, piece) in pieces.into_iter().enumerate() {
                let piece = piece.into_inner().unwrap_or_else(|| read(n))?;
                if !piece.show(out) {
                    return Ok(None);
                }
                if piece.rest.is_some() {
                    return Ok(piece.rest);
                }
                useful += usize::from(piece.has_waited());
            }
            from = bounds[bounds.len() - 1].clone();
            if useful < permit.0 / 2 {
                break;
            }
            let yields = (self.engine.others_reads)() - others_before > YIELDING_RANGES as u64;
            let ranges_max = if yields {
                YIELDING_RANGES
            } else {
                threads::OWN_MAX
            };
            if ranges >= ranges_max {
                stride = stride_max.min(2 * stride);
            }
            ranges = ranges_max.min(2 * ranges);
        }
        Ok(Some(from))
    }

    fn read(&self, from: &[u8], to: Option<&[u8]>, bytes_max: usize) -> Result<Piece> {
        let (mut piece, began) = (Piece::default(), (self.threads.stopwatch)());
        if to.is_some_and(|to| to <= from) {
            return Ok(piece);
        }
        self.engine.rows.scan(
            Range {
                from,
                to,
                reverse: false,
            },
            &mut |key, value| {
                if piece.bytes.len() + key.len() + value.len() > bytes_max {
                    piece.rest = Some(key.to_vec());
                } else {
                    piece.bytes.extend_from_slice(key);
                    piece.bytes.extend_from_slice(value);
                    piece.rows.push((key.len(), value.len()));
                }
                continue_if(piece.rest.is_none())
            },
        )?;
        piece.time = (self.threads.stopwatch)().saturating_sub(began);
        Ok(piece)
    }
}

impl Piece {
    fn has_waited(&self) -> bool {
        let pages = (self.bytes.len() / PAGE_BYTES) as u64;
        pages > 0 && self.time > Duration::from_nanos(pages * WAIT_NS_MIN)
    }

    /// Returns whether the scan goes on.
    fn show(&self, out: Visitor<'_>) -> bool {
        let mut rest = &self.bytes[..];
        self.rows.iter().all(|&(key_bytes, value_bytes)| {
            let (row, later) = rest.split_at(key_bytes + value_bytes);
            rest = later;
            out(&row[..key_bytes], &row[key_bytes..]) == Flow::Continue
        })
    }
}

/// Ascending keys after `second`, at its distance from `first`. Keys count as numbers around the byte
/// in which these two differ.
fn continuation(first: &[u8], second: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let common = first.iter().zip(second).take_while(|(a, b)| a == b).count();
    let start = common.saturating_sub(size_of::<u64>());
    let number = |key: &[u8]| {
        u128::from_be_bytes(std::array::from_fn(|n| {
            key.get(start + n).copied().unwrap_or(0)
        }))
    };
    let step = number(second) - number(first);
    let next = move |last: &u128| last.checked_add(step).filter(|_| step > 0);
    let numbers = std::iter::successors(next(&number(second)), next);
    numbers.map(move |number| [&second[..start], &number.to_be_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::storage::{Mark, MemoryEngine, Op, between};

    thread_local! {
        static SECONDS: Cell<u64> = const { Cell::new(0) };
        static WIDEST: Cell<usize> = const { Cell::new(0) };
    }

    const SLOW: ReadThreads = ReadThreads {
        stopwatch: || Duration::from_secs(SECONDS.replace(SECONDS.get() + 1)),
        each: |count, read| {
            WIDEST.set(WIDEST.get().max(count));
            (1..count).rev().for_each(read);
        },
        beside: |_, own| own(),
        sleep: drop,
        read_pacer: || None,
    };

    #[test]
    fn an_overlapped_scan_equals_a_plain_one_however_the_keys_lie() {
        let (engine, mut random) = (MemoryEngine::new(), StdRng::seed_from_u64(1));
        for n in 0..4000_u64 {
            let hash: u64 = random.random();
            let keys = [
                [&b"a"[..], &hash.to_be_bytes()].concat(),
                [&b"b"[..], &(n / 700).to_be_bytes(), &n.to_be_bytes()].concat(),
                [&b"c"[..], &(hash >> (n % 60)).to_be_bytes()].concat(),
                [&b"d"[..], &vec![0; n as usize % 300]].concat(),
                [&[0xff; 9][..], &hash.to_be_bytes()].concat(),
            ];
            for key in keys {
                let is_large = key[0] == b'b' && n % 999 == 0;
                let value = vec![n as u8; if is_large { PIECE_BYTES_MAX } else { 2000 }];
                engine
                    .write(&[Op::Put(&key, &value)], &Mark::default())
                    .unwrap();
            }
        }
        let all = Range {
            from: b"",
            to: None,
            reverse: false,
        };
        for (range, count) in [
            (all, usize::MAX),
            (all, 60),
            (all, 999),
            (between(b"a1", b"az"), 9999),
        ] {
            let scanned =
                [(false, false), (true, false), (true, true)].map(|(overlaps, is_slow)| {
                    let mut rows = Vec::new();
                    let out = &mut |key: &[u8], value: &[u8]| {
                        rows.push((key.to_vec(), value[0], value.len()));
                        continue_if(rows.len() < count)
                    };
                    let scan = Scan {
                        engine: Overlapped {
                            is_slow,
                            ..Overlapped::of(&engine)
                        },
                        threads: &SLOW,
                        range,
                    };
                    if overlaps {
                        scan.run(out)
                    } else {
                        engine.scan(range, out)
                    }
                    .unwrap();
                    rows
                });
            assert!(scanned.iter().all(|rows| *rows == scanned[0]), "{count}");
        }
        assert_eq!(WIDEST.take(), threads::OWN_MAX);
        let others_reads = &|| 1000 * SECONDS.get();
        let engine = Overlapped {
            others_reads,
            ..Overlapped::of(&engine)
        };
        Scan {
            engine,
            threads: &SLOW,
            range: all,
        }
        .run(&mut |_, _| Flow::Continue)
        .unwrap();
        assert_eq!(WIDEST.get(), YIELDING_RANGES);
    }
}
