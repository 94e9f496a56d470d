//! The encoding of new records and messages, such as the state and the steps of a shard.
//!
//! Numbers are varints, except 128-bit ones, which are 16 bytes little-endian. Text, bytes and lists
//! begin with their length, an optional value with 0 or 1, and an enum with its tag. A struct is its
//! fields in order.

use bytes::Bytes;

use crate::keyspace::collection::{put_sized, put_varint, sized, varint};
use crate::keyspace::{Db, Phase, SlotRange, SlotSet};

pub trait Wire: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// `None` if the input is malformed. Memory grows only with the bytes present.
    fn take(input: &mut &[u8]) -> Option<Self>;

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// `None` unless `bytes` are exactly one value.
    fn decode(mut bytes: &[u8]) -> Option<Self> {
        Self::take(&mut bytes).filter(|_| bytes.is_empty())
    }
}

/// Implements [`Wire`] for a struct, given its fields in their stored order.
#[macro_export]
macro_rules! wire_struct {
    ($name:ident { $($field:ident),* $(,)? }) => {
        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::wire::Wire::put(&self.$field, out);)*
            }

            fn take(input: &mut &[u8]) -> Option<Self> {
                Some($name { $($field: $crate::wire::Wire::take(input)?),* })
            }
        }
    };
}

/// Implements [`Wire`] for an enum of tuple and unit variants, given their tags.
#[macro_export]
macro_rules! wire_enum {
    ($name:ident { $($tag:literal => $variant:ident $(($($field:ident),*))?),* $(,)? }) => {
        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $($name::$variant $(($($field),*))? => {
                        out.push($tag);
                        $($($crate::wire::Wire::put($field, out);)*)?
                    })*
                }
            }

            fn take(input: &mut &[u8]) -> Option<Self> {
                match input.split_off_first()? {
                    $($tag => {
                        $($(let $field = $crate::wire::Wire::take(input)?;)*)?
                        Some($name::$variant $(($($field),*))?)
                    })*
                    _ => None,
                }
            }
        }
    };
}

fn take_sized<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut at = 0;
    let bytes = sized(input, &mut at)?;
    *input = &input[at..];
    Some(bytes)
}

impl Wire for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, *self);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let mut at = 0;
        varint(input, &mut at).inspect(|_| *input = &input[at..])
    }
}

impl Wire for u128 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        Some(u128::from_le_bytes(input.split_off(..16)?.try_into().ok()?))
    }
}

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        (*input.split_off_first()?).try_into().ok()
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        put_sized(out, self);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        take_sized(input).map(Bytes::copy_from_slice)
    }
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_sized(out, self.as_bytes());
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        str::from_utf8(take_sized(input)?).ok().map(str::to_owned)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        match bool::take(input)? {
            true => T::take(input).map(Some),
            false => Some(None),
        }
    }
}

/// The last field of a released message, which earlier versions neither send nor expect. It takes no
/// bytes while it is `None`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended<T>(pub Option<T>);

impl<T: Wire> Wire for Appended<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.iter().for_each(|value| value.put(out));
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        match input.is_empty() {
            true => Some(Appended(None)),
            false => T::take(input).map(|value| Appended(Some(value))),
        }
    }
}

impl<T: Wire> Wire for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        T::take(input).map(Box::new)
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u64).put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        (0..u64::take(input)?).map(|_| T::take(input)).collect()
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        Some((A::take(input)?, B::take(input)?))
    }
}

impl Wire for Db {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(self.number()).put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        Db::new(u64::take(input)?)
    }
}

impl Wire for SlotRange {
    fn put(&self, out: &mut Vec<u8>) {
        (u64::from(self.first), u64::from(self.last)).put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        SlotRange::new(u64::take(input)?, u64::take(input)?)
    }
}

impl Wire for SlotSet {
    fn put(&self, out: &mut Vec<u8>) {
        put_sized(out, self.as_bytes());
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        SlotSet::from_bytes(take_sized(input)?)
    }
}

impl Wire for Phase {
    fn put(&self, out: &mut Vec<u8>) {
        (*self as u64).put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        Phase::from_code(u64::take(input)?)
    }
}
