//! ACL LOG: the latest denied commands and failed logins on this node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::level::Redis;
use kvd_core::lock::Locked as _;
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
    next_id: i64,
    /// The denials by reason, for INFO.
    totals: BTreeMap<&'static str, u64>,
    /// One moment on both clocks, so that an entry's timestamps never change.
    origin: Option<(Instant, u64)>,
}

struct Entry {
    event: Event,
    count: i64,
    id: i64,
    created: Instant,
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
            next_id,
            totals,
            ..
        } = &mut *self.0.locked();
        *totals.entry(reason).or_default() += 1;
        let mut recent = newest_first.iter().take(MERGE_ENTRIES);
        let earlier =
            recent.position(|entry| entry.event == event && entry.at.elapsed() <= MERGE_TIME);
        let earlier = earlier.and_then(|position| newest_first.remove(position));
        let at = Instant::now();
        let (id, created, count) = match earlier {
            Some(entry) => (entry.id, entry.created, entry.count + 1),
            None => (std::mem::replace(next_id, *next_id + 1), at, 1),
        };
        newest_first.push_front(Entry {
            event,
            count,
            id,
            created,
            at,
            client: kept(&caller.client),
        });
        newest_first.truncate(*len_max);
    }

    /// As in Redis, it takes effect with the next entry.
    pub(crate) fn set_limit(&self, len_max: usize) {
        self.0.locked().len_max = len_max;
    }

    pub(crate) fn clear(&self) {
        self.0.locked().newest_first.clear();
    }

    pub(crate) fn latest(&self, count: usize, wall_ms: u64, redis: Redis) -> Reply {
        let mut entries = self.0.locked();
        let origin = *entries.origin.get_or_insert((Instant::now(), wall_ms));
        let latest = entries.newest_first.iter().take(count);
        Reply::Array(latest.map(|entry| entry.reply(origin, redis)).collect())
    }

    /// The number of denials for this reason since the start or [`Self::reset_totals`].
    pub(crate) fn total(&self, reason: &str) -> u64 {
        self.0.locked().totals.get(reason).copied().unwrap_or(0)
    }

    pub(crate) fn reset_totals(&self) {
        self.0.locked().totals.clear();
    }
}

impl Entry {
    fn reply(&self, (origin, origin_ms): (Instant, u64), redis: Redis) -> Reply {
        let context = match self.event.context {
            Context::TopLevel => "toplevel",
            Context::Transaction => "multi",
            Context::Script => "lua",
        };
        let mut fields = vec![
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
        if redis >= Redis::V7_4 {
            let ms =
                |from: Instant, to: Instant| to.saturating_duration_since(from).as_millis() as i64;
            let wall = |at| Reply::Int(origin_ms as i64 + ms(origin, at) - ms(at, origin));
            fields.extend([
                ("entry-id", Reply::Int(self.id)),
                ("timestamp-created", wall(self.created)),
                ("timestamp-last-updated", wall(self.at)),
            ]);
        }
        Reply::fields(fields)
    }
}
