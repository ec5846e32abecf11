//! Geospatial indexes: GEOADD, GEOSEARCH and related commands.
//!
//! A point is a member of a sorted set. Its score is a 52-bit geohash, which interleaves the bits
//! of latitude and longitude, so points whose scores share a prefix are in the same grid cell.

use std::ops::Range;

use velodrome_collections::steps::{self, SHORT_ROWS_MAX, complete};
use velodrome_collections::{Kind, Row, View};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{
    CommandError, GeoCommand, GeoFrom, GeoSearch, GeoShape, Keys, LATITUDE_MAX, parse_coordinates,
};
use velodrome_protocol::resp::{Args, Encoder};

use super::{
    CollectionRef, apply_edits, look_up_for_read, look_up_for_write, sorted, store_result,
    write_each,
};
use crate::limits::RESERVED_ROWS_MAX;
use crate::{CommandEffects, ExecContext, Failure, Keyspace};

/// Bits per coordinate in a score.
const BITS: u32 = 26;
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// Maximum cells that a search scans.
const CELLS_MAX: u64 = 12;
const NO_MEMBER: &str = "ERR could not decode requested zset member";

/// Longitude and latitude in degrees.
type Point = (f64, f64);

/// For each step of [`interleave`], the bits that it keeps: runs of 1, 2, 4, 8, 16 and 32.
const RUNS: [u64; 6] =
    [u64::MAX / 3, u64::MAX / 5, u64::MAX / 17, u64::MAX / 257, u64::MAX / 65_537, u32::MAX as u64];

/// Spreads the bits of a number to the even bit positions.
fn interleave(number: u32) -> u64 {
    (0..5).rev().fold(u64::from(number % (1 << BITS)), |bits, step| {
        (bits | bits << (1 << step)) & RUNS[step]
    })
}

fn deinterleave(bits: u64) -> u32 {
    let number =
        (0..5).fold(bits & RUNS[0], |bits, step| (bits | bits >> (1 << step)) & RUNS[step + 1]);
    number as u32 % (1 << BITS)
}

/// The index of the cell, out of `1 << BITS`, that contains a value in `-limit..=limit`.
fn cell(value: f64, limit: f64) -> u32 {
    (((value + limit) / (2.0 * limit) * f64::from(1 << BITS)) as u32).min((1 << BITS) - 1)
}

/// Encodes a point as a 52-bit geohash, its score in the sorted set.
fn score_of((longitude, latitude): Point, latitude_max: f64) -> u64 {
    interleave(cell(latitude, latitude_max)) | interleave(cell(longitude, 180.0)) << 1
}

/// Decodes a geohash score to the centre of its grid cell.
fn point_of(score: f64) -> Point {
    let centre = |bits: u64, limit: f64| {
        let (cell, width) = (f64::from(deinterleave(bits)), 2.0 * limit);
        let edge = |cell: f64| -limit + cell / f64::from(1 << BITS) * width;
        f64::midpoint(edge(cell), edge(cell + 1.0)).clamp(-limit, limit)
    };
    (centre(score as u64 >> 1, 180.0), centre(score as u64, LATITUDE_MAX))
}

fn latitude_distance(one: f64, other: f64) -> f64 {
    EARTH_RADIUS_M * (other.to_radians() - one.to_radians()).abs()
}

/// The haversine distance in metres.
fn distance((longitude, latitude): Point, other: Point) -> f64 {
    let half_sine = |one: f64, other: f64| ((other.to_radians() - one.to_radians()) / 2.0).sin();
    let (sin_longitude, sin_latitude) =
        (half_sine(longitude, other.0), half_sine(latitude, other.1));
    if sin_longitude == 0.0 {
        return latitude_distance(latitude, other.1);
    }
    let cosines = latitude.to_radians().cos() * other.1.to_radians().cos();
    2.0 * EARTH_RADIUS_M
        * (sin_latitude * sin_latitude + cosines * sin_longitude * sin_longitude).sqrt().asin()
}

/// A member with its distance from the centre of a search, in metres.
type Match<'a> = (Row<'a>, f64);

/// A search area.
struct Area<'s> {
    shape: GeoShape<'s>,
    centre: Point,
    /// Only a polygon has any. Its edges are straight in longitude and latitude.
    vertices: Vec<Point>,
}

