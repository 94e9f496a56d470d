//! XINFO: describes a stream, its groups and their consumers.

use super::{Answer, list, number, open_existing, require_group};
use crate::command::args::{integer, is_word, wrong_subcommand};
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::table::columns::Family;
use crate::command::table::container;
use crate::command::table::flag_sets::COSTLY;
use crate::command::{Call, Failure, Spec};
use crate::keyspace::View;
use crate::keyspace::types::stream::{Group, Stream};
use crate::level::Redis;
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Stream.rows([container::row("xinfo", XINFO).about(
    "5.0.0",
    "",
    "Commands that inspect streams",
)]);

const XINFO: &[Spec] = &Family::Stream.rows([
    Spec::read("xinfo|consumers", 4, consumers)
        .keys(2, 2, 1)
        .flags(COSTLY)
        .complexity("O(log N) per consumer, with N pending entries")
        .about("5.0.0", "key group", "Lists the consumers of a group"),
    Spec::read("xinfo|groups", 3, groups)
        .keys(2, 2, 1)
        .flags(COSTLY)
        .complexity("O(log N) per group, with N entries")
        .about("5.0.0", "key", "Lists the groups of a stream"),
    Spec::read("xinfo|stream", -3, stream)
        .keys(2, 2, 1)
        .flags(COSTLY)
        .complexity("O(log N) per item returned, with N entries")
        .about(
            "5.0.0",
            "key [FULL [COUNT count]]",
            "Describes a stream; FULL adds entries, groups and consumers",
        ),
    container::help("xinfo|help", "5.0.0"),
]);

/// The length of FULL's lists of entries without COUNT.
const DEFAULT_COUNT: usize = 10;

/// The activity of a consumer that has never had a pending entry.
const NEVER: Reply = Reply::Int(-1);

type Field = (&'static str, Reply);

fn consumers(call: &Call<'_>, view: &View<'_>) -> Answer {
    let (key, group) = (call.args[2], call.args[3]);
    let stream = open_existing(view, key)?;
    require_group(&stream, key, group)?;
    let since = |at_ms| number(view.now_ms().saturating_sub(at_ms));
    let mut consumers = BoundedArray::new(call);
    for consumer in stream.consumers(group)? {
        let (name, consumer) = consumer?;
        consumers.add(Reply::fields([
            ("name", name.clone().into()),
            (
                "pending",
                number(stream.pending_count(group, Some(&name), ..)?),
            ),
            ("idle", since(consumer.seen_ms)),
            ("inactive", consumer.active_ms.map_or(NEVER, since)),
        ]))?;
    }
    Ok(consumers.finish())
}

fn groups(call: &Call<'_>, view: &View<'_>) -> Answer {
    let stream = open_existing(view, call.args[2])?;
    let mut groups = BoundedArray::new(call);
    for group in stream.groups() {
        let (name, group) = group?;
        let counts = [
            ("name", name.clone().into()),
            ("consumers", number(stream.consumer_count(&name)?)),
            ("pending", number(stream.pending_count(&name, None, ..)?)),
        ];
        groups.add(Reply::fields(counts.into_iter().chain(position(
            &stream,
            &group,
            view.redis(),
        )?)))?;
    }
    Ok(groups.finish())
}

fn position(stream: &Stream<'_>, group: &Group, redis: Redis) -> Result<[Field; 3], Failure> {
    Ok([
        ("last-delivered-id", group.last_delivered_id.into()),
        (
            "entries-read",
            group.entries_read.map_or(Reply::Null, number),
        ),
        (
            "lag",
            stream
                .extent()?
                .following(redis)
                .lag(group)
                .map_or(Reply::Null, Reply::Int),
        ),
    ])
}

fn stream(call: &Call<'_>, view: &View<'_>) -> Answer {
    let stream = open_existing(view, call.args[2])?;
    let mut fields = vec![
        ("length", number(stream.len())),
        // There is no radix tree, but clients require these fields.
        ("radix-tree-keys", number(0)),
        ("radix-tree-nodes", number(0)),
        ("last-generated-id", stream.history.last_id.into()),
        ("max-deleted-entry-id", stream.history.max_deleted_id.into()),
        ("entries-added", number(stream.history.entries_added)),
        ("recorded-first-entry-id", stream.first_entry_id()?.into()),
    ];
    // Some clients fail on unknown fields, so Redis 8's appear only where its commands were used.
    if let Some(settings) = stream.deduplication()? {
        let (producers, tokens) = stream.token_counts(view.now_ms())?;
        fields.extend([
            ("idmp-duration", number(settings.duration_seconds)),
            ("idmp-maxsize", number(settings.capacity)),
            ("pids-tracked", number(producers)),
            ("iids-tracked", number(tokens)),
            ("iids-added", number(settings.added)),
            ("iids-duplicates", number(settings.duplicates)),
        ]);
    }
    if let Some(count) = full_count(call.args)? {
        fields.extend(
            Full {
                stream,
                count,
                redis: view.redis(),
            }
            .contents(call)?,
        );
    } else {
        fields.push(("groups", number(stream.group_count())));
        for (name, reverse) in [("first-entry", false), ("last-entry", true)] {
            let entry = stream.range(.., reverse)?.next().transpose()?;
            fields.push((name, entry.map_or(Reply::Null, Reply::from)));
        }
    }
    Ok(Reply::fields(fields))
}

/// The count of XINFO STREAM; `None` without FULL.
fn full_count(args: &[&[u8]]) -> Result<Option<usize>, Reply> {
    Ok(Some(match args[3..] {
        [] => return Ok(None),
        [full] if is_word(full, "FULL") => DEFAULT_COUNT,
        [full, option, count] if is_word(full, "FULL") && is_word(option, "COUNT") => {
            match integer(count)? {
                0 => usize::MAX,
                count => usize::try_from(count).unwrap_or(DEFAULT_COUNT),
            }
        }
        _ => return Err(wrong_subcommand("XINFO", args[1])),
    }))
}

/// The lists of XINFO STREAM FULL. Each is built in the room that the array around it has left.
struct Full<'a> {
    stream: Stream<'a>,
    /// The most entries in each list of entries.
    count: usize,
    redis: Redis,
}

