//! Geospatial indexes: GEOADD, GEOSEARCH and related commands.
//!
//! A point is a member of a sorted set. Its score is a 52-bit geohash, which interleaves the bits
//! of latitude and longitude, so points whose scores share a prefix are in the same grid cell.

use std::ops::Range;

use velodrome_collections::{Collection, Edits, Kind, Row, View, flat};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{
    GeoCommand, GeoFrom, GeoSearch, GeoShape, Keys, LATITUDE_MAX, Refused, place,
};
use velodrome_protocol::resp::{Args, Encoder};

use super::{look_up, replace, settle, sorted, to_change, wrong_type};
use crate::transfer::{Carried, hashed};
use crate::{Listener, Moment};

/// Bits per coordinate in a score.
const BITS: u32 = 26;
const RADIUS_M: f64 = 6_372_797.560_856;
/// Maximum cells that a search scans.
const CELLS_MAX: u64 = 12;
const NO_MEMBER: &str = "ERR could not decode requested zset member";

/// Longitude and latitude in degrees.
type Place = (f64, f64);

/// Spreads the bits of a number to the even bit positions.
fn spread(number: u32) -> u64 {
    (0..BITS).fold(0, |sum, bit| sum | u64::from(number >> bit & 1) << (2 * bit))
}

fn gather(bits: u64) -> u32 {
    (0..BITS).fold(0, |sum, bit| sum | ((bits >> (2 * bit) & 1) as u32) << bit)
}

/// The index of the cell, out of `1 << BITS`, that contains a value in `-limit..=limit`.
fn cell(value: f64, limit: f64) -> u32 {
    (((value + limit) / (2.0 * limit) * f64::from(1 << BITS)) as u32).min((1 << BITS) - 1)
}

fn score_of((longitude, latitude): Place, latitude_max: f64) -> u64 {
    spread(cell(latitude, latitude_max)) | spread(cell(longitude, 180.0)) << 1
}

/// The centre of a score's cell.
fn place_of(score: f64) -> Place {
    let middle = |bits: u64, limit: f64| {
        let (cell, width) = (f64::from(gather(bits)), 2.0 * limit);
        let edge = |cell: f64| -limit + cell / f64::from(1 << BITS) * width;
        f64::midpoint(edge(cell), edge(cell + 1.0)).clamp(-limit, limit)
    };
    (middle(score as u64 >> 1, 180.0), middle(score as u64, LATITUDE_MAX))
}

fn latitude_distance(one: f64, other: f64) -> f64 {
    RADIUS_M * (other.to_radians() - one.to_radians()).abs()
}

/// The haversine distance in metres.
fn distance((longitude, latitude): Place, other: Place) -> f64 {
    let half = |one: f64, other: f64| ((other.to_radians() - one.to_radians()) / 2.0).sin();
    let (across, along) = (half(longitude, other.0), half(latitude, other.1));
    if across == 0.0 {
        return latitude_distance(latitude, other.1);
    }
    let cosines = latitude.to_radians().cos() * other.1.to_radians().cos();
    2.0 * RADIUS_M * (along * along + cosines * across * across).sqrt().asin()
}

/// The distance of a point from `centre` if it is inside the shape; `None` if it is outside.
fn inside(shape: GeoShape, middle: Place, place: Place) -> Option<f64> {
    let is_inside = match shape {
        GeoShape::Circle(radius) => distance(middle, place) <= radius,
        GeoShape::Box(width, height) => {
            latitude_distance(place.1, middle.1) <= height / 2.0
                && distance(place, (middle.0, place.1)) <= width / 2.0
        }
    };
    is_inside.then(|| distance(middle, place))
}

