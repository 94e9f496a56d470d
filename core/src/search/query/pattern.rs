//! Which words and tags a pattern stands for.

use smallvec::SmallVec;

use super::Pattern;

/// The longest wildcard or fuzzy pattern. Matching takes its length times the word's.
pub(super) const PATTERN_BYTES_MAX: usize = 1024;

/// Comparing this many bytes takes as long as a scanned row.
const BYTES_PER_ROW: usize = 32;

impl Pattern {
    /// For `Stemmed`, only the word itself matches. `spend` is told of work beyond one pass over the
    /// word, in rows, and can end it.
    pub(crate) fn matches<E>(
        &self,
        word: &[u8],
        spend: impl Fn(usize) -> Result<(), E>,
    ) -> Result<bool, E> {
        Ok(match self {
            Pattern::Exact(text) | Pattern::Stemmed(text) => word == text,
            Pattern::Prefix(text) => word.starts_with(text),
            Pattern::Suffix(text) => word.ends_with(text),
            Pattern::Infix(text) => memchr::memmem::find(word, text).is_some(),
            Pattern::Wildcard(pattern) => matches_wildcard(pattern, word, spend)?,
            Pattern::Fuzzy(text, edits) => is_within(text, word, usize::from(*edits)),
        })
    }

    /// What every word that [`Pattern::matches`] starts with.
    pub(crate) fn prefix(&self) -> &[u8] {
        match self {
            Pattern::Exact(text) | Pattern::Stemmed(text) | Pattern::Prefix(text) => text,
            Pattern::Wildcard(pattern) => {
                let special = memchr::memchr3(b'*', b'?', b'\\', pattern);
                &pattern[..special.unwrap_or(pattern.len())]
            }
            Pattern::Suffix(_) | Pattern::Infix(_) | Pattern::Fuzzy(..) => &[],
        }
    }
}

fn continues_character(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

fn characters(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.chunk_by(|_, &next| continues_character(next))
}

/// Backtracks only to the last star.
fn matches_wildcard<E>(
    mut pattern: &[u8],
    mut word: &[u8],
    spend: impl Fn(usize) -> Result<(), E>,
) -> Result<bool, E> {
    let mut last_star = None;
    while let Some(character) = characters(word).next() {
        match pattern {
            [b'*', rest @ ..] => {
                pattern = rest;
                last_star = Some((rest, word));
            }
            [b'?', rest @ ..] => (pattern, word) = (rest, &word[character.len()..]),
            [b'\\', byte, rest @ ..] if *byte == word[0] => (pattern, word) = (rest, &word[1..]),
            [byte, rest @ ..] if *byte == word[0] && *byte != b'\\' => {
                (pattern, word) = (rest, &word[1..]);
            }
            _ => {
                let Some((rest, tried)) = last_star else {
                    return Ok(false);
                };
                spend((tried.len() - word.len()) / BYTES_PER_ROW)?;
                let skipped = characters(tried).next().map_or(0, <[u8]>::len);
                (pattern, word) = (rest, &tried[skipped..]);
                last_star = Some((pattern, word));
            }
        }
    }
    Ok(pattern.iter().all(|&byte| byte == b'*'))
}

/// Whether the Levenshtein distance, in characters, is at most `edits`.
fn is_within(text: &[u8], word: &[u8], edits: usize) -> bool {
    let count = characters(text).count();
    if count.abs_diff(characters(word).count()) > edits {
        return false;
    }
    let mut row: SmallVec<usize, 32> = (0..=count).collect();
    for from in characters(word) {
        let mut diagonal = row[0];
        row[0] += 1;
        for (at, to) in characters(text).enumerate() {
            let replaced = diagonal + usize::from(from != to);
            diagonal = row[at + 1];
            row[at + 1] = replaced.min(diagonal + 1).min(row[at] + 1);
        }
        if row.iter().all(|&distance| distance > edits) {
            return false;
        }
    }
    row[count] <= edits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_match(pattern: &Pattern, word: &[u8]) -> bool {
        pattern.matches(word, |_| Ok::<_, ()>(())).unwrap()
    }

    #[test]
    fn patterns_match_their_words() {
        let wildcard = |text: &str| Pattern::Wildcard(text.into());
        for (pattern, prefix, matching, others) in [
            (Pattern::Stemmed("run".into()), "run", "run", "runs"),
            (Pattern::Prefix("ab".into()), "ab", "ab abc", "a cab"),
            (Pattern::Suffix("ab".into()), "", "ab cab", "abc"),
            (Pattern::Infix("ab".into()), "", "ab cabd", "acb"),
            (wildcard("a*b?"), "a", "abc abbé axxbxbc", "ab abcd xabc"),
            (wildcard(r"a\*\\*"), "a", r"a*\ a*\x", r"ab\ a*"),
            (wildcard("*??"), "", "ab 你好", "a 你"),
            (
                Pattern::Fuzzy("café".into(), 1),
                "",
                "café cafe caf xcafé",
                "ca acfé",
            ),
            (
                Pattern::Fuzzy("kitten".into(), 3),
                "",
                "sitting kit",
                "sittings ki",
            ),
        ] {
            let matches = |word: &str| is_match(&pattern, word.as_bytes());
            assert!(matching.split(' ').all(matches), "{pattern:?}");
            assert!(!others.split(' ').any(matches), "{pattern:?}");
            assert_eq!(pattern.prefix(), prefix.as_bytes());
        }
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        let pattern = Pattern::Wildcard(("*a".repeat(500) + "b").into());
        assert!(!is_match(&pattern, &[b'a'; 2000]));
    }
}
