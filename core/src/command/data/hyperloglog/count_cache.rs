//! The counts of recently read sketches.
//!
//! Redis keeps the count in the sketch, which here would turn a read into a log entry. This cache
//! compares all bytes of a sketch, so it changes no result.

use std::sync::Mutex;

use super::estimate::cardinality;
use super::sketch::Sketch;
use crate::keyspace::hash48;
use crate::lock::Locked as _;
use crate::resp::Reply;

/// This many dense sketches take 3 MiB.
const SLOTS: usize = 256;

static COUNTS: [Mutex<Option<(Vec<u8>, i64)>>; SLOTS] = [const { Mutex::new(None) }; SLOTS];

/// The count of the sketch in `bytes`. Its `key` only chooses the slot.
pub(super) fn count(key: &[u8], bytes: Vec<u8>) -> Result<i64, Reply> {
    let slot = &COUNTS[hash48(key) as usize % SLOTS];
    if let Some((known, count)) = &*slot.locked()
        && *known == bytes
    {
        return Ok(*count);
    }
    let count = cardinality(&Sketch::decode(&bytes)?.ranks());
    *slot.locked() = Some((bytes, count));
    Ok(count)
}