/// The score ranges of the cells that cover a shape with this centre.
fn cells_around(shape: GeoShape, (longitude, latitude): Place) -> Vec<Range<f64>> {
    let (width, height) = match shape {
        GeoShape::Circle(radius) => (2.0 * radius, 2.0 * radius),
        GeoShape::Box(width, height) => (width, height),
    };
    let up = (height / 2.0 / RADIUS_M).to_degrees();
    let (south, north) = (latitude - up, latitude + up);
    // Degrees of longitude are shortest near the poles.
    let narrowest = south.abs().max(north.abs()).min(90.0).to_radians().cos();
    let aside = (width / 2.0 / RADIUS_M / narrowest).to_degrees();
    let aside = if aside < 180.0 { aside } else { 180.0 };
    let rows = [south, north].map(|it| cell(it.clamp(-LATITUDE_MAX, LATITUDE_MAX), LATITUDE_MAX));
    // Columns wrap around at the antimeridian.
    let column =
        |longitude: f64| ((longitude + 180.0) / 360.0 * f64::from(1 << BITS)).floor() as i64;
    let columns = [column(longitude - aside), column(longitude + aside)];
    let count = |level: u32| {
        let columns = (columns[1] >> level) - (columns[0] >> level) + 1;
        u64::from((rows[1] >> level) - (rows[0] >> level) + 1) * columns as u64
    };
    let level = (0..BITS).find(|level| count(*level) <= CELLS_MAX).unwrap_or(BITS);
    let mut cells = Vec::new();
    for row in rows[0] >> level..=rows[1] >> level {
        for column in columns[0] >> level..=columns[1] >> level {
            let column = column.rem_euclid(1 << (BITS - level)) as u32;
            let start = (spread(row) | spread(column) << 1) << (2 * level);
            cells.push(start as f64..(start + (1 << (2 * level))) as f64);
        }
    }
    // A column may appear twice if the shape spans all longitudes.
    cells.sort_by(|one, other| one.start.total_cmp(&other.start));
    cells.dedup();
    cells
}

/// The members that a search finds, with their distances in metres.
fn found<'a>(view: &View<'a>, search: &GeoSearch<'_>) -> Result<Vec<(Row<'a>, f64)>, &'static str> {
    let middle = match search.from {
        GeoFrom::Place(longitude, latitude) => (longitude, latitude),
        GeoFrom::Member(_) if view.is_empty() => return Ok(Vec::new()),
        GeoFrom::Member(member) => place_of(view.get(member).ok_or(NO_MEMBER)?.score),
    };
    let most = search.count.map_or(usize::MAX, |count| count as usize);
    let near = cells_around(search.shape, middle).into_iter().flat_map(|scores| {
        let places = view.rank(scores.start, b"")..view.rank(scores.end, b"");
        view.rows_from(places.start).take((places.end - places.start) as usize)
    });
    let near = near.filter_map(|row| {
        inside(search.shape, middle, place_of(row.score)).map(|distance| (row, distance))
    });
    let mut found: Vec<_> = near.take(if search.any { most } else { usize::MAX }).collect();
    match search.ascending {
        Some(true) => found.sort_by(|one, other| one.1.total_cmp(&other.1)),
        Some(false) => found.sort_by(|one, other| other.1.total_cmp(&one.1)),
        None => {}
    }
    found.truncate(most);
    Ok(found)
}

pub(crate) fn run(
    engine: &mut Engine<impl Listener>,
    command: &GeoCommand<'_>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    if let GeoCommand::Add { rules, places } = command {
        let pairs = match scored(*places) {
            Ok(pairs) => pairs,
            Err(refused) => return out.error(&refused.to_string()),
        };
        let Ok(found) = to_change(engine, key, Kind::Sorted, moment) else {
            return wrong_type(out);
        };
        let start = out.written_len();
        let edits: Edits = sorted::add(&found.view(), *rules, pairs.into_iter(), out);
        drop(found);
        return settle(engine, key, &edits, moment, start, out);
    }
    match look_up(engine, key, Kind::Sorted, moment) {
        Ok(found) => answer(&found.view(), command, out),
        Err(_) => wrong_type(out),
    }
}

