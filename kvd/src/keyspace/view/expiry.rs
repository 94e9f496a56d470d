//! Reads of the expiry index.

use std::ops::ControlFlow;

use super::View;
use crate::keyspace::{Failure, encoding};
use crate::storage::{Flow, Range};

/// The most keys, and bytes of their values, that are read to estimate the average TTL.
const SAMPLE_KEYS: usize = 1024;
const SAMPLE_BYTES: usize = 1 << 20;

impl View<'_> {
    /// The number of keys that have an expiry, or a field with one.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn expires_len(&self) -> Result<u64, Failure> {
        Ok(self.state.expiring.saturating_sub(self.due()?))
    }

    /// The mean time to live of the keys that expire; an estimate beyond [`SAMPLE_KEYS`] of them.
    pub(crate) fn average_ttl_ms(&self) -> Result<u64, Failure> {
        let mut deadlines = Vec::new();
        if self.state.expiring > SAMPLE_KEYS as u64 {
            // The index starts with the shortest TTLs. Records are in hash order, which is unbiased.
            let (mut keys, mut bytes) = (0, 0);
            self.for_each(|_, meta| {
                deadlines.extend(meta.expires_at_ms);
                (keys, bytes) = (keys + 1, bytes + meta.payload_len);
                match keys < SAMPLE_KEYS && bytes < SAMPLE_BYTES {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            })?;
        }
        if deadlines.is_empty() && self.state.expiring > 0 {
            self.expiries(self.now_ms, None, &mut |_, gone_at, _| {
                deadlines.push(gone_at);
                match deadlines.len() < SAMPLE_KEYS {
                    true => Flow::Continue,
                    false => Flow::Stop,
                }
            })?;
        }
        // A hash that only loses some fields is in the index too.
        deadlines.retain(|at| (self.now_ms..u64::MAX).contains(at));
        let total: u128 = deadlines
            .iter()
            .map(|at| u128::from(at - self.now_ms))
            .sum();
        Ok((total / deadlines.len().max(1) as u128) as u64)
    }

    /// Counts the expired records that are still stored; few, as each entry removes some. Updates
    /// [`Self::met_due`] like a point read.
    pub(super) fn due(&self) -> Result<u64, Failure> {
        let mut due = 0;
        self.expiries(0, Some(self.now_ms), &mut |at, gone_at, _| {
            due += u64::from(gone_at <= self.replicated_ms);
            self.meet_deadline(gone_at);
            if at > self.replicated_ms && self.met_due() {
                Flow::Stop
            } else {
                Flow::Continue
            }
        })?;
        Ok(due)
    }

    /// The earliest expiry in any database from `from_ms` on, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn next_expiry(&self, from_ms: u64) -> Result<Option<u64>, Failure> {
        let mut first = None;
        for view in self
            .databases_in_use()?
            .filter(|view| view.state.expiring > 0)
        {
            view.expiries(from_ms, first, &mut |at, _, _| {
                first = Some(at);
                Flow::Stop
            })?;
        }
        Ok(first)
    }

    /// Visits the expiry index in `from_ms..=until_ms`. The lower bound spares the engine a scan
    /// over tombstones. `out` gets a record's first deadline, the time when it is gone, and its key.
    pub(in crate::keyspace) fn expiries(
        &self,
        from_ms: u64,
        until_ms: Option<u64>,
        out: &mut dyn FnMut(u64, u64, &[u8]) -> Flow,
    ) -> Result<(), Failure> {
        let epoch = self.state.epoch;
        let end = match until_ms.and_then(|until| until.checked_add(1)) {
            Some(end) => encoding::expiry_at(epoch, end),
            None => encoding::epoch_from(encoding::EXPIRY, epoch.checked_add(1)),
        };
        let from = encoding::expiry_at(epoch, from_ms);
        let range = Range {
            from: from.as_slice(),
            to: Some(end.as_slice()),
            reverse: false,
        };
        let mut failed = false;
        self.read().scan(
            range,
            &mut |engine_key, value| match encoding::split_expiry(engine_key) {
                Some((_, at, _, key)) => {
                    out(at, value.try_into().map_or(at, u64::from_le_bytes), key)
                }
                None => {
                    failed = true;
                    Flow::Stop
                }
            },
        )?;
        if failed {
            return Err(Failure::corrupt("a key of the expiry index is too short"));
        }
        Ok(())
    }
}
