//! Builds an array reply within the reply size limit.

use crate::command::table::spec::REPLY_BYTES_MAX;
use crate::command::{Call, Failure};
use crate::resp::Reply;

/// The most elements that memory is reserved for in advance.
const RESERVED_PARTS_MAX: u64 = 1024;

/// An array reply under construction.
pub(crate) struct BoundedArray {
    parts: Vec<Reply>,
    room: usize,
    over: bool,
}

impl BoundedArray {
    pub(crate) fn new(call: &Call<'_>) -> Self {
        BoundedArray {
            parts: Vec::new(),
            room: call.room,
            over: false,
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

    /// Appends an element. Returns false once the limit is exceeded.
    #[inline]
    pub(crate) fn push(&mut self, part: Reply) -> bool {
        let bytes = part.bytes();
        if self.over || bytes > self.room {
            self.over = true;
            self.parts = Vec::new();
            return false;
        }
        self.room -= bytes;
        self.parts.push(part);
        true
    }

    /// Appends an element, or fails once the limit is exceeded.
    pub(crate) fn add(&mut self, part: impl Into<Reply>) -> Result<(), Reply> {
        if self.push(part.into()) {
            Ok(())
        } else {
            Err(too_long())
        }
    }

    /// The array, or an error if it exceeded the limit.
    pub(crate) fn finish(self) -> Result<Reply, Failure> {
        Ok(Reply::Array(self.into_parts()?))
    }

    /// As [`Self::finish`], for a reply of another type.
    pub(crate) fn into_parts(self) -> Result<Vec<Reply>, Reply> {
        match self.over {
            true => Err(too_long()),
            false => Ok(self.parts),
        }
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
        array.finish()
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
    fn oversized_array_is_an_error_and_frees_its_elements() {
        let call = Call {
            room: 1000,
            ..Call::new(&[], 0)
        };
        let mut few = BoundedArray::new(&call);
        assert!((0..10).all(|_| few.push(Reply::bulk("value"))));
        assert_eq!(
            few.finish().unwrap(),
            Reply::Array(vec![Reply::bulk("value"); 10])
        );
        let mut many = BoundedArray::new(&call);
        let taken = (0..100).filter(|_| many.push(Reply::bulk("value"))).count();
        assert!(taken < 100);
        assert_eq!(many.parts.capacity(), 0);
        assert!(matches!(many.finish(), Err(Failure::Answer(reply)) if reply == too_long()));
    }
}
