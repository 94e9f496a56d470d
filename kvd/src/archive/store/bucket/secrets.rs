//! Keeps credentials out of error messages, which reach INFO, the status and the log.
//!
//! A server may repeat a secret escaped in any way, or only in part. So a message and the secrets
//! are compared with their escapes undone, and every long enough piece of a secret counts.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::ops::Range;
use std::sync::Mutex;

use hyper::HeaderMap;
use kvd_core::lock::Locked as _;
use reqwest::Url;

const REDACTED: &str = "[redacted]";

/// This many bytes of a secret are redacted anywhere. A shorter secret is redacted as a whole word.
const PIECE_BYTES: usize = 10;

/// A role's tokens change every few hours, and only a recent one can be in an answer.
const LEARNED_MAX: usize = 16;

/// The longest escape, such as `&#x0002F;`.
const ESCAPE_BYTES_MAX: usize = 10;

/// Without their escapes.
pub(super) struct Secrets {
    configured: Vec<Vec<u8>>,
    learned: Mutex<VecDeque<Vec<u8>>>,
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

impl Secrets {
    /// Those in the environment's variables, and in what looks like a query in the `prefix`.
    pub(super) fn of(variables: &[(String, String)], prefix: &str) -> Self {
        let variables = variables.iter().map(|(name, value)| (&**name, &**value));
        let used = variables.filter(|(name, _)| {
            name.starts_with("AWS_") || name.to_ascii_lowercase().ends_with("_proxy")
        });
        let query = prefix.split(['?', '&']).skip(1);
        let values = used.chain(query.filter_map(|pair| pair.split_once('=')));
        let secrets = values.filter_map(|(name, value)| match names_secret(name) {
            true => Some(value),
            false => password_in(value),
        });
        Secrets {
            configured: secrets.map(|secret| unescape(secret.trim()).0).collect(),
            learned: Mutex::default(),
        }
    }

    /// Notes the secrets that a request carries. Those of a role are known in no other way.
    pub(super) fn learn(&self, url: &Url, headers: &HeaderMap) {
        let is_signature = |value: &str| value.starts_with("AWS4-");
        let headers = headers.iter().filter_map(|(name, value)| {
            let value = value.to_str().ok().filter(|value| !is_signature(value))?;
            (names_secret(name.as_str()) || name == "authorization").then_some(value.into())
        });
        let query = url.query_pairs();
        let identity =
            query.filter_map(|(name, value)| (name == "WebIdentityToken").then_some(value));
        let mut learned = self.learned.locked();
        for secret in headers.chain(identity) {
            let (secret, _) = unescape(&secret);
            learned.retain(|known| *known != secret);
            learned.push_front(secret);
        }
        learned.truncate(LEARNED_MAX);
    }

    pub(super) fn redact(&self, text: &str) -> String {
        let (plain, origins) = unescape(text);
        let learned = self.learned.locked();
        let is_in_word = |at: Option<usize>| {
            (at.and_then(|at| plain.get(at))).is_some_and(u8::is_ascii_alphanumeric)
        };
        let mut is_secret = vec![false; text.len()];
        let secrets = self.configured.iter().chain(&*learned);
        for secret in secrets.filter(|secret| !secret.is_empty()) {
            let length = secret.len().min(PIECE_BYTES);
            let pieces = BTreeSet::from_iter(secret.windows(length));
            for (at, window) in plain.windows(length).enumerate() {
                let is_word = || !is_in_word(at.checked_sub(1)) && !is_in_word(Some(at + length));
                if pieces.contains(window) && (length == PIECE_BYTES || is_word()) {
                    is_secret[origins[at].start..origins[at + length - 1].end].fill(true);
                }
            }
        }
        let mut shown = String::new();
        for (at, character) in text.char_indices() {
            if !is_secret[at] {
                shown.push(character);
            } else if at == 0 || !is_secret[at - 1] {
                shown.push_str(REDACTED);
            }
        }
        shown
    }
}

/// Whether a variable, header or parameter of this name holds a secret.
fn names_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('-', "_");
    let endings = ["token", "password", "customer_key", "customer_key_base64"];
    name.contains("secret") || endings.iter().any(|ending| name.ends_with(ending))
}

/// Goes by the last `@`, because a password that was not escaped may contain anything.
fn password_in(url: &str) -> Option<&str> {
    let (user, _) = url.rsplit_once('@')?;
    let user = user.split_once("://").map_or(user, |(_, rest)| rest);
    Some(user.split_once(':')?.1)
}

/// Undoes the escapes of URLs, XML and JSON, also nested ones. Returns the bytes, and for each its
/// place in `text`. A space becomes `+`, since forms confuse the two.
fn unescape(text: &str) -> (Vec<u8>, Vec<Range<usize>>) {
    let (mut bytes, mut origins) = (Vec::new(), Vec::<Range<usize>>::new());
    for (at, byte) in text.bytes().enumerate() {
        let (mut next, mut start) = (Some(byte), at);
        while let Some(byte) = next.take() {
            bytes.push(if byte == b' ' { b'+' } else { byte });
            origins.push(start..at + 1);
            let mut starts = bytes.len().saturating_sub(ESCAPE_BYTES_MAX)..bytes.len();
            if let Some((from, byte)) =
                starts.find_map(|from| Some((from, escaped(&bytes[from..])?)))
            {
                (next, start) = (Some(byte), origins[from].start);
                bytes.truncate(from);
                origins.truncate(from);
            }
        }
    }
    (bytes, origins)
}

/// The byte that `escape` stands for, if it is one whole escape.
fn escaped(escape: &[u8]) -> Option<u8> {
    let number = |digits, radix| u8::from_str_radix(str::from_utf8(digits).ok()?, radix).ok();
    match escape {
        [b'%', digits @ ..] | [b'\\', b'u', b'0', b'0', digits @ ..] if digits.len() == 2 => {
            number(digits, 16)
        }
        [b'\\', byte @ (b'/' | b'"')] => Some(*byte),
        [b'&', b'#', b'x' | b'X', digits @ .., b';'] => number(digits, 16),
        [b'&', b'#', digits @ .., b';'] => number(digits, 10),
        b"&amp;" => Some(b'&'),
        b"&lt;" => Some(b'<'),
        b"&gt;" => Some(b'>'),
        b"&quot;" => Some(b'"'),
        b"&apos;" => Some(b'\''),
        _ => None,
    }
}
