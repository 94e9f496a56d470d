//! A bounds-checked reader of little-endian fields, shared by the disk and wire formats.

use bytes::{Buf as _, Bytes};

/// A decoding error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed {0}")]
pub struct Malformed(pub &'static str);

type Result<T> = std::result::Result<T, Malformed>;

/// A cursor over a buffer of fixed-width fields. Values are zero-copy slices of the buffer.
pub struct Reader {
    bytes: Bytes,
}

impl Reader {
    /// Reads `bytes` from its start.
    pub fn new(bytes: Bytes) -> Self {
        Reader { bytes }
    }

    /// The next `n` bytes.
    ///
    /// # Errors
    ///
    /// Fewer than `n` bytes remain.
    pub fn take(&mut self, n: usize, what: &'static str) -> Result<Bytes> {
        if self.bytes.len() < n {
            return Err(Malformed(what));
        }
        Ok(self.bytes.split_to(n))
    }

    /// One byte.
    ///
    /// # Errors
    ///
    /// The buffer is exhausted.
    pub fn u8(&mut self, what: &'static str) -> Result<u8> {
        self.bytes.try_get_u8().map_err(|_| Malformed(what))
    }

    /// A 16-bit number.
    ///
    /// # Errors
    ///
    /// Fewer than two bytes are left.
    pub fn u16(&mut self, what: &'static str) -> Result<u16> {
        self.bytes.try_get_u16_le().map_err(|_| Malformed(what))
    }

    /// A 32-bit number.
    ///
    /// # Errors
    ///
    /// Fewer than four bytes are left.
    pub fn u32(&mut self, what: &'static str) -> Result<u32> {
        self.bytes.try_get_u32_le().map_err(|_| Malformed(what))
    }

    /// A 64-bit number.
    ///
    /// # Errors
    ///
    /// Fewer than eight bytes are left.
    pub fn u64(&mut self, what: &'static str) -> Result<u64> {
        self.bytes.try_get_u64_le().map_err(|_| Malformed(what))
    }

    /// A byte string with a 32-bit length prefix.
    ///
    /// # Errors
    ///
    /// Fewer bytes remain than the prefix says.
    pub fn blob(&mut self, what: &'static str) -> Result<Bytes> {
        let len = self.u32(what)? as usize;
        self.take(len, what)
    }

    /// UTF-8 text with a 16-bit length prefix.
    ///
    /// # Errors
    ///
    /// Fewer bytes remain than the prefix says, or they are not UTF-8.
    pub fn text(&mut self, what: &'static str) -> Result<String> {
        let len = self.u16(what)? as usize;
        let bytes = self.take(len, what)?;
        String::from_utf8(bytes.to_vec()).map_err(|_| Malformed(what))
    }

    /// Items with a 32-bit count. Memory grows with the items that are present, not with the count.
    pub(crate) fn list<T>(
        &mut self,
        what: &'static str,
        mut item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = Vec::new();
        for _ in 0..self.u32(what)? {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// The remaining bytes.
    pub fn rest(self) -> Bytes {
        self.bytes
    }

    /// How many bytes are left.
    pub fn remaining(&self) -> usize {
        self.bytes.len()
    }

    /// Checks that the buffer is exhausted.
    ///
    /// # Errors
    ///
    /// There are trailing bytes.
    pub fn finish(self, what: &'static str) -> Result<()> {
        if self.bytes.is_empty() {
            Ok(())
        } else {
            Err(Malformed(what))
        }
    }
}
