//! Commands that treat a string as an array of bits. Bit 0 is the highest bit of the first byte.

pub(crate) mod bitop;
pub(crate) mod field;
pub(crate) mod range;
#[cfg(test)]
mod tests;
mod words;
