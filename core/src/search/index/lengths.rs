//! The lengths of the documents as a column, so that scoring a match does not read its summary.
//!
//! A row holds a little-endian u16 for each of 128 consecutive numbers. A row of zeros is not stored.

use bytes::Bytes;

use super::{Index, LENGTHS, Summary, terms};
use crate::keyspace::Failure;
use crate::keyspace::collection::damaged;

const PER_ROW: u64 = 128;
const EMPTY_ROW: [u8; 2 * PER_ROW as usize] = [0; _];

/// Stands for all greater lengths too. The summary has the exact one.
const LONG: u16 = u16::MAX;

impl Index<'_> {
    /// Gives the length of any document. It is quickest for ascending numbers.
    pub(in crate::search) fn lengths(&self) -> impl FnMut(u64) -> Result<u64, Failure> {
        let (mut current, mut row) = (None, Bytes::new());
        move |number| {
            if current != Some(number / PER_ROW) {
                (row, current) = (self.row_of_lengths(number)?, Some(number / PER_ROW));
            }
            match u16::from_le_bytes(row.as_chunks().0[(number % PER_ROW) as usize]) {
                LONG => Ok(Summary::decode(&self.summary_of(number)?)?.length),
                length => Ok(length.into()),
            }
        }
    }

    /// Whether two documents have their lengths in one row.
    pub(in crate::search) fn share_lengths(left: u64, right: u64) -> bool {
        left / PER_ROW == right / PER_ROW
    }

    pub(super) fn set_length(&mut self, number: u64, length: u64) -> Result<(), Failure> {
        let (key, mut row) = (
            terms::number_bytes(number / PER_ROW),
            self.row_of_lengths(number)?.to_vec(),
        );
        row.as_chunks_mut().0[(number % PER_ROW) as usize] =
            u16::try_from(length).unwrap_or(LONG).to_le_bytes();
        match row == EMPTY_ROW {
            true => self.trees.remove(LENGTHS, &key).map(drop),
            false => self.trees.put(LENGTHS, &key, &row).map(drop),
        }
    }

    /// The lengths above zero.
    pub(super) fn count_lengths(&self) -> Result<u64, Failure> {
        let mut count = 0;
        self.scan(LENGTHS, 0..self.len(LENGTHS), |_, row| {
            count += row
                .value()?
                .chunks(2)
                .filter(|length| *length != [0, 0])
                .count() as u64;
            Ok::<_, Failure>(())
        })?;
        Ok(count)
    }

    fn row_of_lengths(&self, number: u64) -> Result<Bytes, Failure> {
        let row = self
            .trees
            .get(LENGTHS, &terms::number_bytes(number / PER_ROW))?;
        let row = row.unwrap_or(Bytes::from_static(&EMPTY_ROW));
        (row.len() == EMPTY_ROW.len())
            .then_some(row)
            .ok_or_else(damaged)
    }
}
