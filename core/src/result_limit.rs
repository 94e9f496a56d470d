//! Limits on results that a short command computes from stored data.
//!
//! All writes wait while one is applied, and its changes stay in memory until the entry ends. The
//! limits follow from the [`CommandLimit`] of the running command.

use crate::allowance;
use crate::command_limit::CommandLimit;
use crate::keyspace::Txn;
use crate::keyspace::collection::PAGE_BYTES;
use crate::level::OPERATIONS_LEVEL;
use crate::resp::Reply;
use crate::work::Work;

/// Removing up to this many elements is an ordinary write.
const SMALL_REMOVAL_MAX: u64 = 1024;

/// The error for a result beyond the limits of one command.
pub(crate) fn too_large() -> Reply {
    let limit = CommandLimit::current();
    limit.error(format!(
        "ERR result is too large: the limit is {} elements and {} bytes",
        limit.elements(),
        limit.bytes()
    ))
}

/// The size of a result under construction.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ResultSize {
    elements: u64,
    bytes: u64,
}

impl ResultSize {
    /// Checks a size that is known in advance.
    pub(crate) fn new(elements: u64, bytes: u64) -> Result<Self, Reply> {
        Work::Scanned.ask_for(elements as usize)?;
        Self::within_limits(elements, bytes)
    }

    fn within_limits(elements: u64, bytes: u64) -> Result<Self, Reply> {
        let limit = CommandLimit::current();
        if elements > limit.elements() || bytes > limit.bytes() {
            return Err(too_large());
        }
        Ok(ResultSize { elements, bytes })
    }

    /// Checks the pages that change when `elements` are removed from all over a tree.
    pub(crate) fn scattered(elements: u64, tree_bytes: u64) -> Result<Self, Reply> {
        Self::new(elements, (elements * PAGE_BYTES as u64).min(tree_bytes))
    }

    /// Counts one more element of `bytes` bytes.
    pub(crate) fn add(&mut self, bytes: usize) -> Result<(), Reply> {
        Work::Scanned.ask_for(1)?;
        *self = ResultSize::within_limits(self.elements + 1, self.bytes + bytes as u64)?;
        Ok(allowance::reserve(bytes)?)
    }

    /// Counts a stored result against the batch's limit.
    pub(crate) fn charge(self, txn: &mut Txn<'_>) -> Result<(), Reply> {
        // Roughly what the trees add to an element.
        const ELEMENT_BYTES: u64 = 32;
        let bytes = self.bytes + self.elements * ELEMENT_BYTES;
        Work::Written.count(bytes as usize);
        allowance::reserve(bytes as usize)?;
        let limit = CommandLimit::current();
        if txn.count_derived(bytes) > limit.stored_bytes() {
            return Err(limit.error(format!(
                "ERR results stored by one batch of writes exceed {} bytes; send fewer at a time",
                limit.stored_bytes()
            )));
        }
        Ok(())
    }
}

/// Whether a removal by SPOP or XGROUP DELCONSUMER is subject to the limits.
pub(crate) fn limits_removal(txn: &Txn<'_>, elements: u64) -> bool {
    txn.level() >= OPERATIONS_LEVEL && elements > SMALL_REMOVAL_MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::test_client::TestClient;

    #[test]
    fn a_clean_up_is_refused_by_the_limit_of_its_entry() {
        let mut client = TestClient::new();
        client.fill("ZADD z", 3000, |n| format!("{n} {n:0450}"));
        client.command_limit = CommandLimit::new(1 << 20);
        let text = "ERR result is too large: the limit is 8192 elements and 1048576 bytes (max-command-bytes)";
        assert_eq!(client.run("ZREMRANGEBYSCORE z 1 1400"), Reply::error(text));
        client.command_limit = CommandLimit::new(2 << 20);
        assert_eq!(client.run("ZREMRANGEBYSCORE z 1 1400"), Reply::Int(1400));
    }

    #[test]
    fn large_removals_count_against_the_entry() {
        let mut client = TestClient::new();
        client.fill("SADD set", 3000, |n| n.to_string());
        for _ in 0..1100 {
            client.run("XADD s * f v");
        }
        client.run("XGROUP CREATE s g 0");
        client.run("XREADGROUP GROUP g c STREAMS s >");
        client.derived_bytes = CommandLimit::FIXED.stored_bytes();
        for line in ["SPOP set 1100", "XGROUP DELCONSUMER s g c", "SPOP set 1800"] {
            client.level = OPERATIONS_LEVEL;
            assert!(!client.run("SPOP set 2").is_error());
            assert!(
                client.run(line).is_error() && client.changed_bytes == 0,
                "{line}"
            );
            client.level -= 1;
            assert!(!client.run(line).is_error(), "{line}");
        }
    }
}