impl<'s> Area<'s> {
    /// The area of a search; `None` if its centre is a member and the key does not exist.
    fn of(view: &View<'_>, search: &GeoSearch<'s>) -> Result<Option<Self>, &'static str> {
        let centre = match search.from {
            GeoFrom::Coordinates(longitude, latitude) => (longitude, latitude),
            GeoFrom::Member(_) if view.is_empty() => return Ok(None),
            GeoFrom::Member(member) => point_of(view.get(member).ok_or(NO_MEMBER)?.score),
        };
        let mut vertices = Vec::new();
        if let GeoShape::Polygon(numbers) = search.shape {
            let vertex = |at| parse_coordinates(numbers.get(at), numbers.get(at + 1)).ok();
            vertices.extend((0..numbers.len()).step_by(2).filter_map(vertex));
        }
        Ok(Some(Self { shape: search.shape, centre, vertices }))
    }

    /// The result of a search with ANY, if the members whose scores are next to the centre's suffice.
    fn any_near<'a>(&self, view: &View<'a>, search: &GeoSearch<'_>) -> Option<Vec<Match<'a>>> {
        let count = search.count.filter(|_| search.any)?.get() as usize;
        // A small set gives the members that Redis gives.
        if count > SHORT_ROWS_MAX / 4 || view.len() <= SHORT_ROWS_MAX as u64 {
            return None;
        }
        let rank = view.rank(score_of(self.centre, LATITUDE_MAX) as f64, b"");
        let before = std::iter::once_with(|| view.rows_before(rank).take(2 * count)).flatten();
        let near = view.rows_from(rank).take(2 * count).chain(before);
        let found: Vec<_> = near.filter_map(|row| self.matched(row)).take(count).collect();
        (found.len() == count).then_some(found)
    }

    /// Up to `count_max` members in it, in the order of their scores.
    async fn within<'a>(&self, view: &View<'a>, count_max: usize) -> Vec<Match<'a>> {
        let cells: Vec<Range<u64>> =
            cells_between(self.corners()).iter().map(|scores| ranks_of(view, scores)).collect();
        let len = cells.iter().map(|ranks| ranks.clone().count()).sum();
        let candidates =
            cells.into_iter().flat_map(|ranks| view.rows_from(ranks.start).take(ranks.count()));
        let mut found = Vec::with_capacity(count_max.min(len).min(RESERVED_ROWS_MAX));
        let examine = |row| {
            found.extend(self.matched(row));
            if found.len() < count_max { Ok(()) } else { Err(()) }
        };
        _ = steps::try_for_each(len, candidates, examine).await;
        found
    }

    /// A member with its distance from the centre, if it is inside.
    fn matched<'a>(&self, row: Row<'a>) -> Option<Match<'a>> {
        let (point, centre, vertices) = (point_of(row.score), self.centre, &self.vertices);
        let is_inside = match self.shape {
            GeoShape::Circle(radius) => {
                return Some((row, distance(centre, point))).filter(|(_, it)| *it <= radius);
            }
            GeoShape::Box(width, height) => {
                latitude_distance(point.1, centre.1) <= height / 2.0
                    && distance(point, (centre.0, point.1)) <= width / 2.0
            }
            // From inside, a ray to the east crosses an odd number of edges.
            GeoShape::Polygon(_) => {
                let crosses = |(from, to): &(&Point, &Point)| {
                    (from.1 > point.1) != (to.1 > point.1)
                        && point.0 < from.0 + (to.0 - from.0) * (point.1 - from.1) / (to.1 - from.1)
                };
                vertices.iter().zip(vertices.iter().cycle().skip(1)).filter(crosses).count() % 2
                    == 1
            }
        };
        is_inside.then(|| (row, distance(centre, point)))
    }

    /// The south-western and north-eastern corners of a rectangle around the area.
    fn corners(&self) -> [Point; 2] {
        let ((longitude, latitude), vertices) = (self.centre, &self.vertices);
        let (width, height) = match self.shape {
            GeoShape::Circle(radius) => (2.0 * radius, 2.0 * radius),
            GeoShape::Box(width, height) => (width, height),
            GeoShape::Polygon(_) => {
                let corner = |pick: fn(f64, f64) -> f64| {
                    vertices.iter().fold(vertices[0], |corner, it| {
                        (pick(corner.0, it.0), pick(corner.1, it.1))
                    })
                };
                return [corner(f64::min), corner(f64::max)];
            }
        };
        let latitude_delta = (height / 2.0 / EARTH_RADIUS_M).to_degrees();
        let (south, north) = (latitude - latitude_delta, latitude + latitude_delta);
        // Degrees of longitude are shortest near the poles.
        let narrowest = south.abs().max(north.abs()).min(90.0).to_radians().cos();
        let longitude_delta = (width / 2.0 / EARTH_RADIUS_M / narrowest).to_degrees().min(180.0);
        [(longitude - longitude_delta, south), (longitude + longitude_delta, north)]
    }
}

