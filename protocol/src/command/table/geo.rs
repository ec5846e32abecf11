//! Geospatial indexes: GEOADD, GEOSEARCH and related commands.

use std::num::NonZeroU64;

use crate::command::flags::{DENYOOM, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{Tokens, choice, integer, is};
use crate::command::{AddOptions, Command, CommandError, Decoded, Keys, Order};
use crate::resp::{Args, parse_f64};

/// The highest latitude that can be indexed.
pub const LATITUDE_MAX: f64 = 85.051_128_78;

/// Every candidate is tested against every edge of a polygon.
const VERTICES_MAX: i64 = 10_000;

/// A command on a geospatial index, which is stored as a sorted set.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum GeoCommand<'a> {
    /// `GEOADD key [NX|XX] [CH] (longitude latitude member)…`
    Add { options: AddOptions, points: Args<'a> },
    /// `GEOPOS key member…`
    Positions { members: Args<'a> },
    /// `GEOHASH key member…`
    Hashes { members: Args<'a> },
    /// `GEODIST key member member [unit]`
    Distance { one: &'a [u8], other: &'a [u8], unit: GeoUnit },
    /// `GEOSEARCH key …`, and `GEORADIUS` and related commands
    Search(GeoSearch<'a>),
}

/// The parameters of a geospatial search.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct GeoSearch<'a> {
    /// The centre.
    pub from: GeoFrom<'a>,
    /// The search area.
    pub shape: GeoShape<'a>,
    /// The unit for distances in the reply.
    pub unit: GeoUnit,
    /// Whether to return the nearest member first or last. `None` for unsorted.
    pub ascending: Option<bool>,
    /// The maximum number of results.
    pub count: Option<NonZeroU64>,
    /// `ANY`: stop at `count` matches, even if they are not the nearest.
    pub any: bool,
    /// The details to return for each member.
    pub with: GeoDetails,
}

/// The centre of a search.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum GeoFrom<'a> {
    /// The position of this member.
    Member(&'a [u8]),
    /// Longitude and latitude.
    Coordinates(f64, f64),
}

/// A search area, in metres.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum GeoShape<'a> {
    /// `BYRADIUS`
    Circle(f64),
    /// `BYBOX` with a width and a height
    Box(f64, f64),
    /// `BYPOLYGON` with the longitude and latitude of each vertex, which are valid.
    Polygon(Args<'a>),
}

/// The details to return with each member's name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GeoDetails {
    /// `WITHDIST`, or `STOREDIST` if the result is stored.
    pub distance: bool,
    /// `WITHHASH`
    pub hash: bool,
    /// `WITHCOORD`
    pub coordinates: bool,
}

/// A unit of length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub enum GeoUnit {
    Metre,
    Kilometre,
    Foot,
    Mile,
}

impl GeoUnit {
    /// Its length.
    #[must_use]
    pub fn metres(self) -> f64 {
        match self {
            Self::Metre => 1.0,
            Self::Kilometre => 1000.0,
            Self::Foot => 0.3048,
            Self::Mile => 1609.34,
        }
    }
}

const UNITS: &[(&str, GeoUnit)] = &[
    ("M", GeoUnit::Metre),
    ("KM", GeoUnit::Kilometre),
    ("FT", GeoUnit::Foot),
    ("MI", GeoUnit::Mile),
];
const READ: KeySpec = KeySpec::one(1, &["RO", "access"]);
const READS: &[KeySpec] = &[READ];
const STORES: &[&str] = &["OW", "update"];
const SEARCH_COST: &str =
    "O(N + log M) with N the members near the search area and M the size of the index";

pub(super) const SPECS: &[Spec] = &[
    Spec::new("geoadd", -5, WRITE.and(DENYOOM), add)
        .doc("3.2.0", "Adds members with their coordinates to a geospatial index")
        .complexity("O(log N) for each member")
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax(
            "key [condition: NX | XX]@6.2.0 [CH]@6.2.0 \
             (data: longitude:double latitude:double member)...",
        )
        .ordered(Order::PARALLEL.conditional_within(2, 4))
        .notifies("zadd"),
    Spec::new("geopos", -2, READONLY, |args| {
        with_key(args, GeoCommand::Positions { members: args.slice(2) })
    })
    .doc("3.2.0", "Returns the longitude and latitude of members of a geospatial index")
    .complexity("O(1) for each member")
    .keys(READS)
    .syntax("key [member...]"),
    Spec::new("geohash", -2, READONLY, |args| {
        with_key(args, GeoCommand::Hashes { members: args.slice(2) })
    })
    .doc("3.2.0", "Returns the geohash strings of members of a geospatial index")
    .complexity("O(1) for each member")
    .keys(READS)
    .syntax("key [member...]"),
    Spec::new("geodist", -4, READONLY, |args| {
        let unit = match args.len() {
            4 => GeoUnit::Metre,
            5 => unit_of(args.get(4))?,
            _ => return Err(CommandError::Syntax),
        };
        with_key(args, GeoCommand::Distance { one: args.get(2), other: args.get(3), unit })
    })
    .doc("3.2.0", "Returns the distance between two members of a geospatial index")
    .keys(READS)
    .syntax("key member1 member2 [unit: M | KM | FT | MI]"),
    Spec::new("geosearch", -7, READONLY, |args| {
        with_key(args, GeoCommand::Search(search(args, 2, "geosearch")?.0))
    })
    .doc("6.2.0", "Searches a geospatial index within a radius, a box or a polygon")
    .complexity(SEARCH_COST)
    .keys(READS)
    .syntax(
        "key \
         [from: FROMMEMBER member | FROMLONLAT (fromlonlat: longitude:double latitude:double)] \
         (by: (circle: BYRADIUS radius:double (unit: M | KM | FT | MI)) | \
         (box: BYBOX width:double height:double (unit: M | KM | FT | MI)) | \
         (polygon: BYPOLYGON num-vertices:int \
         (vertex: longitude:double latitude:double)...)@9.0.0) \
         [order: ASC | DESC] [count-block: COUNT count:int [ANY]@6.2.0] [WITHCOORD] [WITHDIST] \
         [WITHHASH]",
    ),
    Spec::new("geosearchstore", -8, WRITE.and(DENYOOM), |args| {
        let (search, distances) = search(args, 3, "geosearchstore")?;
        Ok(store(Keys::plain(args.range(1..3)), search, distances))
    })
    .doc(
        "6.2.0",
        "Searches a geospatial index within a radius, a box or a polygon and stores the result",
    )
    .complexity(SEARCH_COST)
    .keys(&[KeySpec::one(1, &["OW", "update"]), KeySpec::one(2, &["RO", "access"])])
    .syntax(
        "destination:key source:key \
         [from: FROMMEMBER member | FROMLONLAT (fromlonlat: longitude:double latitude:double)] \
         (by: (circle: BYRADIUS radius:double (unit: M | KM | FT | MI)) | \
         (box: BYBOX width:double height:double (unit: M | KM | FT | MI)) | \
         (polygon: BYPOLYGON num-vertices:int \
         (vertex: longitude:double latitude:double)...)@9.0.0) \
         [order: ASC | DESC] [count-block: COUNT count:int [ANY]@6.2.0] [STOREDIST]",
    )
    .ordered(Order::SIGNAL),
    Spec::new("georadius", -6, WRITE.and(DENYOOM), |args| georadius(args, false, true))
        .doc("3.2.0", "Returns or stores the members within a radius of a point")
        .deprecated("6.2.0", "GEOSEARCH and GEOSEARCHSTORE")
        .complexity(SEARCH_COST)
        .keys(&[
            READ,
            KeySpec::after_keyword(6, &["STORE"], STORES),
            KeySpec::after_keyword(6, &["STOREDIST"], STORES),
        ])
        .syntax(
            "key longitude:double latitude:double radius:double (unit: M | KM | FT | MI) \
             [WITHCOORD] [WITHDIST] [WITHHASH] [count-block: COUNT count:int [ANY]@6.2.0] \
             [order: ASC | DESC] [store: STORE storekey:key | STOREDIST storedistkey:key]",
        )
        .ordered(Order::PARALLEL)
        .notifies("georadiusstore"),
    Spec::new("georadius_ro", -6, READONLY, |args| georadius(args, false, false))
        .doc("3.2.10", "Returns the members within a radius of a point")
        .deprecated("6.2.0", "GEOSEARCH")
        .complexity(SEARCH_COST)
        .keys(READS)
        .syntax(
            "key longitude:double latitude:double radius:double (unit: M | KM | FT | MI) \
             [WITHCOORD] [WITHDIST] [WITHHASH] [count-block: COUNT count:int [ANY]@6.2.0] \
             [order: ASC | DESC]",
        ),
    Spec::new("georadiusbymember", -5, WRITE.and(DENYOOM), |args| georadius(args, true, true))
        .doc("3.2.0", "Returns or stores the members within a radius of a member")
        .deprecated("6.2.0", "GEOSEARCH and GEOSEARCHSTORE")
        .complexity(SEARCH_COST)
        .keys(&[
            READ,
            KeySpec::after_keyword(5, &["STORE"], STORES),
            KeySpec::after_keyword(5, &["STOREDIST"], STORES),
        ])
        .syntax(
            "key member radius:double (unit: M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] \
             [count-block: COUNT count:int [ANY]@6.2.0] [order: ASC | DESC] \
             [store: STORE storekey:key | STOREDIST storedistkey:key]",
        )
        .ordered(Order::PARALLEL)
        .notifies("georadiusstore"),
    Spec::new("georadiusbymember_ro", -5, READONLY, |args| georadius(args, true, false))
        .doc("3.2.10", "Returns the members within a radius of a member")
        .deprecated("6.2.0", "GEOSEARCH")
        .complexity(SEARCH_COST)
        .keys(READS)
        .syntax(
            "key member radius:double (unit: M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] \
             [count-block: COUNT count:int [ANY]@6.2.0] [order: ASC | DESC]",
        ),
];

fn with_key<'a>(args: Args<'a>, command: GeoCommand<'a>) -> Decoded<'a> {
    Ok(Command::Geo { key: args.get(1), command })
}

fn store<'a>(keys: Keys<'a>, mut search: GeoSearch<'a>, distances: bool) -> Command<'a> {
    search.with.distance = distances;
    Command::GeoSearchStore { keys, search }
}

fn unit_of(token: &[u8]) -> Result<GeoUnit, CommandError> {
    const INVALID: CommandError =
        CommandError::Static("ERR unsupported unit provided. please use M, KM, FT, MI");
    choice(token, UNITS).map_err(|_| INVALID)
}

fn number(token: &[u8], error: &'static str) -> Result<f64, CommandError> {
    parse_f64(token).ok_or(CommandError::Static(error))
}

/// Parses a length and converts it to metres.
fn length(token: &[u8], unit: GeoUnit, what: &'static str) -> Result<f64, CommandError> {
    let (not_numeric, negative) = match what {
        "radius" => ("ERR need numeric radius", "ERR radius cannot be negative"),
        "width" => ("ERR need numeric width", "ERR height or width cannot be negative"),
        _ => ("ERR need numeric height", "ERR height or width cannot be negative"),
    };
    match number(token, not_numeric)? {
        length if length < 0.0 => Err(CommandError::Static(negative)),
        length => Ok(length * unit.metres()),
    }
}

/// Parses a longitude and a latitude.
///
/// # Errors
/// If either is not a number or is out of range.
pub fn parse_coordinates(longitude: &[u8], latitude: &[u8]) -> Result<(f64, f64), CommandError> {
    const NOT_A_FLOAT: &str = "ERR value is not a valid float";
    let (longitude, latitude) = (number(longitude, NOT_A_FLOAT)?, number(latitude, NOT_A_FLOAT)?);
    if longitude.abs() > 180.0 || latitude.abs() > LATITUDE_MAX {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(CommandError::Formatted(text.into()));
    }
    Ok((longitude, latitude))
}

/// Decodes GEOADD.
fn add(args: Args<'_>) -> Decoded<'_> {
    let (mut options, mut at) = (AddOptions::default(), 2);
    while let Some(token) = args.try_get(at) {
        match () {
            () if is(token, "NX") => options.only_new = true,
            () if is(token, "XX") => options.only_existing = true,
            () if is(token, "CH") => options.counts_changed = true,
            () => break,
        }
        at += 1;
    }
    if !(args.len() - at).is_multiple_of(3) || options.only_new && options.only_existing {
        return Err(CommandError::Syntax);
    }
    with_key(args, GeoCommand::Add { options, points: args.slice(at) })
}

/// Parses GEOSEARCH or GEOSEARCHSTORE. Also returns whether STOREDIST was given.
fn search<'a>(
    args: Args<'a>,
    from: usize,
    name: &str,
) -> Result<(GeoSearch<'a>, bool), CommandError> {
    let (mut centre, mut shape, mut unit, mut distances) = (None, None, GeoUnit::Metre, false);
    let mut options = Options::default();
    let mut tokens = Tokens::new(args, from);
    while let Some(token) = tokens.next() {
        match () {
            () if is(token, "FROMMEMBER") && centre.is_none() => {
                centre = Some(GeoFrom::Member(tokens.value()?));
            }
            () if is(token, "FROMLONLAT") && centre.is_none() => {
                let (longitude, latitude) = parse_coordinates(tokens.value()?, tokens.value()?)?;
                centre = Some(GeoFrom::Coordinates(longitude, latitude));
            }
            () if is(token, "BYRADIUS") && shape.is_none() => {
                let radius = tokens.value()?;
                unit = unit_of(tokens.value()?)?;
                shape = Some(GeoShape::Circle(length(radius, unit, "radius")?));
            }
            () if is(token, "BYBOX") && shape.is_none() => {
                let (width, height) = (tokens.value()?, tokens.value()?);
                unit = unit_of(tokens.value()?)?;
                let width = length(width, unit, "width")?;
                shape = Some(GeoShape::Box(width, length(height, unit, "height")?));
            }
            () if is(token, "BYPOLYGON") && shape.is_none() && centre.is_none() => {
                let vertices = vertices(&mut tokens)?;
                (centre, shape) = (Some(centroid(vertices)?), Some(GeoShape::Polygon(vertices)));
            }
            () if is(token, "STOREDIST") && name == "geosearchstore" => distances = true,
            () => options.take(token, &mut tokens)?,
        }
    }
    let one_of = |what: &str| {
        let text = format!("ERR exactly one of {what} can be specified for {name}");
        CommandError::Formatted(text.into())
    };
    let from = centre.ok_or_else(|| one_of("FROMMEMBER or FROMLONLAT"))?;
    let shape = shape.ok_or_else(|| one_of("BYRADIUS and BYBOX"))?;
    if name == "geosearchstore" && options.with != GeoDetails::default() {
        return Err(CommandError::Formatted(
            format!("ERR {name} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
                .into(),
        ));
    }
    Ok((options.search(from, shape, unit)?, distances))
}

/// Consumes `count (longitude latitude)…`.
fn vertices<'a>(tokens: &mut Tokens<'a>) -> Result<Args<'a>, CommandError> {
    let count = integer(tokens.value()?)
        .map_err(|_| CommandError::Static("ERR invalid number of vertices"))?;
    if count > VERTICES_MAX {
        return Err(CommandError::Formatted(
            format!("ERR a polygon can have at most {VERTICES_MAX} vertices").into(),
        ));
    }
    let vertices = (count >= 3).then(|| tokens.take(2 * count as usize)).flatten();
    vertices.ok_or(CommandError::Static("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))
}

/// The point from which distances in a polygon are measured: the direction of the sum of its vertices' vectors.
fn centroid(vertices: Args<'_>) -> Result<GeoFrom<'static>, CommandError> {
    let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
    for at in (0..vertices.len()).step_by(2) {
        let (longitude, latitude) = parse_coordinates(vertices.get(at), vertices.get(at + 1))?;
        let ((east, meridian), (north, radius)) =
            (longitude.to_radians().sin_cos(), latitude.to_radians().sin_cos());
        (x, y, z) = (x + radius * meridian, y + radius * east, z + north);
    }
    Ok(GeoFrom::Coordinates(
        f64::atan2(y, x).to_degrees(),
        f64::atan2(z, f64::hypot(x, y)).to_degrees(),
    ))
}

/// Decodes GEORADIUS, GEORADIUSBYMEMBER and their read-only variants.
fn georadius(args: Args<'_>, by_member: bool, may_store: bool) -> Decoded<'_> {
    let (from, at) = match by_member {
        true => (GeoFrom::Member(args.get(2)), 3),
        false => {
            let (longitude, latitude) = parse_coordinates(args.get(2), args.get(3))?;
            (GeoFrom::Coordinates(longitude, latitude), 4)
        }
    };
    let unit = unit_of(args.get(at + 1))?;
    let shape = GeoShape::Circle(length(args.get(at), unit, "radius")?);
    let (mut options, mut tokens) = (Options::default(), Tokens::new(args, at + 2));
    // The argument index of the destination key, and whether it stores distances.
    let mut destination = None;
    while let Some(token) = tokens.next() {
        let distances = is(token, "STOREDIST");
        if may_store && (distances || is(token, "STORE")) {
            tokens.value()?;
            destination = Some((args.len() - tokens.remaining() - 1, distances));
        } else {
            options.take(token, &mut tokens)?;
        }
    }
    let has_details = options.with != GeoDetails::default();
    let search = options.search(from, shape, unit)?;
    match destination {
        None => with_key(args, GeoCommand::Search(search)),
        Some(_) if has_details => Err(CommandError::Static(
            "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options",
        )),
        Some((at, distances)) => {
            let keys = Keys::destination_last(args.range(1..at + 1));
            Ok(store(keys, search, distances))
        }
    }
}

/// The options common to all searches.
#[derive(Default)]
struct Options {
    ascending: Option<bool>,
    count: Option<NonZeroU64>,
    any: bool,
    with: GeoDetails,
}

impl Options {
    /// Applies an option that GEOSEARCH and GEORADIUS share, such as ASC, COUNT or WITHDIST.
    fn take(&mut self, token: &[u8], tokens: &mut Tokens<'_>) -> Result<(), CommandError> {
        match () {
            () if is(token, "ASC") => self.ascending = Some(true),
            () if is(token, "DESC") => self.ascending = Some(false),
            () if is(token, "ANY") => self.any = true,
            () if is(token, "WITHDIST") => self.with.distance = true,
            () if is(token, "WITHHASH") => self.with.hash = true,
            () if is(token, "WITHCOORD") => self.with.coordinates = true,
            () if is(token, "COUNT") => {
                let count = u64::try_from(integer(tokens.value()?)?).ok();
                let error = CommandError::Static("ERR COUNT must be > 0");
                self.count = Some(count.and_then(NonZeroU64::new).ok_or(error)?);
            }
            () => return Err(CommandError::Syntax),
        }
        Ok(())
    }

    /// Validates the options, and combines them with the centre and the area into a search.
    fn search<'a>(
        self,
        from: GeoFrom<'a>,
        shape: GeoShape<'a>,
        unit: GeoUnit,
    ) -> Result<GeoSearch<'a>, CommandError> {
        let Self { mut ascending, count, any, with } = self;
        if any && count.is_none() {
            return Err(CommandError::Static("ERR the ANY argument requires COUNT argument"));
        }
        // COUNT without ANY returns the nearest members, so it implies ASC.
        if count.is_some() && !any && ascending.is_none() {
            ascending = Some(true);
        }
        Ok(GeoSearch { from, shape, unit, ascending, count, any, with })
    }
}
