//! LCS: the longest common subsequence of two strings, by dynamic programming. It keeps one row of
//! lengths and one backtracking bit per cell.

use crate::allowance;
use crate::command::args::{error, integer, is_word, syntax_error};
use crate::command::table::flag_sets::COSTLY;
use crate::command::{Answer, Call, Group, Spec};
use crate::keyspace::View;
use crate::resp::{Reply, refusal};
use crate::work::Work;

pub(crate) const ROWS: &[Spec] = &[Spec::read("lcs", -3, lcs)
    .keys(1, 2, 1)
    .flags(COSTLY)
    .check(|args| options(&args[3..]).map(drop))
    .complexity("O(N*M) with strings of N and M bytes")
    .docs(
        Group::String,
        "7.0.0",
        "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
        "Returns the longest common subsequence of two strings",
    )];

/// The maximum number of cells in the dynamic programming table, which grows with the product of
/// both lengths. This is Redis's limit: four bytes per cell in 512 MiB.
const CELLS_MAX: usize = 128 << 20;

#[derive(Default)]
struct Options {
    length_only: bool,
    ranges: bool,
    with_lengths: bool,
    shortest: usize,
}

fn options(args: &[&[u8]]) -> Result<Options, Reply> {
    let mut options = Options::default();
    let mut rest = args;
    while let [option, after @ ..] = rest {
        rest = after;
        if is_word(option, "LEN") {
            options.length_only = true;
        } else if is_word(option, "IDX") {
            options.ranges = true;
        } else if is_word(option, "WITHMATCHLEN") {
            options.with_lengths = true;
        } else if is_word(option, "MINMATCHLEN")
            && let [length, after @ ..] = after
        {
            options.shortest = usize::try_from(integer(length)?).unwrap_or(0);
            rest = after;
        } else {
            return Err(syntax_error());
        }
    }
    if options.length_only && options.ranges {
        return error("ERR If you want both the length and indexes, please just use IDX.");
    }
    Ok(options)
}

fn lcs(call: &Call<'_>, view: &View<'_>) -> Answer {
    let options = options(&call.args[3..])?;
    let a = view.get_string(call.args[1])?.unwrap_or_default();
    let b = view.get_string(call.args[2])?.unwrap_or_default();
    let Some(table) = Table::new(&a, &b) else {
        return refusal(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        );
    };
    let length = Reply::Int(table.length.into());
    if options.length_only {
        return Ok(length);
    }
    let pairs = table.pairs(&a, &b);
    if !options.ranges {
        let common: Vec<u8> = pairs.iter().rev().map(|(i, _)| a[*i]).collect();
        return Ok(Reply::Bulk(common.into()));
    }
    let matches = ranges(&pairs)
        .into_iter()
        .filter(|range| range.len >= options.shortest)
        .map(|range| {
            let bounds = |start: usize| {
                let end = start + range.len - 1;
                Reply::Array(vec![Reply::Int(start as i64), Reply::Int(end as i64)])
            };
            let mut fields = vec![bounds(range.a), bounds(range.b)];
            if options.with_lengths {
                fields.push(Reply::Int(range.len as i64));
            }
            Reply::Array(fields)
        });
    Ok(Reply::Map(vec![
        (Reply::bulk("matches"), Reply::Array(matches.collect())),
        (Reply::bulk("len"), length),
    ]))
}

/// The result of the dynamic programming pass.
struct Table {
    /// The length of the longest common subsequence of the whole strings.
    length: u32,
    /// One bit per pair of prefixes, row by row: whether dropping the last byte of the first prefix
    /// leaves a longer common subsequence than dropping that of the second.
    shortens_a: Vec<u64>,
    columns: usize,
}

impl Table {
    /// `None` when it would take too much memory.
    fn new(a: &[u8], b: &[u8]) -> Option<Self> {
        let cells = (a.len() + 1).checked_mul(b.len() + 1)?;
        if cells > CELLS_MAX {
            return None;
        }
        Work::Written.count(cells);
        allowance::reserve(cells / 8 + 4 * b.len()).ok()?;
        let mut table = Table {
            length: 0,
            shortens_a: vec![0; (a.len() * b.len()).div_ceil(64)],
            columns: b.len(),
        };
        let mut row = vec![0; b.len()];
        for (i, x) in a.iter().enumerate() {
            let (mut diagonal, mut left) = (0, 0);
            for (j, (y, cell)) in b.iter().zip(&mut row).enumerate() {
                let above = *cell;
                if x == y {
                    left = diagonal + 1;
                } else if above > left {
                    let (word, bit) = table.place(i, j);
                    table.shortens_a[word] |= bit;
                    left = above;
                }
                (diagonal, *cell) = (above, left);
            }
        }
        table.length = row.last().copied().unwrap_or(0);
        Some(table)
    }

    fn place(&self, i: usize, j: usize) -> (usize, u64) {
        let cell = i * self.columns + j;
        (cell / 64, 1 << (cell % 64))
    }

    /// The matched positions, from last to first. Among subsequences of equal length, this picks
    /// the same one as Redis.
    fn pairs(&self, a: &[u8], b: &[u8]) -> Vec<(usize, usize)> {
        let (mut i, mut j, mut pairs) = (a.len(), b.len(), Vec::new());
        while i > 0 && j > 0 {
            let (word, bit) = self.place(i - 1, j - 1);
            if a[i - 1] == b[j - 1] {
                (i, j) = (i - 1, j - 1);
                pairs.push((i, j));
            } else if self.shortens_a[word] & bit != 0 {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        pairs
    }
}

struct Range {
    a: usize,
    b: usize,
    len: usize,
}

/// Merges adjacent matches into ranges, last first.
fn ranges(pairs: &[(usize, usize)]) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for &(a, b) in pairs {
        match ranges.last_mut() {
            Some(last) if last.a == a + 1 && last.b == b + 1 => {
                (last.a, last.b) = (a, b);
                last.len += 1;
            }
            _ => ranges.push(Range { a, b, len: 1 }),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_size_limit_matches_redis() {
        let (a, b) = (vec![b'a'; 8000], vec![b'b'; 16_000]);
        let table = Table::new(&a, &b).unwrap();
        assert_eq!((table.length, table.pairs(&a, &b)), (0, Vec::new()));
        assert!(Table::new(&a, &vec![b'b'; 17_000]).is_none());
    }
}
