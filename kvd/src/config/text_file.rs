//! Reads small text files in the encodings that editors and shells save them in.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use super::ConfigError;
use super::before_reading::prepare_reading;

/// Bounds the memory used when the path names a device or a data file by mistake.
const BYTES_MAX: u64 = 16 << 20;

/// The contents of a configuration or secret file.
pub struct TextFile(Vec<u8>);

impl TextFile {
    /// Reads a file.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or is larger than 16 MiB.
    pub fn read(path: &Path) -> io::Result<Self> {
        prepare_reading(path);
        let mut bytes = Vec::new();
        File::open(path)?
            .take(BYTES_MAX + 1)
            .read_to_end(&mut bytes)?;
        if bytes.len() as u64 > BYTES_MAX {
            return Err(io::Error::other("the file is larger than 16 MiB"));
        }
        Ok(TextFile(bytes))
    }

    /// The text of a configuration file. Another encoding is harmless as long as it only affects
    /// comments, so invalid sequences become U+FFFD.
    pub(super) fn read_config(path: &Path) -> Result<String, String> {
        let text = Self::read(path)
            .map_err(|error| error.to_string())?
            .text_lossy();
        match text.contains('\0') {
            true => Err("not a text file; save it as UTF-8".to_owned()),
            // Concatenated files keep their byte order marks.
            false => Ok(text.replace("\n\u{feff}", "\n")),
        }
    }

    /// The bytes as they are on disk.
    pub fn raw(&self) -> &[u8] {
        &self.0
    }

    /// The text without a byte order mark and with `\n` line ends, if it is UTF-8 or marked UTF-16.
    pub fn text(&self) -> Option<String> {
        let text = self.text_lossy();
        (str::from_utf8(&self.0).is_ok() || !text.contains(char::REPLACEMENT_CHARACTER))
            .then_some(text)
    }

    /// Like [`text`](Self::text), with U+FFFD in place of invalid sequences.
    pub(crate) fn text_lossy(&self) -> String {
        let utf16 = |unit: fn([u8; 2]) -> u16| {
            let units: Vec<u16> = self.0.as_chunks().0.iter().copied().map(unit).collect();
            String::from_utf16_lossy(&units)
        };
        let text = match self.0[..] {
            [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
            [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
            _ => String::from_utf8_lossy(&self.0).into_owned(),
        };
        text.trim_start_matches('\u{feff}')
            .replace("\r\n", "\n")
            .replace('\r', "\n")
    }
}

/// Reads a password from a file, without its line end. Also returns a warning if it looks mistyped.
pub fn read_password(path: &Path) -> Result<(String, Option<String>), ConfigError> {
    let failed = |reason: &str| ConfigError(format!("password file {}: {reason}", path.display()));
    let file = TextFile::read(path).map_err(|error| failed(&error.to_string()))?;
    let text = file.text().ok_or_else(|| failed("not a text file"))?;
    match text.trim_end_matches('\n') {
        "" => Err(failed("the file is empty")),
        password => {
            let warning = invisible_part(password).map(|part| {
                format!(
                    "password file {}: {part}, which is part of the password",
                    path.display()
                )
            });
            Ok((password.to_owned(), warning))
        }
    }
}

/// Whether it looks like a space or like nothing, but separates no words. Web pages and word
/// processors insert such characters.
pub(super) fn is_unusual_blank(character: char) -> bool {
    // The zero-width characters are not white space in Unicode.
    character.is_whitespace() && !character.is_ascii()
        || matches!(character, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// Refuses a word that holds what its author saw as a space. The error does not show the word.
pub(super) fn check_blanks(word: &str) -> Result<(), String> {
    match word.chars().find(|character| is_unusual_blank(*character)) {
        Some(blank) => Err(format!(
            "the line has the invisible character U+{:04X}; use plain spaces",
            u32::from(blank)
        )),
        None => Ok(()),
    }
}

/// Describes a character at either end of a secret that an editor does not show.
pub fn invisible_part(secret: &str) -> Option<String> {
    let name = |character: char| match character {
        ' ' => Some("a space".to_owned()),
        '\t' => Some("a tab".to_owned()),
        '\n' => Some("a line break".to_owned()),
        _ => (character.is_control() || is_unusual_blank(character))
            .then(|| format!("the invisible character U+{:04X}", u32::from(character))),
    };
    let (first, last) = (secret.chars().next()?, secret.chars().next_back()?);
    match (name(first), name(last)) {
        (Some(first), Some(last)) => Some(format!(
            "it has leading and trailing whitespace: {first} and {last}"
        )),
        (Some(first), None) => Some(format!("it has leading whitespace: {first}")),
        (None, Some(last)) => Some(format!("it has trailing whitespace: {last}")),
        (None, None) => None,
    }
}
