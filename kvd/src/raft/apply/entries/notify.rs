//! Reports a memtable's changes to this node's blocked, tracking and subscribed clients.

use std::collections::BTreeMap;
use std::ops::Range;

use kvd_core::keyspace::{Databases, Db, Event, Finished};

use crate::push::Audience;

/// The events of a command batch whose client tracks with NOLOOP.
pub(super) struct Authored {
    pub(super) author: u64,
    pub(super) events: Range<usize>,
}

/// Prepared before the store takes the memtable, and sent once it is visible.
pub(super) struct Notifications<'a> {
    audience: &'a Audience,
    /// The changed keys. `None` after a flush or swap, and if no client needed them.
    keys: Option<Vec<(Db, Vec<u8>)>>,
    /// A blocked ONCE request also waits for its stored reply.
    system_keys: Vec<Vec<u8>>,
}

impl<'a> Notifications<'a> {
    pub(super) fn prepare(
        audience: &'a Audience,
        before: Option<&Databases>,
        changes: &Finished,
    ) -> Self {
        // Without records the list is free, and spares a client that registers meanwhile a flush.
        let lists = (audience.tracking.any() || audience.awaited().any() || !changes.has_records())
            && !changes.flushed
            && before.map(Databases::generation) == Some(changes.databases.generation());
        Notifications {
            audience,
            keys: lists.then(|| changes.changed_keys()),
            system_keys: match lists {
                true => changes.written_system_keys(),
                false => Vec::new(),
            },
        }
    }

    pub(super) fn send<'b>(self, events: &[Event], authored: impl Iterator<Item = &'b Authored>) {
        let Audience { topics, tracking } = self.audience;
        let awaited = self.audience.awaited();
        match &self.keys {
            Some(keys) => {
                if tracking.any() {
                    let authors = sole_authors(events, authored);
                    tracking.changed_by(
                        keys.iter()
                            .map(|(_, key)| (&key[..], authors.get(&key[..]).copied().flatten())),
                    );
                }
                let system_keys = self.system_keys.iter().map(|name| (Db::FIRST, name));
                awaited.signal(keys.iter().map(|(db, key)| (*db, key)).chain(system_keys));
            }
            // Also for a client that registered meanwhile and may have read the old values.
            None if tracking.any() || awaited.any() => self.audience.all_changed(),
            None => {}
        }
        for event in events {
            topics.notify(event.db, event.name, &event.key);
        }
    }
}

/// For each key with events, the author that caused all of them. An expiry has no author.
fn sole_authors<'e, 'b>(
    events: &'e [Event],
    authored: impl Iterator<Item = &'b Authored>,
) -> BTreeMap<&'e [u8], Option<u64>> {
    let mut by_event = vec![None; events.len()];
    for batch in authored {
        by_event[batch.events.clone()].fill(Some(batch.author));
    }
    let mut by_key = BTreeMap::new();
    for (event, author) in events.iter().zip(by_event) {
        let sole = by_key.entry(&event.key[..]).or_insert(author);
        if *sole != author || matches!(event.name, "expired" | "hexpired") {
            *sole = None;
        }
    }
    by_key
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvd_core::keyspace::{Expire, Txn};
    use kvd_core::storage::{MemoryEngine, Store};

    use super::*;
    use crate::push::{Inbox, Reader};

    #[test]
    fn a_client_that_begins_to_track_during_an_apply_forgets_all_only_if_a_key_changed() {
        for changes_key in [false, true] {
            let store = Store::new(Arc::new(MemoryEngine::new()));
            let (base, audience) = (store.latest(), Audience::default());
            let before = Databases::read(&base).unwrap();
            let mut txn = Txn::begin(&base, before, 1, 0);
            txn.set_system("note", Some(b"1"));
            if changes_key {
                txn.set_string(b"k", b"v", Expire::Clear).unwrap();
            }
            let notifications = Notifications::prepare(&audience, Some(&before), &txn.end());
            let inbox = Arc::new(Inbox::new(Arc::default()));
            let reader = Reader {
                inbox: inbox.clone(),
                instead: None,
                prefixes: Vec::new(),
            };
            audience.tracking.begin(1, reader);
            notifications.send(&[], std::iter::empty());
            assert_eq!(inbox.any(), changes_key);
        }
    }
}
