//! A HyperLogLog as the string that Redis stores.
//!
//! ```text
//! "HYLL" | encoding u8 | 3 unused bytes | cached count i64, little-endian | registers
//! ```
//!
//! A negative count is stale. Dense registers have six bits each, packed from the lowest bit.

use super::estimate::{self, REGISTERS, Ranks};
use super::sparse::Sparse;
use crate::command::args::error;
use crate::resp::Reply;

const MAGIC: &[u8] = b"HYLL";
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = REGISTERS / 4 * 3;

/// A sketch becomes dense rather than grow beyond this length: Redis's default for
/// `hll-sparse-max-bytes`. Changing it needs a feature level.
const SPARSE_BYTES_MAX: usize = 3000;

/// The longest valid sketch has a two-byte run for each register.
pub(super) const SKETCH_BYTES_MAX: usize = HEADER_BYTES + 2 * REGISTERS;

pub(super) struct Sketch {
    cache: i64,
    registers: Registers,
}

enum Registers {
    Sparse(Sparse),
    /// Four registers in every three bytes.
    Dense(Vec<[u8; 3]>),
}

impl Sketch {
    pub(super) fn empty() -> Self {
        Sketch {
            cache: 0,
            registers: Registers::Sparse(Sparse::empty()),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Reply> {
        let not_a_sketch = || error("WRONGTYPE Key is not a valid HyperLogLog string value.");
        let Some(([encoding, _, _, _, cache @ ..], body)) = bytes
            .strip_prefix(MAGIC)
            .and_then(<[u8]>::split_first_chunk::<{ HEADER_BYTES - MAGIC.len() }>)
        else {
            return not_a_sketch();
        };
        let registers = match *encoding {
            DENSE if body.len() == DENSE_BYTES => Registers::Dense(body.as_chunks().0.to_vec()),
            SPARSE => match Sparse::decode(body) {
                Some(sparse) => Registers::Sparse(sparse),
                None => return error("INVALIDOBJ Corrupted HLL object detected"),
            },
            _ => return not_a_sketch(),
        };
        Ok(Sketch {
            cache: i64::from_le_bytes(*cache),
            registers,
        })
    }

    /// Whether `bytes` are a dense sketch that none of `elements` would change. It copies nothing.
    pub(super) fn is_unchanged_by(bytes: &[u8], elements: &[&[u8]]) -> bool {
        let is_known = |element: &&[u8]| {
            let (index, rank) = estimate::observe(element);
            rank <= unpack(bytes[HEADER_BYTES..].as_chunks().0[index / 4])[index % 4]
        };
        bytes.len() == HEADER_BYTES + DENSE_BYTES
            && matches!(bytes.strip_prefix(MAGIC), Some([DENSE, ..]))
            && elements.iter().all(is_known)
    }

    /// The string, with its cached count marked as stale.
    pub(super) fn encode(&self) -> Vec<u8> {
        let encoding = self.sparse().map_or(DENSE, |_| SPARSE);
        let stale = self.cache | i64::MIN;
        let mut bytes = [MAGIC, &[encoding, 0, 0, 0], &stale.to_le_bytes()].concat();
        match &self.registers {
            Registers::Sparse(sparse) => sparse.encode(&mut bytes),
            Registers::Dense(packed) => bytes.extend_from_slice(packed.as_flattened()),
        }
        bytes
    }

    pub(super) fn sparse(&self) -> Option<&Sparse> {
        match &self.registers {
            Registers::Sparse(sparse) => Some(sparse),
            Registers::Dense(_) => None,
        }
    }

    /// Returns whether the sketch changed.
    pub(super) fn add(&mut self, element: &[u8]) -> bool {
        let (index, rank) = estimate::observe(element);
        self.raise(index, rank)
    }

    /// Raises a register to at least `rank`, and returns whether it changed.
    pub(super) fn raise(&mut self, index: usize, rank: u8) -> bool {
        match &mut self.registers {
            Registers::Sparse(sparse) => sparse
                .raise(index as u16, rank, SPARSE_BYTES_MAX - HEADER_BYTES)
                .unwrap_or_else(|| {
                    self.make_dense();
                    self.raise(index, rank)
                }),
            Registers::Dense(packed) => {
                let mut ranks = unpack(packed[index / 4]);
                let changes = rank > ranks[index % 4];
                if changes {
                    ranks[index % 4] = rank;
                    packed[index / 4] = pack(ranks);
                }
                changes
            }
        }
    }

    /// Raises each register to at least its rank in `ranks`.
    pub(super) fn raise_all(&mut self, mut ranks: Ranks) {
        if self.sparse().is_none() {
            self.merge_into(&mut ranks);
            return self.set_dense(&ranks);
        }
        for (index, rank) in ranks.iter().enumerate().filter(|(_, rank)| **rank > 0) {
            self.raise(index, *rank);
        }
    }

    fn set_dense(&mut self, ranks: &Ranks) {
        self.registers = Registers::Dense(ranks.as_chunks().0.iter().copied().map(pack).collect());
    }

    /// Returns whether it was sparse.
    pub(super) fn make_dense(&mut self) -> bool {
        let was_sparse = self.sparse().is_some();
        if was_sparse {
            self.set_dense(&self.ranks());
        }
        was_sparse
    }

    pub(super) fn ranks(&self) -> Ranks {
        let mut ranks = [0; REGISTERS];
        self.merge_into(&mut ranks);
        ranks
    }

    /// Raises each of `ranks` to at least this sketch's register.
    pub(super) fn merge_into(&self, ranks: &mut Ranks) {
        match &self.registers {
            Registers::Sparse(sparse) => sparse.merge_into(ranks),
            Registers::Dense(packed) => {
                // In two passes, so that the compiler vectorizes the second.
                let mut own = [[0; 4]; REGISTERS / 4];
                for (group, bytes) in own.iter_mut().zip(packed) {
                    *group = unpack(*bytes);
                }
                for (rank, own) in ranks.iter_mut().zip(own.as_flattened()) {
                    *rank = (*own).max(*rank);
                }
            }
        }
    }
}

fn unpack([low, middle, high]: [u8; 3]) -> [u8; 4] {
    let bits = u32::from_le_bytes([low, middle, high, 0]);
    let pairs = (bits & 0xfff) | (bits >> 12) << 16;
    ((pairs & 0x003f_003f) | (pairs & 0x0fc0_0fc0) << 2).to_le_bytes()
}

fn pack(ranks: [u8; 4]) -> [u8; 3] {
    let spread = u32::from_le_bytes(ranks);
    let pairs = (spread & 0x003f_003f) | (spread & 0x3f00_3f00) >> 2;
    let bits = (pairs & 0xfff) | (pairs >> 16) << 12;
    let [bytes @ .., _] = bits.to_le_bytes();
    bytes
}
