//! Tokens in a cluster with shards: their hash tags, and their part in a move.

use std::sync::OnceLock;

use super::{PREFIX, Token, end_key, token_key};
use crate::command::Failure;
use crate::command::slots::try_again;
use crate::keyspace::encoding::SLOTS;
use crate::keyspace::{Ownership, SlotRange, SlotUse, Txn, View, slot};
use crate::resp::{Reply, refusal};
use crate::storage::Flow;

/// Every slot has a tag of at most this many hex digits.
const TAG_DIGITS_MAX: usize = 5;

/// The hash tag of a slot, with its braces: the least hex number that hashes to it.
pub(super) fn tag_of(wanted: u16) -> String {
    static NUMBERS: OnceLock<Vec<u32>> = OnceLock::new();
    let numbers = NUMBERS.get_or_init(|| {
        let (mut numbers, mut missing) = (vec![0; SLOTS.into()], SLOTS);
        for number in 1.. {
            let found = &mut numbers[usize::from(slot(format!("{number:x}").as_bytes()))];
            if *found == 0 {
                (*found, missing) = (number, missing - 1);
            }
            if missing == 0 {
                break;
            }
        }
        numbers
    });
    format!("{{{:x}}}", numbers[usize::from(wanted)])
}

/// A token without its hash tag, if it has a well-formed one.
pub(super) fn untagged(name: &str) -> &str {
    let split = name.strip_prefix('{').and_then(|rest| rest.split_once('}'));
    let is_tag = |tag: &str| {
        (1..=TAG_DIGITS_MAX).contains(&tag.len()) && tag.bytes().all(|b| b.is_ascii_hexdigit())
    };
    split.filter(|(tag, _)| is_tag(tag)).map_or(name, |it| it.1)
}

/// The slot of a token. One without a tag may have stored a reply for any key.
pub(crate) fn slot_of(token: &[u8]) -> Result<u16, Reply> {
    match token {
        [b'{', ..] => Ok(slot(token)),
        _ => refusal(
            "UNKNOWN the token was issued before the cluster had shards: this attempt was not \
             executed; an earlier one may have been",
        ),
    }
}

pub(super) fn any_writable(ownership: &Ownership, seed: u64) -> Result<u16, Reply> {
    let start = (seed % u64::from(SLOTS)) as u16;
    let mut slots = (start..SLOTS).chain(0..start);
    (slots.find(|slot| ownership.serves(SlotUse::Write(*slot)))).ok_or_else(try_again)
}

/// The names of the tokens that belong to these slots.
pub(crate) fn tokens_in(view: &View<'_>, ranges: &[SlotRange]) -> Result<Vec<String>, Failure> {
    let prefix = token_key("");
    let names = view.systems(&format!("{prefix}{{"))?.into_iter();
    let names = names.map(|(key, _)| key[prefix.len()..].to_owned());
    let is_inside = |name: &String| ranges.iter().any(|it| it.contains(slot(name.as_bytes())));
    Ok(names.filter(is_inside).collect())
}

/// The system keys of a token, itself first, with the bytes of their values.
pub(crate) fn keys_of(view: &View<'_>, name: &str) -> Result<Vec<(String, usize)>, Failure> {
    let mut keys = Vec::new();
    for prefix in [token_key(name), format!("{PREFIX}r:{name}:")] {
        view.scan_systems(&prefix, &mut |key, value| {
            keys.push((key.to_owned(), value.len()));
            Flow::Continue
        })?;
    }
    Ok(keys)
}

/// Stores one of these from another shard. Returns `false` if it is not a key of a token in `range`.
pub(crate) fn adopt(
    txn: &mut Txn<'_>,
    range: SlotRange,
    key: &str,
    value: &[u8],
) -> Result<bool, Failure> {
    if !key.starts_with(PREFIX) || !range.contains(slot(key.as_bytes())) {
        return Ok(false);
    }
    txn.set_system(key, Some(value));
    if let Some(name) = key.strip_prefix(&token_key(""))
        && let Some(token) = Token::read(&txn.view(), name)?
    {
        txn.set_system(&end_key(token.ends_ms(), name), Some(b""));
    }
    Ok(true)
}

/// Deletes a token that has moved away. Its row of the expiry index goes when it is due.
pub(crate) fn discard(txn: &mut Txn<'_>, name: &str) -> Result<(), Failure> {
    if let Some(token) = Token::read(&txn.view(), name)? {
        token.forget(txn, name, None);
        txn.set_system(&token_key(name), None);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_well_formed_tag() {
        for wanted in 0..SLOTS {
            let token = format!("{}x", tag_of(wanted));
            assert_eq!(
                (slot_of(token.as_bytes()), untagged(&token)),
                (Ok(wanted), "x")
            );
        }
    }
}
