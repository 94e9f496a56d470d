//! Builds an array reply within the reply size limit.
//!
//! A longer reply becomes an error, because a disconnected client could not learn the outcome.

use crate::allowance;
use crate::command::table::spec::REPLY_BYTES_MAX;
use crate::command::{Call, Failure};
use crate::resp::Reply;

/// The most elements that memory is reserved for in advance.
const RESERVED_PARTS_MAX: u64 = 1024;

/// An array reply under construction.
pub(crate) struct BoundedArray {
    parts: Vec<Reply>,
    room: usize,
}

impl BoundedArray {
    pub(crate) fn new(call: &Call<'_>) -> Self {
        BoundedArray {
            parts: Vec::new(),
            room: call.room,
        }
    }

    /// An array for `parts` elements. Fails at once if even empty ones would exceed the limit.
    pub(crate) fn expecting(call: &Call<'_>, parts: u64) -> Result<Self, Reply> {
        if parts > (call.room / Reply::Null.bytes()) as u64 {
            return Err(too_long());
        }
        Ok(BoundedArray {
            parts: Vec::with_capacity(parts.min(RESERVED_PARTS_MAX) as usize),
            ..BoundedArray::new(call)
        })
    }

    /// An empty array for the next element, limited to the room that is left.
    pub(crate) fn nested(&self) -> Self {
        BoundedArray {
            parts: Vec::new(),
            ..*self
        }
    }

    /// Appends an element, or fails if it exceeds the limit.
    #[inline]
    pub(crate) fn add(&mut self, part: impl Into<Reply>) -> Result<(), Reply> {
        let part = part.into();
        self.room = self.room.checked_sub(part.bytes()).ok_or_else(too_long)?;
        self.parts.push(part);
        Ok(allowance::reserve(0)?)
    }

    pub(crate) fn finish(self) -> Reply {
        Reply::Array(self.parts)
    }

    /// As [`Self::finish`], for a reply of another type.
    pub(crate) fn into_parts(self) -> Vec<Reply> {
        self.parts
    }

    /// The array of `parts`. Stops at the first failure, or at the limit.
    pub(crate) fn collect(
        call: &Call<'_>,
        parts: impl Iterator<Item = Result<Reply, Failure>>,
    ) -> Result<Reply, Failure> {
        let mut array = BoundedArray::new(call);
        for part in parts {
            array.add(part?)?;
        }
        Ok(array.finish())
    }
}

/// The error that replaces a reply over the size limit.
pub fn too_long() -> Reply {
    Reply::error(format!(
        "ERR replies of one request take more than {REPLY_BYTES_MAX} bytes"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_array_is_an_error() {
        let call = Call {
            room: 1000,
            ..Call::new(&[], 0)
        };
        let mut few = BoundedArray::new(&call);
        assert!((0..10).all(|_| few.add(Reply::bulk("value")).is_ok()));
        assert_eq!(few.finish(), Reply::Array(vec![Reply::bulk("value"); 10]));
        let mut many = BoundedArray::new(&call);
        let added = (0..100).try_for_each(|_| many.add(Reply::bulk("value")));
        assert_eq!(added, Err(too_long()));
    }
}
