//! How text becomes words and tags.
//!
//! Indexes store the results, so they never change. The Unicode tables come from a pinned crate,
//! because those of the standard library change with the compiler.

mod language;
mod stop_words;

use std::borrow::Cow;
use std::ops::Range;

pub(crate) use language::Language;
pub(crate) use stop_words::StopWords;

/// Visits the folded words of `text` in order, stop words included. None is empty.
///
/// Every ASCII byte but letters, digits and `_` separates words. A backslash makes the next byte a
/// part of the word.
pub(crate) fn words(text: &[u8], mut visit: impl FnMut(&[u8])) {
    placed_words(text, |word, _| visit(word));
}

/// As [`words`], with the bytes of `text` that each stands for.
pub(super) fn placed_words(text: &[u8], mut visit: impl FnMut(&[u8], Range<usize>)) {
    let (mut unescaped, mut folded) = (Vec::new(), Vec::new());
    let mut rest = text;
    while let Some(start) = rest.iter().position(|&byte| starts_word(byte)) {
        let (word, after) = rest[start..].split_at(word_len(&rest[start..]));
        rest = after;
        let end = text.len() - rest.len();
        let span = end - word.len()..end;
        let is_plain = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
        if word.iter().all(is_plain) {
            visit(word, span);
            continue;
        }
        unescaped.clear();
        unescape_into(word, &mut unescaped);
        folded.clear();
        fold_into(&unescaped, &mut folded);
        if !folded.is_empty() {
            visit(&folded, span);
        }
    }
}

pub(super) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

pub(super) fn starts_word(byte: u8) -> bool {
    is_word_byte(byte) || byte == b'\\'
}

/// The length of the word at the start of `text`, with its escapes.
pub(super) fn word_len(text: &[u8]) -> usize {
    let mut len = 0;
    while let Some(&byte) = text.get(len) {
        match byte {
            b'\\' => len += 2,
            _ if is_word_byte(byte) => len += 1,
            _ => break,
        }
    }
    len.min(text.len())
}

pub(super) fn unescape(text: &[u8]) -> Vec<u8> {
    let mut unescaped = Vec::with_capacity(text.len());
    unescape_into(text, &mut unescaped);
    unescaped
}

fn unescape_into(text: &[u8], output: &mut Vec<u8>) {
    let mut bytes = text.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => output.extend(bytes.next()),
            _ => output.push(byte),
        }
    }
}

/// `text` in lower case. Bytes that are not UTF-8 stay as they are.
pub(crate) fn fold(text: &[u8]) -> Cow<'_, [u8]> {
    if text.is_ascii() && !text.iter().any(u8::is_ascii_uppercase) {
        return Cow::Borrowed(text);
    }
    let mut folded = Vec::with_capacity(text.len());
    fold_into(text, &mut folded);
    Cow::Owned(folded)
}

fn fold_into(text: &[u8], output: &mut Vec<u8>) {
    if text.is_ascii() {
        output.extend(text.iter().map(u8::to_ascii_lowercase));
    } else {
        map_case(text, unicode_case_mapping::to_lowercase, output);
    }
}

/// Appends `text` with each character replaced. A `mapping` of only zeros keeps the character.
pub(super) fn map_case<const N: usize>(
    text: &[u8],
    mapping: fn(char) -> [u32; N],
    output: &mut Vec<u8>,
) {
    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars() {
            let mut push = |new: char| output.extend(new.encode_utf8(&mut [0; 4]).bytes());
            let codes = mapping(character);
            if codes[0] == 0 {
                push(character);
            }
            let used = codes.into_iter().take_while(|&code| code != 0);
            used.filter_map(char::from_u32).for_each(push);
        }
        output.extend_from_slice(chunk.invalid());
    }
}

/// The tags of a value, trimmed but not folded. Empty ones are included.
pub(crate) fn tags(value: &[u8], separator: Option<u8>) -> impl Iterator<Item = &[u8]> {
    value
        .split(move |&byte| Some(byte) == separator)
        .map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(text: &[u8]) -> Vec<u8> {
        let mut all = Vec::new();
        words(text, |word| all.push(word.to_vec()));
        all.join(&b'/')
    }

    #[test]
    fn words_are_pinned() {
        for (text, expected) in [
            ("", ""),
            ("The foo-bar.baz...Bag", "the/foo/bar/baz/bag"),
            (r"hello\-World hello_world", "hello-world/hello_world"),
            ("one\ntwo\tthree\0four", "one/two/three/four"),
            (r"a\\b c\ d \e \", r"a\b/c d/e"),
            ("-3.14 it's", "3/14/it/s"),
            ("ÉCOLE Straße—МИР 你好，世界", "école/straße—мир/你好，世界"),
        ] {
            assert_eq!(split(text.as_bytes()), expected.as_bytes(), "{text}");
        }
        assert_eq!(split(b"A\xff\xc3 \xc3\x89\x80"), b"a\xff\xc3/\xc3\xa9\x80");
    }

    #[test]
    fn separators_are_pinned() {
        let separates = |&byte: &u8| split(&[b'a', byte, b'b']) == b"a/b";
        let found: Vec<u8> = (b' '..=u8::MAX).filter(separates).collect();
        assert_eq!(found, b" !\"#$%&'()*+,-./:;<=>?@[]^`{|}~\x7f");
    }

    #[test]
    fn folding_is_pinned() {
        assert_eq!(unicode_case_mapping::UNICODE_VERSION, (16, 0, 0));
        assert_eq!(fold("İẞΣς Ǆ𐐀\0".as_bytes()), "i\u{307}ßσς ǆ𐐨\0".as_bytes());
        assert!(matches!(fold(b"plain-1"), Cow::Borrowed(_)));
    }

    #[test]
    fn tags_are_split_and_trimmed() {
        let all = |separator| tags(b" A b ,,c\t", separator).collect::<Vec<_>>();
        assert_eq!(all(Some(b',')), [&b"A b"[..], b"", b"c"]);
        assert_eq!(all(None), [b"A b ,,c"]);
    }
}
