//! Scalable Bloom filters: `BF.*`.
//!
//! Their bits equal those of Redis. A filter cannot be rebuilt from itself, so with another hash
//! or other sizes it could not migrate in either direction.

mod changed;
mod draft;
mod filter;
mod foreign;
mod options;
#[cfg(test)]
mod tests;

use velodrome_engine::Splices;
use velodrome_protocol::command::CommandError;
use velodrome_protocol::resp::{Args, Encoder, format_significant, parse_i64};

use self::draft::Draft;
use self::filter::{Filter, Hashes, Layer};
pub use self::options::BloomDefaults;
use self::options::Options;
use super::{Outcome, Pace, PackedType, Request};
use crate::collections::integer_or_null;
use crate::dump::read::RestoreError;
use crate::{Failure, WRONG_TYPE};

const NOT_FOUND: &str = "ERR not found";
const BAD_DATA: &str = "ERR received bad data";

/// Looking an item up in one layer takes about as long as scanning this many bytes.
const LOOKUP_BYTES: usize = 128;
/// The longest chunk of `BF.SCANDUMP`.
const CHUNK_BYTES_MAX: usize = 1 << 20;
/// What Redis adds to the size of a filter for its header, and for that of each layer.
const REPORTED_HEADER_BYTES: u64 = 32;
const REPORTED_LAYER_BYTES: u64 = 64;

pub(super) const TYPE: PackedType = PackedType {
    tag: 8,
    name: "MBbloom--",
    module: ("bf", 80800),
    rdb_versions: 4..=4,
    rdb_version: 4,
    client_flags: None,
    work_len: |_, args, _| args.len() * LOOKUP_BYTES,
    wrong_type_error: |name| (!matches!(name, "bf.exists" | "bf.mexists")).then_some(WRONG_TYPE),
    // Redis has none either.
    events: |_| &[""],
    from_rdb: |_, from| foreign::from_rdb(from),
    to_rdb: foreign::to_rdb,
};

pub(super) async fn run(request: Request<'_>, out: &mut Encoder<'_>) -> Result<Outcome, Failure> {
    let Request { name, args, value, .. } = request;
    let defaults = Options::new(request.settings.bloom);
    match name {
        "bf.add" => {
            let mut draft = open(&request, defaults)?;
            out.boolean(draft.add(Hashes::of(args.get(0)))?);
            return Ok(Outcome::Splice(draft.take_splices().await));
        }
        "bf.madd" => return add_all(&request, defaults, args, out).await,
        "bf.insert" => {
            let (options, items) = defaults.of_insert(args)?;
            return add_all(&request, options, items, out).await;
        }
        "bf.reserve" => return reserve(&request, defaults.of_reserve(args)?, out).await,
        "bf.loadchunk" => return load_chunk(&request, out).await,
        "bf.exists" => find_all(value, args, out).await,
        "bf.mexists" => {
            out.array(args.len());
            find_all(value, args, out).await;
        }
        "bf.card" => out.integer(value.map_or(0, |it| signed(Filter::read(it).elements))),
        "bf.debug" => describe_layers(&Filter::read(value.ok_or(NOT_FOUND)?), out),
        "bf.info" => info(value, args, out)?,
        "bf.scandump" => scan_dump(value.ok_or(NOT_FOUND)?, args.get(0), out)?,
        _ => unreachable!("{name} has no code"),
    }
    Ok(Outcome::Unchanged)
}

/// The key's filter, or a new one.
fn open<'a>(request: &Request<'a>, options: Options) -> Result<Draft<'a>, Failure> {
    match request.value {
        Some(value) => Ok(Draft::of(value, request.value_len_max)),
        None if options.may_create => Draft::new(options.filter()?, request.value_len_max),
        None => Err(NOT_FOUND.into()),
    }
}

async fn reserve(
    request: &Request<'_>,
    options: Options,
    out: &mut Encoder<'_>,
) -> Result<Outcome, Failure> {
    if request.value.is_some() {
        return Err("ERR item exists".into());
    }
    out.ok();
    Ok(Outcome::Splice(open(request, options)?.take_splices().await))
}

/// An item that cannot be added ends the reply with its error. The earlier ones stay.
async fn add_all(
    request: &Request<'_>,
    options: Options,
    items: Args<'_>,
    out: &mut Encoder<'_>,
) -> Result<Outcome, Failure> {
    let (mut draft, mut pace) = (open(request, options)?, Pace::default());
    draft.expect(items.len());
    let (mut added, mut failure) = (Vec::with_capacity(items.len()), None);
    for index in 0..items.len() {
        let item = items.get(index);
        match draft.add(Hashes::of(item)) {
            Ok(is_new) => added.push(is_new),
            Err(error) => {
                failure = Some(error);
                break;
            }
        }
        request.budget.check(draft.memory_bytes())?;
        pace.advance(item.len() + draft.layer_count() * LOOKUP_BYTES).await;
    }
    out.array(added.len() + usize::from(failure.is_some()));
    added.into_iter().for_each(|is_new| out.boolean(is_new));
    if let Some(failure) = failure {
        out.error(&failure);
    }
    Ok(Outcome::Splice(draft.take_splices().await))
}

