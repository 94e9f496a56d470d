//! The documents and fields that have expired, but that an index still holds.
//!
//! Each entry removes some, so there are few, except after a wave of expiries or during an import.

use std::collections::{BTreeMap, BTreeSet};

use crate::keyspace::{Failure, View};
use crate::search::content::{Content, Selected};
use crate::search::index::Index;
use crate::search::schema::Schema;

#[derive(Default)]
pub(super) struct Expired {
    pub(super) documents: BTreeSet<u64>,
    /// By the number of a field, the hashes that have lost it.
    fields: BTreeMap<usize, BTreeSet<u64>>,
    /// Documents that have expired by the clock but not in replicated time, with their deadlines.
    imminent: BTreeMap<u64, u64>,
}

impl Expired {
    pub(super) fn read(
        view: &View<'_>,
        index: &Index<'_>,
        schema: &Schema,
    ) -> Result<Self, Failure> {
        let mut expired = Expired::default();
        let (before, now) = (view.timeless(), view.select(view.db())?);
        for due in view.due_keys(|key| schema.covers(key))? {
            let Some(number) = index.number_of(&due.key)? else {
                continue;
            };
            if due.gone_at_ms <= view.replicated_ms() {
                expired.documents.insert(number);
            } else if due.first_ms == due.gone_at_ms {
                expired.imminent.insert(number, due.gone_at_ms);
            } else if let Some(stored) = Content::open(&before, &due.key, schema.kind)?
                && let Some(live) = Content::open(&now, &due.key, schema.kind)?
            {
                // The loss of a field can also make a document match.
                view.meet_deadline(due.first_ms.max(view.replicated_ms() + 1));
                for (field, definition) in schema.fields.iter().enumerate() {
                    if matches!(live.select(definition, schema.format)?, Selected::Missing)
                        && !matches!(stored.select(definition, schema.format)?, Selected::Missing)
                    {
                        expired.fields.entry(field).or_default().insert(number);
                    }
                }
            }
        }
        Ok(expired)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.documents.is_empty() && self.fields.is_empty() && self.imminent.is_empty()
    }

    #[inline]
    pub(super) fn has_lost(&self, number: u64, field: usize) -> bool {
        !self.fields.is_empty()
            && self
                .fields
                .get(&field)
                .is_some_and(|hashes| hashes.contains(&number))
    }

    /// The hashes that have lost a field.
    pub(super) fn lacking(&self, field: usize) -> impl Iterator<Item = u64> {
        self.fields.get(&field).into_iter().flatten().copied()
    }

    /// Makes the read wait for a tick if this document is imminent.
    #[inline]
    pub(super) fn meet_deadline(&self, view: &View<'_>, number: u64) {
        if let Some(at_ms) = self.imminent.get(&number) {
            view.meet_deadline(*at_ms);
        }
    }

    /// The same for all documents.
    pub(super) fn meet_deadlines(&self, view: &View<'_>) {
        for at_ms in self.imminent.values() {
            view.meet_deadline(*at_ms);
        }
    }
}
