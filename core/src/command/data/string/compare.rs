//! Comparisons with a string or its digest, and the commands built on them: DIGEST, DELEX and
//! DELIFEQ.

use std::ops::ControlFlow;

use xxhash_rust::xxh3::Xxh3;

use super::Answer;
use crate::command::args::{error, is_word, wrong_arity_of};
use crate::command::table::flag_sets::FAST;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Flags, Group, Spec};
use crate::keyspace::{Kind, Txn, View};
use crate::level::{DATA_TYPES_LEVEL, REDIS_8_LEVEL};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Group::String.rows([
    Spec::read("digest", 2, digest)
        .level(REDIS_8_LEVEL)
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(N) with N bytes of value")
        .about(
            "8.4.0",
            "key",
            "Returns the XXH3 hash of a value, for IFDEQ and IFDNE",
        ),
    Spec::write("delex", -2, delex)
        .level(REDIS_8_LEVEL)
        .access_by(|args| match args.len() {
            2 => KeyFlags::REMOVE,
            _ => KeyFlags::TRIM,
        })
        .access(KeyFlags::TRIM.variable())
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(N) with N bytes compared")
        .about(
            "8.4.0",
            "key [IFEQ expected | IFNE other | IFDEQ digest | IFDNE other-digest]",
            "Deletes a key, with an optional condition on its value or digest",
        ),
    Spec::write("delifeq", 3, delifeq)
        .access(KeyFlags::POP)
        .keys(1, 1, 1)
        .flags(FAST.with(Flags::FROM_VALKEY))
        .level(DATA_TYPES_LEVEL)
        .about(
            "9.0.0",
            "key expected",
            "Deletes a key if it has the expected value",
        ),
]);

const DIGEST_DIGITS: usize = 16;

/// One of the options IFEQ, IFNE, IFDEQ and IFDNE.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    Unequal,
    EqualDigest,
    UnequalDigest,
}

impl Comparison {
    pub(super) fn from_option(arg: &[u8]) -> Option<Self> {
        [
            ("IFEQ", Self::Equal),
            ("IFNE", Self::Unequal),
            ("IFDEQ", Self::EqualDigest),
            ("IFDNE", Self::UnequalDigest),
        ]
        .into_iter()
        .find_map(|(word, comparison)| is_word(arg, word).then_some(comparison))
    }

    /// An absent key differs from every value and digest.
    pub(super) fn holds(self, view: &View<'_>, key: &[u8], other: &[u8]) -> Result<bool, Failure> {
        let is_equal = match self {
            Self::Equal | Self::Unequal => {
                view.substring(key, |_| 0..other.len() + 1)?.as_deref() == Some(other)
            }
            Self::EqualDigest | Self::UnequalDigest => match digest_of(view, key)? {
                None => false,
                Some(_) if other.len() != DIGEST_DIGITS => error(format!(
                    "ERR must be exactly {DIGEST_DIGITS} hexadecimal characters"
                ))?,
                Some(digest) => is_word(other, &digest),
            },
        };
        Ok(is_equal == matches!(self, Self::Equal | Self::EqualDigest))
    }
}

fn digest_of(view: &View<'_>, key: &[u8]) -> Result<Option<String>, Failure> {
    let mut hash = Xxh3::new();
    let len = view.string_pieces(
        key,
        |len| 0..len,
        |piece| {
            hash.update(piece);
            ControlFlow::Continue(())
        },
    )?;
    Ok(len.map(|_| format!("{:0DIGEST_DIGITS$x}", hash.digest())))
}

fn digest(call: &Call<'_>, view: &View<'_>) -> Answer {
    Ok(digest_of(view, call.args[1])?.map_or(Reply::Null, Reply::bulk))
}

fn delex(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let key = call.args[1];
    let (option, other) = match call.args[2..] {
        [] => return delete_if(true, key, txn),
        [option, other] => (option, other),
        _ => return Err(wrong_arity_of(call.args).into()),
    };
    let holds = match (txn.view().kind(key)?, Comparison::from_option(option)) {
        (None, _) => false,
        (Some(Kind::String), Some(comparison)) => comparison.holds(&txn.view(), key, other)?,
        (Some(Kind::String), None) => {
            error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")?
        }
        _ => error("ERR Key should be of string type if conditions are specified")?,
    };
    delete_if(holds, key, txn)
}

fn delifeq(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let key = call.args[1];
    let holds = Comparison::Equal.holds(&txn.view(), key, call.args[2])?;
    delete_if(holds, key, txn)
}

fn delete_if(holds: bool, key: &[u8], txn: &mut Txn<'_>) -> Answer {
    let is_deleted = holds && txn.delete(key)?;
    if is_deleted {
        txn.tell("del", key);
    }
    Ok(Reply::Int(is_deleted.into()))
}
