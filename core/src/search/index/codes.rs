//! Stores the codes of vectors. A field has none until its first vectors have given it a centre.

use super::{CODES, Index, VECTORS, terms, vector_key};
use crate::keyspace::Failure;
use crate::keyspace::collection::{Row, damaged, padded};
use crate::search::codes::{Block, CENTRE_VECTORS, Coder, SLOTS};
use crate::search::schema::VectorField;

/// Coding this many numbers takes as long as a posting.
const DIMENSIONS_PER_POSTING: usize = 64;

impl Index<'_> {
    /// `None` while the field has no codes.
    pub(in crate::search) fn coder<'f>(
        &self,
        field: usize,
        definition: &'f VectorField,
    ) -> Result<Option<Coder<'f>>, Failure> {
        let centre = self.trees.get(CODES, &terms::of_field(field))?;
        Ok(centre.map(|centre| Coder::new(definition, &centre)))
    }

    /// Visits the rows of codes of a field, or those in `wanted`, with their numbers.
    pub(in crate::search) fn code_rows<E: From<Failure>>(
        &self,
        field: usize,
        wanted: Option<&[u64]>,
        visit: impl FnMut(u64, Row<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let prefix = terms::of_field(field);
        let ranks = self.ranks(CODES, &prefix)?;
        self.rows_of(
            (CODES, &prefix, ranks.start + 1..ranks.end),
            wanted,
            |row| *row,
            visit,
        )
    }

    /// Follows the vectors that a document has changed, by position. Returns the work, in postings.
    pub(super) fn update_codes(
        &mut self,
        (field, definition): (usize, &VectorField),
        number: u64,
        changes: &[(usize, Option<&[u8]>)],
    ) -> Result<usize, Failure> {
        let work = 1 + definition.dimensions / DIMENSIONS_PER_POSTING;
        if let Some(coder) = self.coder(field, definition)? {
            for &(position, vector) in changes {
                self.set_code(&coder, field, (number, position), vector)?;
            }
            return Ok(work * changes.len());
        }
        if self.ranks(VECTORS, &terms::of_field(field))?.count() < CENTRE_VECTORS {
            return Ok(0);
        }
        let mut all = Vec::new();
        self.for_each_vector(field, definition, |place, vector| {
            all.push((place, vector.to_vec()));
            Ok(())
        })?;
        let centre = Coder::centre_of(definition, all.iter().map(|(_, vector)| &vector[..]));
        self.trees.put(CODES, &terms::of_field(field), &centre)?;
        let coder = Coder::new(definition, &centre);
        for (place, vector) in &all {
            self.set_code(&coder, field, *place, Some(vector))?;
        }
        Ok(work * all.len())
    }

    /// Whether the field has no codes, or exactly those of its vectors.
    pub(super) fn has_right_codes(
        &self,
        field: usize,
        definition: &VectorField,
    ) -> Result<bool, Failure> {
        let Some(coder) = self.coder(field, definition)? else {
            return Ok(true);
        };
        let (mut are_equal, mut surplus) = (true, 0_i64);
        self.for_each_vector(field, definition, |(number, position), vector| {
            let stored = self.code_row(&coder, &row_key(&coder, field, (number, position)))?;
            let mut expected = stored.clone();
            set_in_row(&coder, &mut expected, number, Some(vector));
            are_equal &= stored == expected;
            surplus -= 1;
            Ok(())
        })?;
        self.code_rows(field, None, |_, row| {
            row.with_tail(coder.row_bytes(), |row| {
                surplus += i64::from(count_in_row(&coder, row))
            })
        })?;
        Ok(are_equal && surplus == 0)
    }

    fn code_row(&self, coder: &Coder<'_>, key: &[u8]) -> Result<Vec<u8>, Failure> {
        let Some(stored) = self.trees.get(CODES, key)? else {
            return Ok(vec![0; coder.row_bytes()]);
        };
        Ok(stored[stored
            .len()
            .checked_sub(coder.row_bytes())
            .ok_or_else(damaged)?..]
            .to_vec())
    }

    fn set_code(
        &mut self,
        coder: &Coder<'_>,
        field: usize,
        (number, position): (u64, usize),
        vector: Option<&[u8]>,
    ) -> Result<(), Failure> {
        let key = row_key(coder, field, (number, position));
        let mut row = self.code_row(coder, &key)?;
        set_in_row(coder, &mut row, number, vector);
        match count_in_row(coder, &row) {
            0 => self.trees.remove(CODES, &key).map(drop),
            _ => self.trees.put(CODES, &key, &padded(&row)).map(drop),
        }
    }

    /// `visit` gets each with the number of its document and its position there.
    fn for_each_vector(
        &self,
        field: usize,
        definition: &VectorField,
        mut visit: impl FnMut((u64, usize), &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let prefix = terms::of_field(field);
        self.scan(VECTORS, self.ranks(VECTORS, &prefix)?, |key, row| {
            let position = u16::from_be_bytes(*key.last_chunk().ok_or_else(damaged)?);
            let place = (terms::number_at(key, prefix.len())?, position.into());
            row.with_tail(definition.bytes(), |vector| visit(place, vector))?
        })
    }
}

fn row_key(coder: &Coder<'_>, field: usize, (number, position): (u64, usize)) -> Vec<u8> {
    vector_key(
        field,
        number / SLOTS as u64 / coder.blocks_per_row(),
        position,
    )
}

fn set_in_row(coder: &Coder<'_>, row: &mut [u8], number: u64, vector: Option<&[u8]>) {
    let start = (number / SLOTS as u64 % coder.blocks_per_row()) as usize * coder.block_bytes();
    coder.set(
        &mut row[start..][..coder.block_bytes()],
        number as usize % SLOTS,
        vector,
    );
}

fn count_in_row(coder: &Coder<'_>, row: &[u8]) -> u32 {
    row.chunks(coder.block_bytes())
        .map(|block| Block(block).used().count_ones())
        .sum()
}
