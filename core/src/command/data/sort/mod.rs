//! SORT and SORT_RO. Text is compared bytewise, because locales may differ between nodes.

mod pattern;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;

use self::pattern::Pattern;
use crate::command::args::window::Window;
use crate::command::args::{integer, syntax_error, take};
use crate::command::replicated::acl::Categories;
use crate::command::table::columns::MovableKeys;
use crate::command::table::flag_sets::{COSTLY, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Flags, Group, Role, Spec};
use crate::keyspace::collection::{Collection, Tree};
use crate::keyspace::types::sorted_set::{SortedSet, ordered_bits};
use crate::keyspace::{Kind, Txn, View};
use crate::level::DATA_TYPES_LEVEL;
use crate::resp::Reply;
use crate::resp::number::Rounded;
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &Group::Generic.rows([
    Spec::write("sort", -2, sort)
        .categories(Categories::SORTABLE, Categories::KEYSPACE)
        .role(Role::Sort)
        .access_apart(KeyFlags::READ, KeyFlags::OVERWRITE)
        .keys(1, 1, 1)
        .movable_keys(MovableKeys::Store(2))
        .check(|args| Query::parse(args, true).map(drop))
        .flags(GROWS.with(Flags::DANGEROUS))
        .complexity("O(N log N)")
        .level(DATA_TYPES_LEVEL)
        .about(
            "1.0.0",
            "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | \
             DESC] [ALPHA] [STORE destination]",
            "Returns or stores the elements of a list, set or sorted set in order",
        ),
    Spec::read("sort_ro", -2, sort_ro)
        .categories(Categories::SORTABLE, Categories::KEYSPACE)
        .role(Role::Sort)
        .keys(1, 1, 1)
        .flags(COSTLY.with(Flags::DANGEROUS).with(Flags::MOVABLE_KEYS))
        .complexity("O(N log N)")
        .level(DATA_TYPES_LEVEL)
        .about(
            "7.0.0",
            "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | \
             DESC] [ALPHA]",
            "Returns the elements of a list, set or sorted set in order",
        ),
]);

#[derive(Default)]
struct Query<'a> {
    by: Pattern<'a>,
    /// A BY pattern was constant.
    unsorted: bool,
    alphabetic: bool,
    descending: bool,
    window: Window,
    outputs: Vec<Pattern<'a>>,
    destination: Option<&'a [u8]>,
    pattern_option: Option<&'static str>,
}

/// What an element is sorted by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Weight {
    Text(Option<Bytes>),
    /// The [`ordered_bits`] of a number.
    Number(u64),
}

fn sort(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let query = Query::parse(call.args, true)?;
    let view = txn.view();
    let (values, size) = query.run(&view, call.args[1])?;
    let Some(destination) = query.destination else {
        return Ok(array(values));
    };
    let (mut list, len) = (view.new_collection(Kind::List), values.len());
    for (rank, value) in (0..).zip(values) {
        list.insert(Tree::MAIN, rank, b"", &value.unwrap_or_default())?;
    }
    let edit = list.finish();
    size.charge(txn)?;
    txn.save(
        destination,
        edit,
        (len > 0).then_some("sortstore").as_slice(),
    )?;
    Ok(Reply::Int(len as i64))
}

fn sort_ro(call: &Call<'_>, view: &View<'_>) -> Answer {
    let (values, _) = Query::parse(call.args, false)?.run(view, call.args[1])?;
    Ok(array(values))
}

/// The first option of a SORT or SORT_RO that reads keys by a pattern.
pub(crate) fn pattern_option(spec: &Spec, args: &[&[u8]]) -> Option<&'static str> {
    if !spec.is(Role::Sort) || !spec.accepts(args.len()) {
        return None;
    }
    Query::parse(args, spec.is_write()).ok()?.pattern_option
}

/// The first option of a SORT or SORT_RO that may read keys outside `slot`.
pub(crate) fn option_beyond(spec: &Spec, args: &[&[u8]], slot: u16) -> Option<&'static str> {
    let query = Query::parse(args, spec.is_write()).ok()?;
    let gets_beyond = query.outputs.iter().any(|output| !output.stays_in(slot));
    match query.by.stays_in(slot) {
        true => gets_beyond.then_some("GET"),
        false => Some("BY"),
    }
}

fn array(values: Vec<Option<Bytes>>) -> Reply {
    Reply::Array(values.into_iter().map(Reply::from).collect())
}

