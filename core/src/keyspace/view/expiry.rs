//! Reads of the expiry index.

use super::View;
use crate::keyspace::encoding::Place;
use crate::keyspace::lookahead::RowPosition;
use crate::keyspace::{Db, DueKey, ExpiryFloor, Failure, encoding, record};
use crate::storage::{Flow, between, continue_if};

/// The most keys, and bytes of their values, that are read to estimate the average TTL.
const SAMPLE_KEYS: usize = 1024;
const SAMPLE_BYTES: usize = 1 << 20;

/// Possibly early rows read per scan. A scan callback cannot read their records itself.
const ROWS_PER_SCAN: usize = 256;

/// A record's deadlines, as found through the index.
struct Deadlines<'k> {
    key: &'k [u8],
    /// The time of its row, by which the records are ordered.
    row_ms: u64,
    slot: u16,
    first_ms: u64,
    gone_at_ms: u64,
    /// The bytes of its value that were read to find them.
    read_bytes: usize,
}

impl<'a> View<'a> {
    /// The number of keys that have an expiry, or a field with one.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn expires_len(&self) -> Result<u64, Failure> {
        let absent = self.due()? + self.hidden_len()?.1;
        Ok(self.state.expiring.saturating_sub(absent))
    }

    /// The mean time to live of the keys that expire; an estimate beyond [`SAMPLE_KEYS`] of them.
    #[doc(hidden)]
    pub fn average_ttl_ms(&self) -> Result<u64, Failure> {
        let mut deadlines = Vec::new();
        if self.state.expiring > SAMPLE_KEYS as u64 {
            // The index starts with the shortest TTLs. Records are in hash order, which is unbiased.
            let mut keys = 0;
            let mut bytes = 0;
            self.records(
                Place::first_of(0),
                None,
                &mut |_, _, header, payload, live| {
                    deadlines.extend(header.meta.expires_at_ms.filter(|_| live));
                    keys += 1;
                    bytes += payload.len();
                    continue_if(keys < SAMPLE_KEYS && bytes < SAMPLE_BYTES)
                },
            )?;
        }
        if deadlines.is_empty() && self.state.expiring > 0 {
            let mut bytes = 0;
            self.deadlines(self.now_ms, None, &mut |found| {
                if found.gone_at_ms < self.now_ms {
                    return Flow::Continue;
                }
                deadlines.push(found.gone_at_ms);
                bytes += found.read_bytes;
                // A sample that was cut short would be biased, so the limit is generous.
                continue_if(deadlines.len() < SAMPLE_KEYS && bytes < 16 * SAMPLE_BYTES)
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
        let (mut due, hidden) = (0, self.hidden_ranges()?);
        self.deadlines(0, self.now_ms.checked_add(1), &mut |found| {
            if hidden.iter().any(|range| range.contains(found.slot)) {
                return Flow::Continue;
            }
            due += u64::from(found.gone_at_ms <= self.replicated_ms);
            self.meet_deadline(found.gone_at_ms);
            if found.row_ms > self.replicated_ms && self.met_due() {
                Flow::Stop
            } else {
                Flow::Continue
            }
        })?;
        Ok(due)
    }

    /// The stored keys for which `wanted` holds, and that have a deadline up to [`Self::now_ms`].
    pub(crate) fn due_keys(&self, wanted: impl Fn(&[u8]) -> bool) -> Result<Vec<DueKey>, Failure> {
        let mut due = Vec::new();
        if self.state.expiring > 0 {
            self.deadlines(0, self.now_ms.checked_add(1), &mut |found| {
                if found.first_ms <= self.now_ms && wanted(found.key) {
                    due.push(DueKey {
                        key: found.key.into(),
                        first_ms: found.first_ms,
                        gone_at_ms: found.gone_at_ms,
                    });
                }
                Flow::Continue
            })?;
        }
        Ok(due)
    }

    /// The earliest expiry in any database from `from_ms` on, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn next_expiry(&self, from_ms: u64) -> Result<Option<u64>, Failure> {
        let mut first = None;
        for view in self.expiring_databases()? {
            view.deadlines(from_ms, first, &mut |found| {
                if found.first_ms >= from_ms && first.is_none_or(|at| found.first_ms < at) {
                    first = Some(found.first_ms);
                }
                match first.is_some_and(|at| at <= found.row_ms) {
                    true => Flow::Stop,
                    false => Flow::Continue,
                }
            })?;
        }
        Ok(first)
    }

    /// The time of the earliest row in any database from `from_ms` on. Reads no record.
    #[doc(hidden)]
    pub fn next_row_ms(&self, from_ms: u64) -> Result<Option<u64>, Failure> {
        self.first_row_ms(RowPosition::first_at(from_ms), None)
    }

    /// Some keys whose records an entry at `to_ms` reads for their expiry: up to `count` that are due,
    /// and as many for the lookahead.
    #[doc(hidden)]
    pub fn expiring_keys(
        &self,
        floor: &ExpiryFloor,
        to_ms: u64,
        count: usize,
    ) -> Result<Vec<(Db, Vec<u8>)>, Failure> {
        let databases = self.databases()?;
        let visited = databases.lookahead.map(|ahead| {
            (
                Some(ahead.next),
                databases.horizon_ms(to_ms).min(ahead.end_ms),
            )
        });
        let mut keys = Vec::new();
        for (from, end_ms) in visited.into_iter().chain([(None, to_ms.saturating_add(1))]) {
            let enough = keys.len() + count;
            for view in self.expiring_databases()? {
                view.rows(
                    from.unwrap_or(floor.of_space(view.state.epoch)),
                    Some(RowPosition::first_at(end_ms)),
                    &mut |_, _, key| {
                        keys.push((view.db, key.to_vec()));
                        continue_if(keys.len() < enough)
                    },
                )?;
            }
        }
        Ok(keys)
    }

    /// The replicated time from which an entry would visit a row that may be early.
    #[doc(hidden)]
    pub fn next_visit_ms(&self) -> Result<Option<u64>, Failure> {
        let databases = self.databases()?;
        let is_running = !databases.imports.phase.is_running();
        let Some(lookahead) = databases.lookahead.filter(|_| is_running) else {
            return Ok(None);
        };
        let first = self.first_row_ms(lookahead.next, Some(lookahead.end_ms))?;
        Ok(first.map(|at_ms| at_ms.saturating_sub(databases.lead_ms())))
    }

    fn first_row_ms(&self, from: RowPosition, end_ms: Option<u64>) -> Result<Option<u64>, Failure> {
        let mut first = None;
        for view in self.expiring_databases()? {
            let to = first.or(end_ms).map(RowPosition::first_at);
            view.rows(from, to, &mut |position, _, _| {
                first = Some(position.at_ms);
                Flow::Stop
            })?;
        }
        Ok(first)
    }

    /// A view of each database that has rows in the index.
    pub(in crate::keyspace) fn expiring_databases(
        &self,
    ) -> Result<impl Iterator<Item = View<'a>>, Failure> {
        let views = self.databases_in_use()?;
        Ok(views.filter(|view| view.state.expiring > 0))
    }

    /// Visits at least the records whose first deadline is from `from_ms` on and before `end_ms`. Reads
    /// only those whose rows the lookahead has yet to visit.
    fn deadlines(
        &self,
        from_ms: u64,
        end_ms: Option<u64>,
        out: &mut dyn FnMut(Deadlines<'_>) -> Flow,
    ) -> Result<(), Failure> {
        let lookahead = self.databases()?.lookahead;
        let mut from = RowPosition::first_at(from_ms);
        // An early row's deadline can be at any later time, also after the lookahead's end.
        if let Some(lookahead) = lookahead {
            from = from.min(lookahead.next);
        }
        let (mut resume_at, to) = (Some(from), end_ms.map(RowPosition::first_at));
        while let Some(from) = resume_at.take() {
            let mut unsure: Vec<(RowPosition, Vec<u8>)> = Vec::new();
            self.rows(from, to, &mut |position, gone_at_ms, key| {
                let may_be_early = lookahead.is_some_and(|ahead| ahead.contains(position));
                if unsure.last().is_some_and(|(last, _)| *last != position)
                    && (!may_be_early || unsure.len() >= ROWS_PER_SCAN)
                {
                    resume_at = Some(position);
                    return Flow::Stop;
                }
                if may_be_early {
                    unsure.push((position, key.to_vec()));
                    return Flow::Continue;
                }
                out(Deadlines {
                    key,
                    row_ms: position.at_ms,
                    slot: position.place.slot(),
                    first_ms: position.at_ms,
                    gone_at_ms,
                    read_bytes: 0,
                })
            })?;
            for (position, key) in unsure {
                if out(self.read_deadlines(position, &key)?) == Flow::Stop {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn read_deadlines<'k>(
        &self,
        position: RowPosition,
        key: &'k [u8],
    ) -> Result<Deadlines<'k>, Failure> {
        let record_key = encoding::record_key_at(self.state.epoch, position.place, key);
        let mut found = Ok(None);
        self.read().get(record_key.as_slice(), &mut |bytes| {
            found = record::decode(bytes).map(|(header, payload)| {
                header.deadlines().map(|(first_ms, gone_at_ms)| Deadlines {
                    key,
                    row_ms: position.at_ms,
                    slot: position.place.slot(),
                    first_ms,
                    gone_at_ms,
                    read_bytes: payload.len(),
                })
            });
        })?;
        found?.ok_or_else(record::wrong_row)
    }

    /// Visits a half-open range of the index. The lower bound spares the engine a scan over
    /// tombstones. `out` gets a row's position, the time when it says the record is gone, and the key.
    pub(in crate::keyspace) fn rows(
        &self,
        from: RowPosition,
        to: Option<RowPosition>,
        out: &mut dyn FnMut(RowPosition, u64, &[u8]) -> Flow,
    ) -> Result<(), Failure> {
        if to.is_some_and(|to| to <= from) {
            return Ok(());
        }
        let epoch = self.state.epoch;
        let bound = |at: RowPosition| encoding::expiry_key(epoch, at.at_ms, at.place, b"");
        let last = || encoding::epoch_from(encoding::EXPIRY, epoch.checked_add(1));
        let (from, to) = (bound(from), to.map_or_else(last, bound));
        let range = between(from.as_slice(), to.as_slice());
        let mut failed = false;
        self.read().scan(
            range,
            &mut |engine_key, value| match encoding::split_expiry(engine_key) {
                Some((_, at_ms, place, key)) => {
                    let gone_at_ms = value.try_into().map_or(at_ms, u64::from_le_bytes);
                    out(RowPosition { at_ms, place }, gone_at_ms, key)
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
