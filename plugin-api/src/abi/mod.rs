//! The frozen ABIs, one module per version. A released ABI never changes: it is extended through
//! strings, open-ended codes and `ext`, or by a new module.

#[cfg(feature = "host")]
pub mod c;
pub(crate) mod pacing;
pub mod v1;
