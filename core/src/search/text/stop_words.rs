//! The words that an index leaves out.

use super::fold;

/// By default, Redis's English list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StopWords {
    /// Folded and sorted.
    custom: Option<Vec<Vec<u8>>>,
}

impl StopWords {
    pub(crate) fn new(words: &[&[u8]]) -> Self {
        let mut words: Vec<_> = words.iter().map(|word| fold(word).into_owned()).collect();
        words.sort();
        words.dedup();
        Self {
            custom: Some(words),
        }
    }

    /// The words, unless they are the default.
    pub(crate) fn custom(&self) -> Option<&[Vec<u8>]> {
        self.custom.as_deref()
    }

    /// `word` must be folded.
    pub(crate) fn contains(&self, word: &[u8]) -> bool {
        match &self.custom {
            Some(words) => words.binary_search_by(|known| known[..].cmp(word)).is_ok(),
            None => is_default(word),
        }
    }
}

#[rustfmt::skip]
fn is_default(word: &[u8]) -> bool {
    matches!(
        word,
        b"a" | b"an" | b"and" | b"are" | b"as" | b"at" | b"be" | b"but" | b"by" | b"for" | b"if"
            | b"in" | b"into" | b"is" | b"it" | b"no" | b"not" | b"of" | b"on" | b"or" | b"such"
            | b"that" | b"the" | b"their" | b"then" | b"there" | b"these" | b"they" | b"this"
            | b"to" | b"was" | b"will" | b"with"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_list_is_pinned() {
        let listed = "a is the an and are as at be but by for if in into it no not of on or such \
                      that their then there these they this to was will with";
        let contains = |word: &str| StopWords::default().contains(word.as_bytes());
        assert!(listed.split(' ').all(contains));
        assert!(!["", "i", "from", "were", "he"].into_iter().any(contains));
    }

    #[test]
    fn a_custom_list_replaces_the_default() {
        let words = StopWords::new(&[b"Foo", b"bar"]);
        assert!(words.contains(b"foo") && words.contains(b"bar") && !words.contains(b"the"));
        assert!(!StopWords::new(&[]).contains(b"the"));
    }
}
