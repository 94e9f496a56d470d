//! Stemming.

use std::borrow::Cow;

use rust_stemmers::{Algorithm, Stemmer};

/// A longer word is its own stem. No language has one, and a stemmer copies its word at each step.
const STEMMED_BYTES_MAX: usize = 128;

const ENGLISH: Language = Language("english", Algorithm::English);

/// Greek is left out: its stemmer panics on some words, such as `ισαισεσ`.
const LANGUAGES: [Language; 17] = [
    Language("arabic", Algorithm::Arabic),
    Language("danish", Algorithm::Danish),
    Language("dutch", Algorithm::Dutch),
    ENGLISH,
    Language("finnish", Algorithm::Finnish),
    Language("french", Algorithm::French),
    Language("german", Algorithm::German),
    Language("hungarian", Algorithm::Hungarian),
    Language("italian", Algorithm::Italian),
    Language("norwegian", Algorithm::Norwegian),
    Language("portuguese", Algorithm::Portuguese),
    Language("romanian", Algorithm::Romanian),
    Language("russian", Algorithm::Russian),
    Language("spanish", Algorithm::Spanish),
    Language("swedish", Algorithm::Swedish),
    Language("tamil", Algorithm::Tamil),
    Language("turkish", Algorithm::Turkish),
];

/// A language with a Snowball stemmer. English by default.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Language(&'static str, Algorithm);

impl Default for Language {
    fn default() -> Self {
        ENGLISH
    }
}

impl Language {
    pub(crate) fn find(name: &[u8]) -> Option<Self> {
        let is_named = |language: &Self| name.eq_ignore_ascii_case(language.0.as_bytes());
        LANGUAGES.into_iter().find(is_named)
    }

    pub(crate) fn name(self) -> &'static str {
        self.0
    }

    /// The stem of a folded word. It is empty only if the word is.
    pub(crate) fn stem(self, word: &[u8]) -> Cow<'_, [u8]> {
        let text = match str::from_utf8(word) {
            Ok(text) if word.len() <= STEMMED_BYTES_MAX => text,
            _ => return Cow::Borrowed(word),
        };
        match Stemmer::create(self.1).stem(text) {
            stem if stem.is_empty() => Cow::Borrowed(word),
            Cow::Borrowed(stem) => Cow::Borrowed(stem.as_bytes()),
            Cow::Owned(stem) => Cow::Owned(stem.into_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    #[test]
    fn stems_are_pinned() {
        for (language, word, stem) in [
            ("English", "running", "run"),
            ("english", "generously", "generous"),
            ("english", "memories", "memori"),
            ("english", "skies", "sky"),
            ("german", "kindern", "kind"),
            ("french", "chevaux", "cheval"),
            ("spanish", "canciones", "cancion"),
            ("russian", "книгами", "книг"),
        ] {
            let language = Language::find(language.as_bytes()).unwrap();
            assert_eq!(language.stem(word.as_bytes()), stem.as_bytes(), "{word}");
        }
        assert_eq!(Language::find(b"chinese"), None);
        assert_eq!(Language::find(b"greek"), None);
    }

    #[test]
    fn long_and_binary_words_are_their_own_stems() {
        for word in [b"\xffrunning".to_vec(), b"running".repeat(19)] {
            assert_eq!(ENGLISH.stem(&word), word);
        }
    }

    #[test]
    fn every_word_has_a_stem_in_every_language() {
        let mut random = StdRng::seed_from_u64(1);
        let mut below = |end: usize| random.next_u32() as usize % end;
        for language in LANGUAGES {
            let letters = match language.name() {
                "arabic" => "الوبكفنهمتيةأآىسـً",
                "russian" => "аеиоуыяйвлмнстшьё",
                "tamil" => "அஎவகளனமதடரபயை்ாிுெோ",
                _ => "aeiouysntrlmdgk'äéíõıüşß",
            };
            let letters: Vec<char> = letters.chars().chain("a你𐐨".chars()).collect();
            for _ in 0..3000 {
                let word: String = (0..=below(8))
                    .map(|_| letters[below(letters.len())])
                    .collect();
                let stem = std::panic::catch_unwind(|| language.stem(word.as_bytes()).len());
                assert!(stem.is_ok_and(|len| len > 0), "{language:?}: {word}");
            }
        }
    }
}