/// The score ranges of the cells that cover a rectangle.
fn cells_between([(west, south), (east, north)]: [Point; 2]) -> Vec<Range<f64>> {
    let rows = [south, north].map(|it| cell(it.clamp(-LATITUDE_MAX, LATITUDE_MAX), LATITUDE_MAX));
    // Columns wrap around at the antimeridian.
    let column =
        |longitude: f64| ((longitude + 180.0) / 360.0 * f64::from(1 << BITS)).floor() as i64;
    let columns = [column(west), column(east)];
    let count = |level: u32| {
        let columns = (columns[1] >> level) - (columns[0] >> level) + 1;
        u64::from((rows[1] >> level) - (rows[0] >> level) + 1) * columns as u64
    };
    let level = (0..BITS).find(|level| count(*level) <= CELLS_MAX).unwrap_or(BITS);
    let mut cells = Vec::new();
    for row in rows[0] >> level..=rows[1] >> level {
        for column in columns[0] >> level..=columns[1] >> level {
            let column = column.rem_euclid(1 << (BITS - level)) as u32;
            let start = (interleave(row) | interleave(column) << 1) << (2 * level);
            cells.push(start as f64..(start + (1 << (2 * level))) as f64);
        }
    }
    // A column may appear twice if the shape spans all longitudes.
    cells.sort_by(|one, other| one.start.total_cmp(&other.start));
    cells.dedup();
    cells
}

/// The ranks of the members with these scores.
fn ranks_of(view: &View<'_>, scores: &Range<f64>) -> Range<u64> {
    view.rank(scores.start, b"")..view.rank(scores.end, b"")
}

/// Whether a search examines too many members for one step.
pub(super) fn is_long(view: &View<'_>, search: &GeoSearch<'_>) -> bool {
    let Ok(Some(area)) = Area::of(view, search) else { return false };
    if area.any_near(view, search).is_some() {
        return false;
    }
    let cells = cells_between(area.corners());
    let (Some(first), Some(last)) = (cells.first(), cells.last()) else { return false };
    let len = |scores: &Range<f64>| ranks_of(view, scores).count();
    // The span of all cells settles most searches with two lookups.
    len(&(first.start..last.end)) > SHORT_ROWS_MAX
        && cells.iter().map(len).sum::<usize>() > SHORT_ROWS_MAX
}

/// The members that GEOSEARCH or GEORADIUS finds, with their distances in metres.
async fn find_matches<'a>(
    view: &View<'a>,
    search: &GeoSearch<'_>,
) -> Result<Vec<Match<'a>>, &'static str> {
    let Some(area) = Area::of(view, search)? else { return Ok(Vec::new()) };
    let count_max = search.count.map_or(usize::MAX, |count| count.get() as usize);
    let mut found = match area.any_near(view, search) {
        Some(found) => found,
        None => area.within(view, if search.any { count_max } else { usize::MAX }).await,
    };
    if let Some(is_ascending) = search.ascending {
        let compare = |one: &Match<'a>, other: &Match<'a>| match is_ascending {
            true => one.1.total_cmp(&other.1),
            false => other.1.total_cmp(&one.1),
        };
        steps::sort_by(&mut found, compare).await;
    }
    found.truncate(count_max);
    Ok(found)
}

/// Runs GEOADD or a read-only geospatial command and writes its reply.
pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    command: &GeoCommand<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let GeoCommand::Add { options, points } = command else {
        write_reply(&look_up_for_read(engine, key, Kind::Sorted, ctx)?.view(), command, out);
        return Ok(());
    };
    let pairs = parse_scored_members(*points)?;
    let found = look_up_for_write(engine, key, Kind::Sorted, ctx)?;
    let edits = sorted::add(&found.view(), *options, pairs.into_iter(), out)?;
    drop(found);
    apply_edits(engine, key, &edits, ctx)
}

/// Parses the arguments of GEOADD into scores and members.
fn parse_scored_members(points: Args<'_>) -> Result<Vec<(f64, &[u8])>, CommandError> {
    let score = |at| {
        let point = parse_coordinates(points.get(at), points.get(at + 1))?;
        Ok((score_of(point, LATITUDE_MAX) as f64, points.get(at + 2)))
    };
    (0..points.len()).step_by(3).map(score).collect()
}