/// Parses the arguments of GEOADD into scores and members.
fn scored(places: Args<'_>) -> Result<Vec<(f64, &[u8])>, Refused> {
    let score = |at| {
        let place = place(places.get(at), places.get(at + 1))?;
        Ok((score_of(place, LATITUDE_MAX) as f64, places.get(at + 2)))
    };
    (0..places.len()).step_by(3).map(score).collect()
}

fn answer(view: &View<'_>, command: &GeoCommand<'_>, out: &mut Encoder<'_>) {
    match command {
        GeoCommand::Add { .. } => {}
        GeoCommand::Positions { members } => {
            out.array(members.len());
            for member in members.iter() {
                match view.get(member) {
                    Some(row) => show_place(place_of(row.score), out),
                    None => out.null_array(),
                }
            }
        }
        GeoCommand::Hashes { members } => {
            out.array(members.len());
            for member in members.iter() {
                match view.get(member) {
                    Some(row) => out.bulk_str(&geohash(place_of(row.score))),
                    None => out.null(),
                }
            }
        }
        GeoCommand::Distance { one, other, unit_m } => match (view.get(one), view.get(other)) {
            (Some(one), Some(other)) => {
                let distance = distance(place_of(one.score), place_of(other.score));
                out.bulk_str(&format!("{:.4}", distance / unit_m));
            }
            _ => out.null(),
        },
        GeoCommand::Search(search) => match found(view, search) {
            Ok(found) => show(&found, search, out),
            Err(text) => out.error(text),
        },
    }
}

