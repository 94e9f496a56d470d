//! Reads of the expiry index.

use super::View;
use crate::keyspace::{Failure, encoding};
use crate::storage::{Flow, Range};

impl View<'_> {
    /// The number of keys that have an expiry, or a field with one.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn expires_len(&self) -> Result<u64, Failure> {
        Ok(self.state.expiring.saturating_sub(self.due()?))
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