/// Replies to GEOPOS, GEOHASH, GEODIST and GEOSEARCH.
fn write_reply(view: &View<'_>, command: &GeoCommand<'_>, out: &mut Encoder<'_>) {
    match command {
        GeoCommand::Add { .. } => {}
        GeoCommand::Positions { members } => {
            out.array(members.len());
            for member in members.iter() {
                match view.get(member) {
                    Some(row) => write_point(point_of(row.score), out),
                    None => out.null_array(),
                }
            }
        }
        GeoCommand::Hashes { members } => {
            out.array(members.len());
            for member in members.iter() {
                match view.get(member) {
                    Some(row) => out.bulk_str(&geohash(point_of(row.score))),
                    None => out.null(),
                }
            }
        }
        GeoCommand::Distance { one, other, unit } => match (view.get(one), view.get(other)) {
            (Some(one), Some(other)) => {
                let distance = distance(point_of(one.score), point_of(other.score));
                out.bulk_str(&format!("{:.4}", distance / unit.metres()));
            }
            _ => out.null(),
        },
        GeoCommand::Search(search) => complete(write_matches(view, search, out)),
    }
}

/// Writes the reply of GEOSEARCH, including WITHDIST, WITHHASH and WITHCOORD.
pub(super) async fn write_matches(view: &View<'_>, search: &GeoSearch<'_>, out: &mut Encoder<'_>) {
    let found = match find_matches(view, search).await {
        Ok(found) => found,
        Err(text) => return out.error(text),
    };
    let with = search.with;
    let details =
        usize::from(with.distance) + usize::from(with.hash) + usize::from(with.coordinates);
    out.array(found.len());
    let write = |(row, distance): Match<'_>, out: &mut Encoder<'_>| {
        if details > 0 {
            out.array(1 + details);
        }
        out.bulk(row.name);
        if with.distance {
            out.bulk_str(&format!("{:.4}", distance / search.unit.metres()));
        }
        if with.hash {
            out.integer(row.score as i64);
        }
        if with.coordinates {
            write_point(point_of(row.score), out);
        }
    };
    write_each(found.len(), found.into_iter(), out, write).await;
}

fn write_point((longitude, latitude): Point, out: &mut Encoder<'_>) {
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
fn geohash(point: Point) -> String {
    const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    let bits = score_of(point, 90.0);
    // The eleventh character would need more bits than a score has.
    let letter = |at: u32| if at < 10 { bits >> (2 * BITS - 5 * (at + 1)) & 31 } else { 0 };
    (0..11).map(|at| char::from(LETTERS[letter(at) as usize])).collect()
}

/// GEOSEARCHSTORE.
pub(crate) async fn store(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    search: &GeoSearch<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let item = keyspace.fetch(keys.key(1)).await?;
    let source = CollectionRef::fetched(item.as_ref(), Kind::Sorted, keyspace.collection_seed())?;
    let found = find_matches(&source.view(), search).await?;
    let mut members = Vec::with_capacity(found.len());
    let add = |(row, distance): (_, f64)| {
        let Row { name, score, .. } = row;
        let score = if search.with.distance { distance / search.unit.metres() } else { score };
        members.push((name, score));
    };
    steps::for_each(found.len(), found.into_iter(), add).await;
    sorted::sort_members(&mut members).await;
    let rows = members.iter().map(|(name, score)| Row::scored(name, *score));
    store_result(keyspace, keys.key(0), (Kind::Sorted, members.len()), rows, out).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_client::check;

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
        let points = (0..36).flat_map(|x| (0..18).map(move |y| (x, y)));
        let points: Vec<Point> = points
            .map(|(x, y)| (f64::from(x) * 10.0 - 179.0, f64::from(y) * 10.0 - 84.5))
            .collect();
        for centre in points.iter().step_by(7) {
            for size in [1.0, 1e5, 1.2e6, 9e6, 3e7] {
                for shape in [GeoShape::Circle(size), GeoShape::Box(size, size / 3.0)] {
                    let area = Area { shape, centre: *centre, vertices: Vec::new() };
                    let cells = cells_between(area.corners());
                    assert!(cells.len() as u64 <= CELLS_MAX);
                    let contained = points.iter().filter(|point| {
                        let row = Row::scored(b"", score_of(**point, LATITUDE_MAX) as f64);
                        area.matched(row).is_some()
                    });
                    for point in contained {
                        let score = score_of(*point, LATITUDE_MAX) as f64;
                        let is_found = cells.iter().any(|cell| cell.contains(&score));
                        assert!(is_found, "{point:?} around {centre:?}, {shape:?}");
                    }
                }
            }
        }
    }
}