fn show(found: &[(Row<'_>, f64)], search: &GeoSearch<'_>, out: &mut Encoder<'_>) {
    let with = search.with;
    let details = usize::from(with.distance) + usize::from(with.hash) + usize::from(with.place);
    out.array(found.len());
    for (row, distance) in found {
        if details > 0 {
            out.array(1 + details);
        }
        out.bulk(row.name);
        if with.distance {
            out.bulk_str(&format!("{:.4}", distance / search.unit_m));
        }
        if with.hash {
            out.integer(row.score as i64);
        }
        if with.place {
            show_place(place_of(row.score), out);
        }
    }
}

fn show_place((longitude, latitude): Place, out: &mut Encoder<'_>) {
    out.array(2);
    for degrees in [longitude, latitude] {
        let text = format!("{degrees:.17}");
        let text = text.trim_end_matches('0').trim_end_matches('.');
        match out.is_resp3() {
            true => out.encoded(format!(",{text}\r\n").as_bytes()),
            false => out.bulk_str(text),
        }
    }
}

/// The standard geohash string, whose latitude range is ±90°.
fn geohash(place: Place) -> String {
    const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    let bits = score_of(place, 90.0);
    // The eleventh character would need more bits than a score has.
    let letter = |at: u32| if at < 10 { bits >> (2 * BITS - 5 * (at + 1)) & 31 } else { 0 };
    (0..11).map(|at| char::from(LETTERS[letter(at) as usize])).collect()
}

/// The sorted set that GEOSEARCHSTORE stores, and its cardinality.
fn stored(
    view: &View<'_>,
    search: &GeoSearch<'_>,
    distances: bool,
) -> Result<(Vec<u8>, i64), &'static str> {
    let mut found = found(view, search)?;
    if distances {
        found.iter_mut().for_each(|(row, distance)| row.score = *distance / search.unit_m);
    }
    let order = |one: &Row<'_>, other: &Row<'_>| {
        one.score.total_cmp(&other.score).then_with(|| one.name.cmp(other.name))
    };
    found.sort_by(|(one, _), (other, _)| order(one, other));
    let count = found.len() as i64;
    Ok((flat(Kind::Sorted, found.into_iter().map(|(row, _)| row)), count))
}

/// GEOSEARCHSTORE when both keys are on this shard.
pub(crate) fn store(
    engine: &mut Engine<impl Listener>,
    keys: &Keys<'_>,
    (search, distances): (&GeoSearch<'_>, bool),
    db: u8,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let (to, from) = (hashed(engine, db, keys.key(0)), hashed(engine, db, keys.key(1)));
    let Ok(source) = to_change(engine, &from, Kind::Sorted, moment) else { return wrong_type(out) };
    let (rows, count) = match stored(&source.view(), search, distances) {
        Ok(found) => found,
        Err(text) => return out.error(text),
    };
    drop(source);
    replace(engine, &to, (Kind::Sorted, &rows, count), moment, out);
}

/// GEOSEARCHSTORE of a sorted set fetched from another shard. Returns the item to store and its
/// cardinality, or writes an error.
pub fn places_fetched(
    (search, distances): (&GeoSearch<'_>, bool),
    fetched: Option<&Carried>,
    seed: u64,
    moment: &Moment,
    out: &mut Encoder<'_>,
) -> Option<(Carried, i64)> {
    let source = Carried::members(fetched, true, seed);
    let Some(source) = source.filter(|it: &Collection| it.is_empty() || it.kind() == Kind::Sorted)
    else {
        wrong_type(out);
        return None;
    };
    match stored(&source.view(), search, distances) {
        Ok((rows, count)) => Some((Carried::collection(Kind::Sorted, rows, moment), count)),
        Err(text) => {
            out.error(text);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::check;

    #[test]
    fn replies_match_redis() {
        check(&[
            ("GEOADD s 13.361389 38.115556 Palermo 15.087269 37.502669 Catania", ":2"),
            ("GEOADD s 13.361389 38.115556 Palermo", ":0"),
            ("GEODIST s Palermo Catania", "$11 166274.1516"),
            ("GEODIST s Palermo Catania km", "$8 166.2742"),
            ("GEODIST s Palermo none", "$-1"),
            (
                "GEODIST s Palermo Catania x",
                "-ERR unsupported unit provided. please use M, KM, FT, MI",
            ),
            ("GEOHASH s Palermo none", "*2 $11 sqc8b49rny0 $-1"),
            (
                "GEOPOS s Palermo none",
                "*2 *2 $20 13.36138933897018433 $20 38.11555639549629859 *-1",
            ),
            (
                "GEOSEARCH s FROMLONLAT 15 37 BYRADIUS 200 km ASC WITHDIST",
                "*2 *2 $7 Catania $7 56.4413 *2 $7 Palermo $8 190.4424",
            ),
            ("GEOSEARCH s FROMMEMBER Palermo BYBOX 100 100 km", "*1 $7 Palermo"),
            (
                "GEOSEARCH s FROMMEMBER none BYBOX 1 1 km",
                "-ERR could not decode requested zset member",
            ),
            ("GEOSEARCHSTORE t s FROMLONLAT 15 37 BYRADIUS 100 km STOREDIST", ":1"),
            ("ZRANGE t 0 -1 WITHSCORES", "*2 $7 Catania $16 56.4412578701582"),
            ("GEORADIUS s 15 37 200 km DESC COUNT 1", "*1 $7 Palermo"),
            ("GEOADD s 181 0 a", "-ERR invalid longitude,latitude pair 181.000000,0.000000"),
        ]);
    }

    #[test]
    fn cells_cover_every_point_in_the_shape() {
        let places = (0..36).flat_map(|x| (0..18).map(move |y| (x, y)));
        let places: Vec<Place> = places
            .map(|(x, y)| (f64::from(x) * 10.0 - 179.0, f64::from(y) * 10.0 - 84.5))
            .collect();
        for middle in places.iter().step_by(7) {
            for size in [1.0, 1e5, 1.2e6, 9e6, 3e7] {
                for shape in [GeoShape::Circle(size), GeoShape::Box(size, size / 3.0)] {
                    let cells = cells_around(shape, *middle);
                    assert!(cells.len() as u64 <= CELLS_MAX);
                    let inside =
                        places.iter().filter(|place| inside(shape, *middle, **place).is_some());
                    for place in inside {
                        let score = score_of(*place, LATITUDE_MAX) as f64;
                        let is_found = cells.iter().any(|cell| cell.contains(&score));
                        assert!(is_found, "{place:?} around {middle:?}, {shape:?}");
                    }
                }
            }
        }
    }
}
