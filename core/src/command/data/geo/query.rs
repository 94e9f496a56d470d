//! The arguments of GEOSEARCH, GEORADIUS and their variants.

use super::area::{Area, Extent};
use super::point::{LATITUDE, LONGITUDE, Point};
use super::position;
use crate::command::Failure;
use crate::command::args::{
    double, double_or, error, integer, keyword, printable, syntax_error, take,
};
use crate::keyspace::types::sorted_set::SortedSet;
use crate::resp::{Reply, refusal};

/// How a command gives its area.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// `longitude latitude radius unit` after the key.
    Radius,
    /// `member radius unit` after the key.
    RadiusByMember,
    /// Among the options.
    Search,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    NearestFirst,
    FarthestFirst,
}

#[derive(Debug, Default)]
pub(super) struct Query<'a> {
    centre: Option<Point>,
    from_member: bool,
    extent: Option<Extent>,
    /// The unit of the distances in the result.
    pub(super) unit_m: f64,
    pub(super) order: Option<Order>,
    pub(super) count: Option<usize>,
    /// The search ends with the first `count` matches.
    pub(super) any: bool,
    pub(super) with_distance: bool,
    pub(super) with_hash: bool,
    pub(super) with_coordinates: bool,
    pub(super) destination: Option<&'a [u8]>,
    pub(super) store_distance: bool,
}

impl<'a> Query<'a> {
    /// Takes the source `set`, because Redis reports an unknown member before later syntax errors.
    pub(super) fn parse(
        args: &[&'a [u8]],
        form: Form,
        writes: bool,
        set: &SortedSet<'_>,
    ) -> Result<Self, Failure> {
        let mut query = Query::default();
        let mut rest = &args[2..];
        match form {
            Form::Radius => {
                query.set_point(take(&mut rest)?)?;
                query.set_circle(take(&mut rest)?)?;
            }
            // Redis does not validate the radius if the key is absent.
            Form::RadiusByMember if set.len() == 0 => rest = &args[5..],
            Form::RadiusByMember => {
                query.set_member(take(&mut rest)?, set)?;
                query.set_circle(take(&mut rest)?)?;
            }
            Form::Search if writes => (query.destination, rest) = (Some(args[1]), &args[3..]),
            Form::Search => {}
        }
        while let Some(option) = rest.split_off_first() {
            match &*option.to_ascii_uppercase() {
                b"WITHDIST" => query.with_distance = true,
                b"WITHHASH" => query.with_hash = true,
                b"WITHCOORD" => query.with_coordinates = true,
                b"ASC" => query.order = Some(Order::NearestFirst),
                b"DESC" => query.order = Some(Order::FarthestFirst),
                b"COUNT" => query.count = Some(count(take(&mut rest)?)?),
                b"ANY" => query.any = true,
                b"STOREDIST" if writes && form == Form::Search => query.store_distance = true,
                word if form == Form::Search => query.area_option(word, &mut rest, set)?,
                word @ (b"STORE" | b"STOREDIST") if writes => {
                    [query.destination] = take(&mut rest)?.map(Some);
                    query.store_distance = word == b"STOREDIST";
                }
                _ => return Err(syntax_error().into()),
            }
        }
        query.check(form, &printable(args[0]))?;
        if query.count.is_some() && !query.any {
            query.order.get_or_insert(Order::NearestFirst);
        }
        Ok(query)
    }

    /// `None` only if the source is absent.
    pub(super) fn area(&self) -> Option<Area> {
        Some(Area {
            centre: self.centre?,
            extent: self.extent?,
        })
    }

    /// Whether the reply has more than the name of each member.
    pub(super) fn has_details(&self) -> bool {
        self.with_distance || self.with_hash || self.with_coordinates
    }

    /// Each of these options may be repeated, but excludes its alternative.
    fn area_option(
        &mut self,
        word: &[u8],
        rest: &mut &[&[u8]],
        set: &SortedSet<'_>,
    ) -> Result<(), Failure> {
        match (word, self.extent) {
            (b"FROMMEMBER", _) if self.from_member || self.centre.is_none() => {
                self.set_member(take(rest)?, set)?
            }
            (b"FROMLONLAT", _) if !self.from_member => self.set_point(take(rest)?)?,
            (b"BYRADIUS", None | Some(Extent::Circle { .. })) => self.set_circle(take(rest)?)?,
            (b"BYBOX", None | Some(Extent::Box { .. })) => self.set_box(take(rest)?)?,
            _ => return Err(syntax_error().into()),
        }
        Ok(())
    }

    fn set_point(&mut self, [longitude, latitude]: [&[u8]; 2]) -> Result<(), Reply> {
        self.centre = Some(point(longitude, latitude)?);
        Ok(())
    }

    fn set_member(&mut self, [member]: [&[u8]; 1], set: &SortedSet<'_>) -> Result<(), Failure> {
        (self.centre, self.from_member) = (position(set, member)?, true);
        if self.centre.is_none() && set.len() > 0 {
            return refusal("ERR could not decode requested zset member");
        }
        Ok(())
    }

    fn set_circle(&mut self, [radius, unit]: [&[u8]; 2]) -> Result<(), Reply> {
        let radius = double_or(radius, "ERR need numeric radius")?;
        if radius < 0.0 {
            return error("ERR radius cannot be negative");
        }
        self.unit_m = unit_m(unit)?;
        self.extent = Some(Extent::Circle {
            radius_m: radius * self.unit_m,
        });
        Ok(())
    }

    fn set_box(&mut self, [width, height, unit]: [&[u8]; 3]) -> Result<(), Reply> {
        let width = double_or(width, "ERR need numeric width")?;
        let height = double_or(height, "ERR need numeric height")?;
        if width.min(height) < 0.0 {
            return error("ERR height or width cannot be negative");
        }
        self.unit_m = unit_m(unit)?;
        self.extent = Some(Extent::Box {
            width_m: width * self.unit_m,
            height_m: height * self.unit_m,
        });
        Ok(())
    }

    fn check(&self, form: Form, command: &str) -> Result<(), Reply> {
        let conflict = |store| {
            error(format!(
                "ERR {store} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            ))
        };
        let missing = |choice| {
            error(format!(
                "ERR exactly one of {choice} can be specified for {command}"
            ))
        };
        let stores_details = self.destination.is_some() && self.has_details();
        match form {
            Form::Search if stores_details => conflict("GEOSEARCHSTORE"),
            _ if stores_details => conflict("STORE option in GEORADIUS"),
            Form::Search if self.centre.is_none() && !self.from_member => {
                missing("FROMMEMBER or FROMLONLAT")
            }
            Form::Search if self.extent.is_none() => missing("BYRADIUS and BYBOX"),
            _ if self.any && self.count.is_none() => {
                error("ERR the ANY argument requires COUNT argument")
            }
            _ => Ok(()),
        }
    }
}

pub(super) fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Reply> {
    let (longitude, latitude) = (double(longitude)?, double(latitude)?);
    if longitude.abs() > LONGITUDE.max || latitude.abs() > LATITUDE.max {
        return error(format!(
            "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        ));
    }
    Ok(Point {
        longitude,
        latitude,
    })
}

/// The length of a unit in metres. The mile is rounded as in Redis.
pub(super) fn unit_m(arg: &[u8]) -> Result<f64, Reply> {
    let units = [("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)];
    keyword(arg, &units)
        .ok_or_else(|| Reply::error("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn count([arg]: [&[u8]; 1]) -> Result<usize, Reply> {
    match integer(arg)? {
        ..1 => error("ERR COUNT must be > 0"),
        count => Ok(count.try_into().unwrap_or(usize::MAX)),
    }
}
