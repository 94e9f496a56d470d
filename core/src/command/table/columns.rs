//! The columns of the command table that the released [`Spec`] has no fields for.

use std::iter::StepBy;
use std::ops::Range;

use super::behaviour::Behaviour;
use super::key_flags::KeyAccess;
use crate::command::args::is_word;
use crate::command::data::blocking::Form;
use crate::command::data::json::scalar::numbers_as_text;
use crate::command::reply::range_reply::Streamed;
use crate::command::weight::Weight;
use crate::command::{Flags, Group, Spec};
use crate::level::DATA_TYPES_LEVEL;
use crate::resp::{Reply, number};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Traits {
    level: u16,
    family: Option<Family>,
    pub(crate) movable_keys: Option<MovableKeys>,
    shape: Shape,
    pub(crate) weight: Weight,
    pub(crate) streamed: Option<Streamed>,
    pub(super) access: KeyAccess,
    pub(super) behaviour: Behaviour,
}

/// A function or row in a column. Rows are not compared by these.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Hook<T>(pub(crate) T);

impl<T> PartialEq for Hook<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for Hook<T> {}

impl Traits {
    pub(crate) const DEFAULT: Traits = Traits {
        level: 1,
        family: None,
        movable_keys: None,
        shape: Shape::Plain,
        weight: Weight::Request,
        streamed: None,
        access: KeyAccess::DEFAULT,
        behaviour: Behaviour::DEFAULT,
    };
}

/// The family of a command: the successor of [`Group`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    Released(Group),
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
    Bitmap,
    HyperLogLog,
    Geo,
    Json,
    Search,
    Scripting,
}

/// Every family in the order of the reference, with its name and title.
pub(crate) const FAMILIES: &[(Family, &str, &str)] = &[
    (Family::Released(Group::String), "string", "Strings"),
    (Family::Hash, "hash", "Hashes"),
    (Family::List, "list", "Lists"),
    (Family::Set, "set", "Sets"),
    (Family::SortedSet, "sorted-set", "Sorted sets"),
    (Family::Stream, "stream", "Streams"),
    (Family::Bitmap, "bitmap", "Bitmaps"),
    (Family::HyperLogLog, "hyperloglog", "HyperLogLog"),
    (Family::Geo, "geo", "Geospatial indexes"),
    (Family::Json, "json", "JSON"),
    (Family::Search, "search", "Search"),
    (Family::Released(Group::Generic), "generic", "Keys"),
    (Family::Scripting, "scripting", "Scripts and functions"),
    (Family::Released(Group::PubSub), "pubsub", "Pub/Sub"),
    (
        Family::Released(Group::Transactions),
        "transactions",
        "Transactions",
    ),
    (
        Family::Released(Group::Connection),
        "connection",
        "Connection",
    ),
    (Family::Released(Group::Server), "server", "Server"),
    (Family::Released(Group::Cluster), "cluster", "Cluster"),
];

impl Group {
    /// See [`Family::rows`].
    pub(crate) const fn rows<const N: usize>(self, rows: [Spec; N]) -> [Spec; N] {
        Family::Released(self).rows(rows)
    }
}

impl Family {
    /// Puts rows into this family. One that is not a [`Group`] needs at least [`DATA_TYPES_LEVEL`].
    pub(crate) const fn rows<const N: usize>(self, mut rows: [Spec; N]) -> [Spec; N] {
        let mut rest = rows.as_mut_slice();
        while let [row, tail @ ..] = rest {
            row.flags.traits.family = Some(self);
            if matches!(row.flags.traits.weight, Weight::Request) {
                row.flags.traits.weight = Weight::usual_in(self);
            }
            row.group = Group::Generic;
            if let Family::Released(group) = self {
                row.group = group;
            } else if row.feature_level() < DATA_TYPES_LEVEL {
                *row = row.level(DATA_TYPES_LEVEL);
            }
            rest = tail;
        }
        rows
    }

    /// The name that COMMAND DOCS shows.
    pub(crate) fn name(self) -> &'static str {
        FAMILIES[self.position()].1
    }

    fn position(self) -> usize {
        FAMILIES
            .iter()
            .position(|row| row.0 == self)
            .expect("every family is listed")
    }
}

/// Keys whose positions depend on the arguments. They follow a row's fixed keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MovableKeys {
    /// The argument at this index is the number of keys after it.
    Counted(u8),
    /// The first argument is the number of key-value pairs after it.
    CountedPairs,
    /// The first half of the arguments after STREAMS.
    Streams,
    /// The argument after the last STORE or STOREDIST among the options from this index on.
    Store(u8),
}

impl MovableKeys {
    /// No position if the arguments are malformed.
    fn positions(self, args: &[&[u8]]) -> Option<StepBy<Range<usize>>> {
        let counted = |at: usize| usize::try_from(number::parse_int(args.get(at)?)?).ok();
        let (first, count, step) = match self {
            MovableKeys::Counted(at) => (usize::from(at) + 1, counted(at.into())?, 1),
            MovableKeys::CountedPairs => (2, counted(1)?, 2),
            MovableKeys::Streams => {
                let first = options(args, 1).find(|at| is_word(args[*at], "STREAMS"))? + 1;
                (first, (args.len() - first) / 2, 1)
            }
            MovableKeys::Store(from) => {
                let stores =
                    |at: &usize| is_word(args[*at], "STORE") || is_word(args[*at], "STOREDIST");
                (options(args, from.into()).filter(stores).last()? + 1, 1, 1)
            }
        };
        let end = count.checked_mul(step)?.checked_add(first)?;
        (end <= args.len()).then(|| (first..end).step_by(step))
    }
}

