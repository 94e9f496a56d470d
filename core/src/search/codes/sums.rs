//! Adds up what the signs of a block select in a query's tables.

use super::SLOTS;

/// For the low and the high half of a byte, its 16 entries twice. None is above 60.
pub(super) type Table = [[u8; 32]; 2];

pub(super) fn sums(tables: &[Table], rows: &[[u8; SLOTS]]) -> [i32; SLOTS] {
    #[cfg(target_arch = "x86_64")]
    #[expect(unsafe_code, reason = "the processor has AVX2")]
    if is_x86_feature_detected!("avx2") {
        return unsafe { with_avx2(tables, rows) };
    }
    portable(tables, rows)
}

fn portable(tables: &[Table], rows: &[[u8; SLOTS]]) -> [i32; SLOTS] {
    let mut sums = [0; SLOTS];
    for ([low, high], row) in tables.iter().zip(rows) {
        for (sum, byte) in sums.iter_mut().zip(row) {
            *sum += i32::from(low[usize::from(byte & 15)] + high[usize::from(byte >> 4)]);
        }
    }
    sums
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn with_avx2(tables: &[Table], rows: &[[u8; SLOTS]]) -> [i32; SLOTS] {
    use std::arch::x86_64::{
        __m256i, _mm256_add_epi8, _mm256_add_epi16, _mm256_and_si256, _mm256_set1_epi8,
        _mm256_set1_epi16, _mm256_setzero_si256, _mm256_shuffle_epi8, _mm256_srli_epi16,
    };

    use wide::bytemuck::cast;

    /// Their sums fit 16 bits.
    const ROWS_MAX: usize = 512;
    let (mut sums, nibble) = ([0_i32; SLOTS], _mm256_set1_epi8(15));
    for (tables, rows) in tables.chunks(ROWS_MAX).zip(rows.chunks(ROWS_MAX)) {
        let (mut even, mut odd) = (_mm256_setzero_si256(), _mm256_setzero_si256());
        for ([low, high], row) in tables.iter().zip(rows) {
            let row: __m256i = cast(*row);
            let low = _mm256_shuffle_epi8(cast(*low), _mm256_and_si256(row, nibble));
            let high = _mm256_shuffle_epi8(
                cast(*high),
                _mm256_and_si256(_mm256_srli_epi16::<4>(row), nibble),
            );
            let both = _mm256_add_epi8(low, high);
            even = _mm256_add_epi16(even, _mm256_and_si256(both, _mm256_set1_epi16(0xff)));
            odd = _mm256_add_epi16(odd, _mm256_srli_epi16::<8>(both));
        }
        let halves: [[u16; 16]; 2] = [cast(even), cast(odd)];
        for (slot, sum) in sums.iter_mut().enumerate() {
            *sum = sum.wrapping_add(halves[slot % 2][slot / 2].into());
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use std::array::from_fn;

    use super::*;

    #[test]
    fn both_ways_agree_on_the_longest_vectors() {
        let table = |n: usize| [7, 11].map(|step| from_fn(|at| ((n + at % 16 * step) % 61) as u8));
        let tables: Vec<Table> = (0..4096).map(table).collect();
        let rows: Vec<_> = (0..4096)
            .map(|n| from_fn(|slot| (n * slot / 3) as u8))
            .collect();
        assert_eq!(sums(&tables, &rows), portable(&tables, &rows));
    }
}
