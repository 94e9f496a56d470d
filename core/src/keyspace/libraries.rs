//! The code of function libraries, which is stored in system keys.

use bytes::Bytes;

use super::{Failure, View};

/// The prefix of these keys; the rest is the name of the library.
pub(crate) const CODE: &str = "lua:c:";

/// The code of all libraries, by name.
pub(crate) fn library_codes(view: &View<'_>) -> Result<Vec<Bytes>, Failure> {
    Ok(view
        .systems(CODE)?
        .into_iter()
        .map(|(_, code)| code)
        .collect())
}
