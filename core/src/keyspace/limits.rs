//! Size limits of keys and values, and the engine limits that they require.

use super::{encoding, record};
use crate::storage;

/// The upper bound of the configurable key size limit, in bytes.
pub const KEY_BYTES_MAX: usize = 64 << 10;

/// The size limits of keys and values, in bytes; the same on every member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Longest key.
    pub key_bytes_max: u64,
    /// Longest value of one key.
    pub value_bytes_max: u64,
}

impl Default for Limits {
    /// Keys up to 64 KiB, which every bundled engine stores; values up to 64 MiB, the size of the
    /// largest log entry.
    fn default() -> Self {
        Limits {
            key_bytes_max: KEY_BYTES_MAX as u64,
            value_bytes_max: 64 << 20,
        }
    }
}

/// An engine limit that is too low for the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Misfit {
    /// The engine's key size limit is too low.
    #[error("takes keys of {found} bytes at most (key_bytes_max), and kvd needs {needed}")]
    Key {
        /// The engine's limit.
        found: u64,
        /// The longest key that kvd writes to an engine.
        needed: u64,
    },
    /// The engine's value size limit is too low.
    #[error("takes values of {found} bytes at most (value_bytes_max), and kvd needs {needed}")]
    Value {
        /// The engine's limit.
        found: u64,
        /// The longest value that kvd writes to an engine.
        needed: u64,
    },
    /// It limits the batch size. An entry's changes are written atomically with its mark and have
    /// no bound: a short command can create or copy a long value, and a transaction holds many.
    #[error(
        "takes batches of {found} bytes at most (batch_bytes_max), and kvd needs {} (no \
         limit): a transaction of any size is written as one batch",
        u64::MAX
    )]
    Batch {
        /// The engine's limit.
        found: u64,
    },
}

impl Limits {
    /// Checks that the engine can store the largest key and value, and a batch of any size.
    ///
    /// # Errors
    ///
    /// The limit that is too low.
    pub fn fit(&self, engine: &storage::Limits) -> Result<(), Misfit> {
        if engine.batch_bytes_max < u64::MAX {
            let found = engine.batch_bytes_max;
            return Err(Misfit::Batch { found });
        }
        let needed = self.key_bytes_max.saturating_add(encoding::KEY_BYTES_ADDED);
        if needed > engine.key_bytes_max {
            let found = engine.key_bytes_max;
            return Err(Misfit::Key { found, needed });
        }
        let needed = { self.value_bytes_max }.saturating_add(record::HEADER_BYTES_MAX);
        if needed > engine.value_bytes_max {
            let found = engine.value_bytes_max;
            return Err(Misfit::Value { found, needed });
        }
        Ok(())
    }

    /// The longest key and value that fit into an engine.
    pub fn within(engine: &storage::Limits) -> Limits {
        let key = engine.key_bytes_max;
        let value = engine.value_bytes_max;
        Limits {
            key_bytes_max: key.saturating_sub(encoding::KEY_BYTES_ADDED),
            value_bytes_max: value.saturating_sub(record::HEADER_BYTES_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misfit_reports_the_engine_limit_and_the_required_size() {
        let limits = Limits::default();
        let engine = storage::Limits {
            key_bytes_max: limits.key_bytes_max + encoding::KEY_BYTES_ADDED,
            value_bytes_max: limits.value_bytes_max + record::HEADER_BYTES_MAX,
            ..storage::Limits::UNBOUNDED
        };
        assert_eq!(limits.fit(&engine), Ok(()));
        assert_eq!(Limits::within(&engine), limits);
        let said = |change: fn(&mut storage::Limits)| {
            let mut less = engine;
            change(&mut less);
            limits.fit(&less).unwrap_err().to_string()
        };
        for (said, expected) in [
            (
                said(|engine| engine.key_bytes_max -= 1),
                "takes keys of 65556 bytes at most (key_bytes_max), and kvd needs 65557",
            ),
            (
                said(|engine| engine.value_bytes_max -= 1),
                "takes values of 67108897 bytes at most (value_bytes_max), and kvd needs 67108898",
            ),
            (
                said(|engine| engine.batch_bytes_max = 1 << 30),
                "takes batches of 1073741824 bytes at most (batch_bytes_max), and kvd needs \
                 18446744073709551615 (no limit): a transaction of any size is written as one batch",
            ),
        ] {
            assert_eq!(said, expected);
        }
    }
}
