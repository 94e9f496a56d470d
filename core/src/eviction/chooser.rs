//! Picks victims among the keys that the meter's hand passes.
//!
//! A key's *rank* is the time of its last use, or its deadline under `volatile-ttl`. The hand takes the
//! keys that rank among the lowest fifth of its previous lap. That approximates LRU as well as Redis's
//! sampling does, and needs no list of the keys. The cutoff comes from a whole lap, because the keys
//! of one hash tag or database are neighbours, and may all be in use.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;

use super::{Candidate, Policy, Victim, WalkStep};
use crate::keyspace::{ReadStamps, UseTime};

/// A lap takes the keys whose rank is in the lowest part of this many.
const CUTOFF_PARTS: usize = 5;

/// While writes wait, a lap takes this larger part, which costs fewer reads for each victim.
const HURRIED_CUTOFF_PARTS: usize = 3;

/// A lap's sample has between half of this many ranks and all of them.
const SAMPLE_RANKS_MAX: usize = 4096;

/// So many candidates of an unfinished lap can stand for the whole of it.
const PARTIAL_LAP_MIN: usize = 1 << 16;

/// After this many laps without a victim, every key is in constant use, and any may go.
const FRUITLESS_LAPS_MAX: u32 = 4;

/// The limits of one batch, so that the writes in its entry wait only some milliseconds.
const BATCH_VICTIMS_MAX: usize = 8192;
const BATCH_KEY_BYTES_MAX: usize = 512 << 10;
const BATCH_FREED_BYTES_MAX: u64 = 256 << 20;

/// A victim that has not been evicted yet.
#[derive(Debug, Clone)]
pub struct Chosen {
    pub victim: Victim,
    /// What its eviction takes off the count.
    pub bytes: u64,
    space: u32,
    rank: u64,
}

pub struct Chooser {
    policy: Policy,
    /// `None` if the policy ignores reads.
    reads: Option<Arc<ReadStamps>>,
    /// The highest rank that is taken; `None` before the first lap has ended.
    cutoff: Option<u64>,
    /// The ranks of the candidates that this lap has passed over.
    sample: RankSample,
    /// How many candidates this lap has taken.
    taken: usize,
    pool: Vec<Chosen>,
    pool_bytes: u64,
    pool_key_bytes: usize,
    /// The laps that have ended since the last victim was handed out.
    fruitless_laps: u32,
}

impl Chooser {
    pub fn new(policy: Policy) -> Self {
        Chooser {
            policy,
            reads: None,
            cutoff: None,
            sample: RankSample::new(),
            taken: 0,
            pool: Vec::new(),
            pool_bytes: 0,
            pool_key_bytes: 0,
            fruitless_laps: 0,
        }
    }

    pub fn set_reads(&mut self, reads: Option<Arc<ReadStamps>>) {
        self.reads = reads;
    }

    /// Takes a candidate, or else keeps its rank for the next cutoff.
    pub fn visit(&mut self, candidate: &Candidate<'_>) {
        let rank = self.rank_of(candidate);
        let Some(db) = candidate.db.filter(|_| self.cutoff >= Some(rank)) else {
            return self.sample.add(rank);
        };
        self.taken += 1;
        self.add(Chosen {
            victim: Victim {
                db,
                key: Bytes::copy_from_slice(candidate.key),
                index: candidate.meta.modified,
                ordinal: candidate.meta.ordinal.into(),
            },
            bytes: candidate.bytes,
            space: candidate.space,
            rank,
        });
    }

    /// Must follow each step of the hand.
    pub fn end_step(&mut self, step: WalkStep) {
        match step {
            WalkStep::InLap => {}
            WalkStep::LapEnded { .. } => {
                let sample = std::mem::replace(&mut self.sample, RankSample::new());
                self.cutoff = sample.rank_after(sample.seen / CUTOFF_PARTS);
                self.taken = 0;
                self.fruitless_laps += 1;
                if self.fruitless_laps >= FRUITLESS_LAPS_MAX {
                    self.cutoff = Some(u64::MAX);
                }
            }
            WalkStep::Restarted => {
                *self = Chooser {
                    reads: self.reads.take(),
                    ..Chooser::new(self.policy)
                };
            }
        }
    }

