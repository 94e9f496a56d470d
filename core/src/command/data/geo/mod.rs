//! Geospatial indexes: sorted sets whose scores are 52-bit geohashes.

mod area;
mod point;
mod query;
pub(crate) mod search;
#[cfg(test)]
mod tests;

use self::point::Point;
use crate::command::args::syntax_error;
use crate::command::data::sorted_set::add::Addition;
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::table::columns::{Family, Shape};
use crate::command::table::flag_sets::GROWS;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::types::sorted_set::SortedSet;
use crate::keyspace::{Txn, View};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Geo.rows([
    Spec::write("geoadd", -5, geoadd)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .check(|args| parse_geoadd(args).map(drop))
        .flags(GROWS)
        .complexity("O(log N) for each member")
        .about(
            "3.2.0",
            "key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]",
            "Adds members or changes their positions",
        ),
    Spec::read("geopos", -2, geopos)
        .keys(1, 1, 1)
        .shape(Shape::Coordinates)
        .complexity("O(log N) for each member")
        .about(
            "3.2.0",
            "key [member [member ...]]",
            "Returns the longitude and latitude of each member",
        ),
    Spec::read("geohash", -2, geohash)
        .keys(1, 1, 1)
        .complexity("O(log N) for each member")
        .about(
            "3.2.0",
            "key [member [member ...]]",
            "Returns the standard geohash of each member",
        ),
    Spec::read("geodist", -4, geodist)
        .keys(1, 1, 1)
        .complexity("O(log N)")
        .about(
            "3.2.0",
            "key member1 member2 [M | KM | FT | MI]",
            "Returns the great-circle distance between two members",
        ),
]);

fn parse_geoadd<'a>(args: &[&'a [u8]]) -> Result<Addition<'a>, Reply> {
    let mut rest = &args[2..];
    let mut addition = Addition::with_options(&mut rest, &["NX", "XX", "CH"]);
    addition.check_conditions().map_err(|_| syntax_error())?;
    let (places @ [_, ..], []) = rest.as_chunks() else {
        return Err(syntax_error());
    };
    for [longitude, latitude, member] in places {
        let point = query::point(longitude, latitude)?;
        addition.members.push((member, point.score()));
    }
    Ok(addition)
}

fn geoadd(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    parse_geoadd(call.args)?.apply(txn, call.args[1])
}

fn geopos(call: &Call<'_>, view: &View<'_>) -> Answer {
    each_member(call, view, |point| {
        point.map_or(Reply::NullArray, coordinates)
    })
}

fn geohash(call: &Call<'_>, view: &View<'_>) -> Answer {
    each_member(call, view, |point| {
        point
            .map(Point::geohash)
            .map_or(Reply::Null, Reply::bulk_from)
    })
}

fn each_member(call: &Call<'_>, view: &View<'_>, describe: fn(Option<Point>) -> Reply) -> Answer {
    let set = SortedSet::open(view, call.args[1])?;
    let described = |member: &&[u8]| position(&set, member).map(describe);
    BoundedArray::collect(call, call.args[2..].iter().map(described))
}

fn geodist(call: &Call<'_>, view: &View<'_>) -> Answer {
    let unit_m = match call.args[4..] {
        [] => 1.0,
        [unit] => query::unit_m(unit)?,
        _ => return Err(syntax_error().into()),
    };
    let set = SortedSet::open(view, call.args[1])?;
    let ends = position(&set, call.args[2])?.zip(position(&set, call.args[3])?);
    Ok(ends.map_or(Reply::Null, |(from, to)| {
        distance(from.distance_m(to) / unit_m)
    }))
}

fn position(set: &SortedSet<'_>, member: &[u8]) -> Result<Option<Point>, Failure> {
    Ok(set.score(member)?.map(Point::of_score))
}

fn coordinates(point: Point) -> Reply {
    Reply::Array(vec![
        Reply::Double(point.longitude),
        Reply::Double(point.latitude),
    ])
}

/// A distance is a string in RESP3 too.
fn distance(units: f64) -> Reply {
    Reply::bulk(format!("{units:.4}"))
}
