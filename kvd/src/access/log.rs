//! ACL LOG: the latest denied commands and failed logins on this node.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use kvd_core::resp::Reply;
use tokio::time::Instant;

use super::Caller;

/// A repeated event is counted in its earlier entry, if that is this recent and among this many.
const MERGE_TIME: Duration = Duration::from_secs(60);
const MERGE_ENTRIES: usize = 10;

/// Longer names are truncated, because even a client without permissions can add entries.
const TEXT_BYTES_MAX: usize = 4096;

/// Where a command was denied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Context {
    TopLevel,
    Transaction,
    Script,
}

#[derive(Default)]
pub(crate) struct DenialLog(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    newest_first: VecDeque<Entry>,
    len_max: usize,
}

struct Entry {
    event: Event,
    count: i64,
    at: Instant,
    client: Bytes,
}

#[derive(PartialEq, Eq)]
struct Event {
    reason: &'static str,
    context: Context,
    object: Bytes,
    user: Bytes,
}

impl DenialLog {
    pub(crate) fn record(
        &self,
        caller: &Caller,
        context: Context,
        (reason, object): (&'static str, &[u8]),
    ) {
        let kept = |text: &[u8]| Bytes::copy_from_slice(&text[..text.len().min(TEXT_BYTES_MAX)]);
        let event = Event {
            reason,
            context,
            object: kept(object),
            user: kept(&caller.user),
        };
        let Entries {
            newest_first,
            len_max,
        } = &mut *self.lock();
        let mut recent = newest_first.iter().take(MERGE_ENTRIES);
        let earlier =
            recent.position(|entry| entry.event == event && entry.at.elapsed() <= MERGE_TIME);
        let earlier = earlier.and_then(|position| newest_first.remove(position));
        newest_first.push_front(Entry {
            event,
            count: earlier.map_or(1, |entry| entry.count + 1),
            at: Instant::now(),
            client: kept(&caller.client),
        });
        newest_first.truncate(*len_max);
    }

    /// As in Redis, it takes effect with the next entry.
    pub(crate) fn set_limit(&self, len_max: usize) {
        self.lock().len_max = len_max;
    }

    pub(crate) fn clear(&self) {
        self.lock().newest_first.clear();
    }

    pub(crate) fn latest(&self, count: usize) -> Reply {
        Reply::Array(
            self.lock()
                .newest_first
                .iter()
                .take(count)
                .map(Entry::reply)
                .collect(),
        )
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().expect("no panic while held")
    }
}

impl Entry {
    fn reply(&self) -> Reply {
        let context = match self.event.context {
            Context::TopLevel => "toplevel",
            Context::Transaction => "multi",
            Context::Script => "lua",
        };
        let fields = [
            ("count", Reply::Int(self.count)),
            ("reason", Reply::bulk(self.event.reason)),
            ("context", Reply::bulk(context)),
            ("object", Reply::Bulk(self.event.object.clone())),
            ("username", Reply::Bulk(self.event.user.clone())),
            (
                "age-seconds",
                Reply::Double(self.at.elapsed().as_millis() as f64 / 1000.0),
            ),
            ("client-info", Reply::Bulk(self.client.clone())),
        ];
        Reply::Map(
            fields
                .map(|(name, value)| (Reply::bulk(name), value))
                .into(),
        )
    }
}