/// The position of the last option named `word`.
pub(crate) fn last_option(args: &[&[u8]], word: &str) -> Option<usize> {
    options(args, 1)
        .filter(|at| is_word(args[*at], word))
        .last()
}

/// The positions from `from` on, without those where an option takes a user's text.
fn options(args: &[&[u8]], from: usize) -> impl Iterator<Item = usize> {
    const TEXTS: [(&str, usize); 5] = [
        ("GROUP", 2),
        ("BY", 1),
        ("GET", 1),
        ("STORE", 1),
        ("STOREDIST", 1),
    ];
    let next = |at: &usize| {
        let arg = args.get(*at)?;
        Some(
            at + 1
                + TEXTS
                    .iter()
                    .find(|(word, _)| is_word(arg, word))
                    .map_or(0, |(_, texts)| *texts),
        )
    };
    std::iter::successors(Some(from), next).take_while(|at| *at < args.len())
}

/// Whether the request is an XREAD or XREADGROUP with the BLOCK option.
pub fn has_block_option(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.behaviour().blocking == Some(Form::Read)
        && options(args, 1)
            .take_while(|at| !is_word(args[*at], "STREAMS"))
            .any(|at| is_word(args[at], "BLOCK"))
}

/// How a reply differs in RESP2, beyond its types. Functions return the RESP3 shape, because the log
/// does not record a client's protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Plain,
    /// An array of pairs is flat, as for ZRANGE WITHSCORES.
    FlatPairs,
    /// A map is an array of pairs, as for XREAD.
    MapAsPairs,
    /// Doubles have 17 decimal places, as for GEOPOS.
    Coordinates,
    /// An array of one part is that part, as for JSON.TYPE.
    Unwrapped,
    /// An array of numbers is JSON text, as for JSON.NUMINCRBY.
    JsonNumbers,
}

impl Shape {
    fn in_resp2(self, args: &[&[u8]], reply: Reply) -> Reply {
        match (self, reply) {
            (Shape::FlatPairs, Reply::Array(pairs))
                if matches!(pairs.first(), Some(Reply::Array(_))) =>
            {
                let parts = |pair| match pair {
                    Reply::Array(parts) => parts,
                    other => vec![other],
                };
                Reply::Array(pairs.into_iter().flat_map(parts).collect())
            }
            (Shape::MapAsPairs, Reply::Map(pairs)) => Reply::Array(
                pairs
                    .into_iter()
                    .map(|(key, value)| Reply::Array(vec![key, value]))
                    .collect(),
            ),
            (Shape::Coordinates, Reply::Array(parts)) => Reply::Array(
                parts
                    .into_iter()
                    .map(|part| self.in_resp2(args, part))
                    .collect(),
            ),
            (Shape::Coordinates, Reply::Double(degrees)) => Reply::bulk_from(
                format!("{degrees:.17}")
                    .trim_end_matches('0')
                    .trim_end_matches('.'),
            ),
            (Shape::Unwrapped, Reply::Array(mut parts)) if parts.len() == 1 => parts.remove(0),
            (Shape::JsonNumbers, Reply::Array(results)) if args.len() > 2 => {
                numbers_as_text(args[2], &results)
            }
            (_, reply) => reply,
        }
    }
}

impl Spec {
    /// The same row, allowed into the log only from this feature level on. A new read needs one
    /// too, since reads are logged with the writes of their pipeline or transaction.
    pub(crate) const fn level(mut self, level: u16) -> Spec {
        self.flags.traits.level = level;
        self
    }

    pub(crate) const fn feature_level(&self) -> u16 {
        self.flags.traits.level
    }

    /// Like [`Self::docs`], for a row whose list names the family; see [`Family::rows`].
    pub(crate) const fn about(
        self,
        since: &'static str,
        syntax: &'static str,
        summary: &'static str,
    ) -> Spec {
        self.docs(self.group, since, syntax, summary)
    }

    pub(crate) fn family(&self) -> Family {
        self.flags
            .traits
            .family
            .unwrap_or(Family::Released(self.group))
    }

    #[doc(hidden)]
    pub fn is_scripting(&self) -> bool {
        self.family() == Family::Scripting
    }

    pub(crate) const fn movable_keys(mut self, keys: MovableKeys) -> Spec {
        self.flags.traits.movable_keys = Some(keys);
        self.flags(Flags::MOVABLE_KEYS)
    }

    /// The positions of the fixed and the movable keys.
    #[doc(hidden)]
    pub fn all_key_positions(&self, args: &[&[u8]]) -> impl Iterator<Item = usize> + use<> {
        let movable = self
            .flags
            .traits
            .movable_keys
            .and_then(|keys| keys.positions(args));
        self.key_positions(args.len())
            .chain(movable.into_iter().flatten())
    }

    pub(crate) const fn shape(mut self, shape: Shape) -> Spec {
        self.flags.traits.shape = shape;
        self
    }

    /// Converts the reply of this row's function for a RESP2 client.
    #[doc(hidden)]
    pub fn in_resp2(&self, args: &[&[u8]], reply: Reply) -> Reply {
        self.flags.traits.shape.in_resp2(args, reply)
    }
}