    /// For writes that wait: does not wait for the end of a long lap whose cutoff is missing or old.
    pub fn hurry(&mut self) {
        // The sample lacks the candidates that were taken. Without them, each call would raise the cutoff.
        let visited = self.sample.seen + self.taken;
        if visited >= PARTIAL_LAP_MIN
            && let Some(missing) = (visited / HURRIED_CUTOFF_PARTS).checked_sub(self.taken)
        {
            self.cutoff = self.cutoff.max(self.sample.rank_after(missing));
        }
    }

    /// Whether it has the victims to free `bytes`, or as many as one batch takes.
    pub fn has_enough(&self, bytes: u64) -> bool {
        self.pool_bytes >= bytes.min(BATCH_FREED_BYTES_MAX)
            || self.pool.len() >= BATCH_VICTIMS_MAX
            || self.pool_key_bytes >= BATCH_KEY_BYTES_MAX
    }

    /// The lowest victims that free `bytes`, as far as it has them and one batch takes them.
    pub fn take(&mut self, bytes: u64) -> Vec<Chosen> {
        self.pool.sort_by_key(|chosen| Reverse(chosen.rank));
        let mut batch = Vec::new();
        let mut freed_bytes = 0;
        let mut key_bytes = 0;
        while freed_bytes < bytes.min(BATCH_FREED_BYTES_MAX)
            && batch.len() < BATCH_VICTIMS_MAX
            && key_bytes < BATCH_KEY_BYTES_MAX
            && let Some(chosen) = self.pool.pop()
        {
            self.pool_bytes -= chosen.bytes;
            self.pool_key_bytes -= chosen.victim.key.len();
            let is_read_since = self.last_read(chosen.space, &chosen.victim.key) > chosen.rank;
            if is_read_since && self.cutoff != Some(u64::MAX) {
                continue;
            }
            freed_bytes += chosen.bytes;
            key_bytes += chosen.victim.key.len();
            batch.push(chosen);
            self.fruitless_laps = 0;
        }
        batch
    }

    /// Adds a victim, or returns one that apply has not got to.
    pub fn add(&mut self, chosen: Chosen) {
        self.pool_bytes += chosen.bytes;
        self.pool_key_bytes += chosen.victim.key.len();
        self.pool.push(chosen);
    }

    fn rank_of(&self, candidate: &Candidate<'_>) -> u64 {
        if self.policy == Policy::VolatileTtl {
            return candidate.meta.expires_at_ms.unwrap_or(u64::MAX);
        }
        let written = UseTime::of_write(candidate.meta.version()).0;
        written.max(self.last_read(candidate.space, candidate.key))
    }

    fn last_read(&self, space: u32, key: &[u8]) -> u64 {
        let reads = self.reads.as_ref();
        reads.map_or(0, |reads| reads.last_read(space, key).0)
    }
}

/// Every n-th rank of a lap. The records are ordered by a hash, so that is a random sample.
struct RankSample {
    ranks: Vec<u64>,
    seen: usize,
    stride: usize,
}

impl RankSample {
    fn new() -> Self {
        RankSample {
            ranks: Vec::new(),
            seen: 0,
            stride: 1,
        }
    }

    fn add(&mut self, rank: u64) {
        if self.seen.is_multiple_of(self.stride) {
            self.ranks.push(rank);
        }
        self.seen += 1;
        if self.ranks.len() == SAMPLE_RANKS_MAX {
            self.ranks = self.ranks.iter().copied().step_by(2).collect();
            self.stride *= 2;
        }
    }

    /// The rank that about `count` of those seen are below; `None` if it has seen none.
    fn rank_after(&self, count: usize) -> Option<u64> {
        let mut ranks = self.ranks.clone();
        let position = ranks.len().checked_sub(1)? * count / self.seen;
        Some(*ranks.select_nth_unstable(position).1)
    }
}