async fn find_all(value: Option<&[u8]>, items: Args<'_>, out: &mut Encoder<'_>) {
    let Some(value) = value else { return items.iter().for_each(|_| out.boolean(false)) };
    let (filter, mut pace) = (Filter::read(value), Pace::default());
    for index in 0..items.len() {
        let item = items.get(index);
        out.boolean(filter.contains(value, Hashes::of(item)));
        pace.advance(item.len() + filter.layers.len() * LOOKUP_BYTES).await;
    }
}

fn info(value: Option<&[u8]>, args: Args<'_>, out: &mut Encoder<'_>) -> Result<(), Failure> {
    if args.len() > 1 {
        return Err(CommandError::WrongArity { command: "bf.info" }.into());
    }
    let filter = Filter::read(value.ok_or(NOT_FOUND)?);
    let capacity = filter.layers.iter().map(|it| it.capacity).fold(0, u64::saturating_add);
    let size: u64 = filter.layers.iter().map(|it| REPORTED_LAYER_BYTES + it.bits / 8).sum();
    let properties = [
        ("CAPACITY", "Capacity", Some(capacity)),
        ("SIZE", "Size", Some(REPORTED_HEADER_BYTES + size)),
        ("FILTERS", "Number of filters", Some(filter.layers.len() as u64)),
        ("ITEMS", "Number of items inserted", Some(filter.elements)),
        ("EXPANSION", "Expansion rate", filter.is_scaling().then_some(filter.expansion.into())),
    ];
    let shown = match args.try_get(0) {
        None => &properties[..],
        Some(wanted) => {
            let found = properties.iter().find(|it| wanted.eq_ignore_ascii_case(it.0.as_bytes()));
            std::slice::from_ref(found.ok_or("Invalid information value")?)
        }
    };
    let has_names = args.is_empty() || out.is_resp3();
    if has_names {
        out.map(shown.len())
    } else {
        out.array(1)
    }
    for (_, name, number) in shown {
        if has_names {
            out.simple(name);
        }
        integer_or_null(number.map(signed), out);
    }
    Ok(())
}

fn describe_layers(filter: &Filter, out: &mut Encoder<'_>) {
    out.array(1 + filter.layers.len());
    out.bulk_str(&format!("size:{}", filter.elements));
    for &Layer { capacity, error, bits, elements, hashes, .. } in &filter.layers {
        let (bytes, error) = (bits / 8, format_significant(error, 6));
        out.bulk_str(&format!(
            "bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:64 capacity:{capacity} \
             size:{elements} ratio:{error}"
        ));
    }
}

fn scan_dump(value: &[u8], iterator: &[u8], out: &mut Encoder<'_>) -> Result<(), Failure> {
    let iterator = parse_i64(iterator).ok_or("Second argument must be numeric")?;
    let filter = Filter::read(value);
    out.array(2);
    if iterator == 0 {
        out.integer(1);
        out.bulk(&foreign::first_chunk(&filter));
        return Ok(());
    }
    let position = usize::try_from(iterator).ok().map(|iterator| iterator - 1);
    let rest = position.and_then(|it| foreign::rest_of_layer(&filter, it)).unwrap_or_default();
    let chunk = value[rest].chunks(CHUNK_BYTES_MAX).next().unwrap_or_default();
    out.integer(if chunk.is_empty() { 0 } else { iterator + chunk.len() as i64 });
    out.bulk(chunk);
    Ok(())
}

async fn load_chunk(request: &Request<'_>, out: &mut Encoder<'_>) -> Result<Outcome, Failure> {
    let iterator = parse_i64(request.args.get(0)).ok_or("ERR Second argument must be numeric")?;
    let chunk = request.args.get(1);
    out.ok();
    let Some(value) = request.value else {
        if iterator != 1 {
            return Err(NOT_FOUND.into());
        }
        let filter = foreign::from_first_chunk(chunk).map_err(|error| match error {
            RestoreError::Corrupt => BAD_DATA.into(),
            other => Failure::from(other),
        })?;
        return Ok(Outcome::Splice(
            Draft::new(filter, request.value_len_max)?.take_splices().await,
        ));
    };
    let end = usize::try_from(iterator).ok().filter(|end| *end >= chunk.len().max(1));
    let rest = (end.ok_or(BAD_DATA)? - chunk.len())
        .checked_sub(1)
        .and_then(|position| foreign::rest_of_layer(&Filter::read(value), position))
        .ok_or("ERR invalid offset - no link found")?;
    if chunk.len() > rest.len() {
        return Err("ERR invalid chunk - Too big for current filter".into());
    }
    let mut splices = Splices::default();
    splices.push(rest.start..rest.start + chunk.len(), chunk);
    Ok(Outcome::Splice(splices))
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