impl Full<'_> {
    fn contents(&self, call: &Call<'_>) -> Result<[Field; 2], Failure> {
        let entries = list(
            BoundedArray::new(call),
            self.stream.range(.., false)?.take(self.count),
            Reply::from,
        )?;
        let room = call.room.saturating_sub(entries.bytes());
        let mut groups = BoundedArray::new(&Call { room, ..*call });
        for group in self.stream.groups() {
            let (name, group) = group?;
            let mut fields = vec![("name", name.clone().into())];
            fields.extend(position(&self.stream, &group, self.redis)?);
            let [count, pending] = self.pending(&name, None, groups.nested())?;
            let released = self.stream.released_count(&name)?;
            fields.push(count);
            fields.extend((released > 0).then(|| ("nacked-count", number(released))));
            fields.push(pending);
            fields.push(("consumers", self.consumers(&name, groups.nested())?));
            groups.add(Reply::fields(fields))?;
        }
        Ok([("entries", entries), ("groups", groups.finish())])
    }

    fn consumers(&self, group: &[u8], mut array: BoundedArray) -> Answer {
        for consumer in self.stream.consumers(group)? {
            let (name, consumer) = consumer?;
            let pending = self.pending(group, Some(&name), array.nested())?;
            let fields = [
                ("name", name.into()),
                ("seen-time", number(consumer.seen_ms)),
                ("active-time", consumer.active_ms.map_or(NEVER, number)),
            ];
            array.add(Reply::fields(fields.into_iter().chain(pending)))?;
        }
        Ok(array.finish())
    }

    fn pending(
        &self,
        group: &[u8],
        consumer: Option<&[u8]>,
        array: BoundedArray,
    ) -> Result<[Field; 2], Failure> {
        let total = self.stream.pending_count(group, consumer, ..)?;
        let pending = self.stream.pending_range(group, consumer, .., false)?;
        let listed = list(array, pending.take(self.count), |pending| {
            let mut parts = vec![pending.id.into()];
            parts.extend(consumer.is_none().then_some(Reply::Bulk(pending.consumer)));
            parts.extend([pending.delivered_ms, pending.deliveries].map(number));
            Reply::Array(parts)
        })?;
        Ok([("pel-count", number(total)), ("pending", listed)])
    }
}