impl<'a> Query<'a> {
    fn parse(args: &[&'a [u8]], writes: bool) -> Result<Self, Reply> {
        let mut query = Query::default();
        let mut rest = &args[2..];
        while let Some(option) = rest.split_off_first() {
            match &*option.to_ascii_uppercase() {
                b"BY" => {
                    [query.by] = take(&mut rest)?.map(Pattern::parse);
                    match query.by {
                        Pattern::Constant => query.unsorted = true,
                        _ => query.pattern_option = query.pattern_option.or(Some("BY")),
                    }
                }
                b"LIMIT" => {
                    let [offset, count] = take(&mut rest)?.map(integer);
                    query.window = Window::new(offset?.max(0) as u64, count?);
                }
                b"GET" => {
                    query.pattern_option.get_or_insert("GET");
                    query.outputs.push(match take(&mut rest)? {
                        [b"#"] => Pattern::Element,
                        [pattern] => Pattern::parse(pattern),
                    });
                }
                b"ASC" => query.descending = false,
                b"DESC" => query.descending = true,
                b"ALPHA" => query.alphabetic = true,
                b"STORE" if writes => [query.destination] = take(&mut rest)?.map(Some),
                _ => return Err(syntax_error()),
            }
        }
        if query.outputs.is_empty() {
            query.outputs.push(Pattern::Element);
        }
        // A set has no order to keep. Redis sorts it by name for STORE and in scripts.
        if query.unsorted {
            (query.by, query.alphabetic) = (Pattern::Element, true);
        }
        Ok(query)
    }

    /// The outputs for the elements of `key` within the window.
    fn run(
        &self,
        view: &View<'_>,
        key: &[u8],
    ) -> Result<(Vec<Option<Bytes>>, ResultSize), Failure> {
        let source = view.collection_of(key, &[Kind::List, Kind::Set, Kind::SortedSet])?;
        let all = 0..source.len(Tree::MAIN);
        let Range { start, end } = self.window.of(all.clone(), false);
        ResultSize::new((end - start).saturating_mul(self.outputs.len() as u64), 0)?;

        let elements = if self.unsorted && source.kind() != Kind::Set {
            let mut elements = load(source, self.window.of(all, self.descending))?;
            if self.descending {
                elements.reverse();
            }
            elements
        } else {
            let sorted = self.sorted(view, load(source, all)?)?;
            sorted.take(end as usize).skip(start as usize).collect()
        };

        let (mut values, mut size) = (Vec::new(), ResultSize::default());
        for element in elements {
            for pattern in &self.outputs {
                let value = pattern.value(view, &element)?;
                size.add(value.as_ref().map_or(0, Bytes::len))?;
                values.push(value);
            }
        }
        Ok((values, size))
    }

    /// Equal numbers are ordered by element, and equal texts keep their order.
    fn sorted(
        &self,
        view: &View<'_>,
        elements: Vec<Bytes>,
    ) -> Result<impl Iterator<Item = Bytes>, Failure> {
        let (mut weighted, mut size) = (Vec::with_capacity(elements.len()), ResultSize::default());
        for element in elements {
            let value = self.by.value(view, &element)?;
            size.add(value.as_ref().map_or(0, Bytes::len))?;
            weighted.push((self.weight(value)?, element));
        }
        weighted.sort_by(|a, b| {
            let (a, b) = if self.descending { (b, a) } else { (a, b) };
            if self.alphabetic {
                a.0.cmp(&b.0)
            } else {
                a.cmp(b)
            }
        });
        Ok(weighted.into_iter().map(|(_, element)| element))
    }

    fn weight(&self, value: Option<Bytes>) -> Result<Weight, Reply> {
        if self.alphabetic {
            return Ok(Weight::Text(value));
        }
        Rounded::parse_leniently(&value.unwrap_or_default())
            .and_then(Rounded::in_range)
            .map(|number| Weight::Number(ordered_bits(number)))
            .ok_or_else(|| Reply::error("ERR One or more scores can't be converted into double"))
    }
}

/// The elements with these ranks in the type's own order.
fn load(source: Collection<'_>, ranks: Range<u64>) -> Result<Vec<Bytes>, Failure> {
    ResultSize::new(ranks.end - ranks.start, 0)?;
    let mut size = ResultSize::default();
    let mut counted = |element: Bytes| {
        size.add(element.len())?;
        Ok(element)
    };
    match source.kind() {
        Kind::SortedSet => SortedSet::new(source)
            .range(ranks, false)
            .map(|scored| counted(scored?.member))
            .collect(),
        Kind::Set => source
            .members(ranks)
            .map(|entry| counted(entry?.key))
            .collect(),
        _ => source
            .entries(Tree::MAIN, ranks, false)
            .map(|entry| counted(entry?.value))
            .collect(),
    }
}
