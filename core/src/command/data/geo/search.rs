//! Searches within a circle or a box.

use super::area::Area;
use super::point::Point;
use super::query::{Form, Order, Query};
use super::{coordinates, distance};
use crate::command::data::sorted_set::output::NewSet;
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::table::columns::{Family, MovableKeys, Shape};
use crate::command::table::flag_sets::{COSTLY, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::types::sorted_set::{Boundary, Scored, SortedSet};
use crate::keyspace::{Txn, View};
use crate::resp::Reply;
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &Family::Geo.rows([
    Spec::read("geosearch", -7, |call, view| read(call, view, Form::Search))
        .keys(1, 1, 1)
        .shape(Shape::Coordinates)
        .flags(COSTLY)
        .complexity("O(log N + M log M) with M members near the area")
        .about(
            "6.2.0",
            "key (FROMMEMBER member | FROMLONLAT longitude latitude) (BYRADIUS radius | BYBOX \
             width height) (M | KM | FT | MI) [COUNT count [ANY]] [ASC | DESC] [WITHCOORD] \
             [WITHDIST] [WITHHASH]",
            "Returns the members within a circle or a box",
        ),
    Spec::write("geosearchstore", -8, |call, txn| {
        write(call, txn, Form::Search)
    })
    .access_apart(KeyFlags::OVERWRITE, KeyFlags::READ)
    .keys(1, 2, 1)
    .flags(GROWS)
    .complexity("O(log N + M log M) with M members near the area")
    .about(
        "6.2.0",
        "destination source (FROMMEMBER member | FROMLONLAT longitude latitude) (BYRADIUS \
             radius | BYBOX width height) (M | KM | FT | MI) [COUNT count [ANY]] [ASC | DESC] \
             [STOREDIST]",
        "Stores the members within a circle or a box",
    ),
    Spec::write("georadius", -6, |call, txn| write(call, txn, Form::Radius))
        .access_apart(KeyFlags::READ, KeyFlags::OVERWRITE)
        .keys(1, 1, 1)
        .shape(Shape::Coordinates)
        .movable_keys(MovableKeys::Store(6))
        .flags(GROWS)
        .complexity("O(log N + M log M) with M members near the area")
        .about(
            "3.2.0",
            "key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] \
             [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
            "Returns or stores the members around a position",
        ),
    Spec::read("georadius_ro", -6, |call, view| {
        read(call, view, Form::Radius)
    })
    .keys(1, 1, 1)
    .shape(Shape::Coordinates)
    .flags(COSTLY)
    .complexity("O(log N + M log M) with M members near the area")
    .about(
        "3.2.10",
        "key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] \
             [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
        "Returns the members around a position",
    ),
    Spec::write("georadiusbymember", -5, |call, txn| {
        write(call, txn, Form::RadiusByMember)
    })
    .access_apart(KeyFlags::READ, KeyFlags::OVERWRITE)
    .keys(1, 1, 1)
    .shape(Shape::Coordinates)
    .movable_keys(MovableKeys::Store(5))
    .flags(GROWS)
    .complexity("O(log N + M log M) with M members near the area")
    .about(
        "3.2.0",
        "key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT \
             count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
        "Returns or stores the members around a member",
    ),
    Spec::read("georadiusbymember_ro", -5, |call, view| {
        read(call, view, Form::RadiusByMember)
    })
    .keys(1, 1, 1)
    .shape(Shape::Coordinates)
    .flags(COSTLY)
    .complexity("O(log N + M log M) with M members near the area")
    .about(
        "3.2.10",
        "key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT \
             count [ANY]] [ASC | DESC]",
        "Returns the members around a member",
    ),
]);

/// A member within the area.
struct Match {
    scored: Scored,
    distance_m: f64,
}

fn read(call: &Call<'_>, view: &View<'_>, form: Form) -> Answer {
    let set = SortedSet::open(view, call.args[1])?;
    let query = Query::parse(call.args, form, false, &set)?;
    reply(call, &query, search(&set, &query)?)
}

fn write(call: &Call<'_>, txn: &mut Txn<'_>, form: Form) -> Answer {
    let (source, event) = match form {
        Form::Search => (call.args[2], "geosearchstore"),
        Form::Radius | Form::RadiusByMember => (call.args[1], "georadiusstore"),
    };
    let view = txn.view();
    let set = SortedSet::open(&view, source)?;
    let query = Query::parse(call.args, form, true, &set)?;
    let matches = search(&set, &query)?;
    let Some(destination) = query.destination else {
        return reply(call, &query, matches);
    };
    let members = matches.into_iter().map(|mut found| {
        if query.store_distance {
            found.scored.score = found.distance_m / query.unit_m;
        }
        Ok(found.scored)
    });
    NewSet::build(&view, members)?.store(txn, destination, event)
}

fn search(set: &SortedSet<'_>, query: &Query<'_>) -> Result<Vec<Match>, Failure> {
    let Some(area) = query.area() else {
        return Ok(Vec::new());
    };
    let count = query.count.unwrap_or(usize::MAX);
    let (mut matches, mut size) = (Vec::new(), ResultSize::default());
    for found in within(set, area)?.take(if query.any { count } else { usize::MAX }) {
        let found = found?;
        size.add(found.scored.member.len())?;
        matches.push(found);
        // Memory then depends on COUNT, however many members the area holds.
        if matches.len() / 2 >= count {
            keep_best(&mut matches, query.order, count);
            let bytes = matches.iter().map(|kept| kept.scored.member.len() as u64);
            size = ResultSize::new(count as u64, bytes.sum())?;
        }
    }
    keep_best(&mut matches, query.order, count);
    Ok(matches)
}

fn within(
    set: &SortedSet<'_>,
    area: Area,
) -> Result<impl Iterator<Item = Result<Match, Failure>>, Failure> {
    let rank = |score| set.score_rank(Boundary::Before(score));
    let mut cells = Vec::new();
    for scores in area.score_ranges() {
        cells.push(set.range(rank(scores.start)?..rank(scores.end)?, false));
    }
    Ok(cells
        .into_iter()
        .flatten()
        .filter_map(move |scored| match scored {
            Ok(scored) => {
                let distance_m = area.distance_m(Point::of_score(scored.score))?;
                Some(Ok(Match { scored, distance_m }))
            }
            Err(failure) => Some(Err(failure.into())),
        }))
}

fn keep_best(matches: &mut Vec<Match>, order: Option<Order>, count: usize) {
    match order {
        Some(Order::NearestFirst) => matches.sort_by(|a, b| a.distance_m.total_cmp(&b.distance_m)),
        Some(Order::FarthestFirst) => matches.sort_by(|a, b| b.distance_m.total_cmp(&a.distance_m)),
        None => {}
    }
    matches.truncate(count);
}

fn reply(call: &Call<'_>, query: &Query<'_>, matches: Vec<Match>) -> Answer {
    let mut reply = BoundedArray::new(call);
    for Match { scored, distance_m } in matches {
        if !query.has_details() {
            reply.add(scored.member)?;
            continue;
        }
        let mut parts = vec![Reply::Bulk(scored.member)];
        if query.with_distance {
            parts.push(distance(distance_m / query.unit_m));
        }
        if query.with_hash {
            parts.push(Reply::Int(scored.score as i64));
        }
        if query.with_coordinates {
            parts.push(coordinates(Point::of_score(scored.score)));
        }
        reply.add(parts)?;
    }
    Ok(reply.finish())
}
