//! The writes that change each match of one kind, and reply with a result for each.

use velodrome_collections::steps::for_each;
use velodrome_protocol::resp::Encoder;

use super::canonical::Canonical;
use super::change::{Change, Report};
use super::edits::Edits;
use super::get::write_bulk;
use super::meter::Meter;
use super::node::Kind;
use super::number::Number;
use super::path::Path;
use super::query::write_number;
use super::{NO_KEY, NOT_A_STRING, NOT_AN_ARRAY, integer, path_or_root, wrong_arity};
use crate::Failure;
use crate::memos::Memo;
use crate::types::{Outcome, Request};

pub(super) async fn run(
    request: &Request<'_>,
    out: &mut Encoder<'_>,
    meter: &mut Meter,
) -> Result<Outcome, Failure> {
    let Request { name, args, .. } = *request;
    let (kind, no_match) = match name {
        "json.toggle" => (Kind::Boolean, "ERR Path does not exist or not a bool"),
        "json.numincrby" | "json.nummultby" => {
            (Kind::Number, "ERR Path does not exist or does not contains a number")
        }
        "json.strappend" => (Kind::String, "ERR Path does not exist or not a string"),
        _ => (Kind::Array, NOT_AN_ARRAY),
    };
    // Redis looks at a number or a string only if there is a match to apply it to.
    let change = match parse(request, meter).await {
        Err(failure) if kind == Kind::Array => return Err(failure),
        parsed => parsed,
    };
    let path = if kind == Kind::String && args.len() == 1 { b"." } else { path_or_root(args) };
    let document = request.value.ok_or(NO_KEY)?;
    let matches = Path::parse(path)?.select(document, meter).await?;
    let mut edits = Edits::new(request);
    if let (&[array], Ok(Change::Insert { .. } | Change::Pop { .. })) = (&matches[..], &change)
        && array.kind() == Kind::Array
    {
        edits.array = Some(match request.memo {
            Some(Memo::Array(known)) if known.start == array.start() => known,
            _ => array.span(meter).await?,
        });
    }
    let reports = match change {
        Ok(change) => change.apply_to_all(&matches, Some(kind), &mut edits, meter).await?,
        Err(failure) if matches.iter().any(|node| node.kind() == kind) => return Err(failure),
        Err(_) => matches.iter().map(|_| Report::Skipped).collect(),
    };

    // In RESP3, numbers are an array even for a legacy path.
    if Path::is_legacy(path) && !(kind == Kind::Number && out.is_resp3()) {
        match reports.iter().rfind(|it| !matches!(it, Report::Skipped)).ok_or(no_match)? {
            Report::Boolean(is_set) => out.bulk_str(if *is_set { "true" } else { "false" }),
            Report::Number(number) => {
                let mut text = Vec::new();
                number.write(&mut text);
                out.bulk(&text);
            }
            report => write(report, out, meter).await?,
        }
    } else if kind == Kind::Number && !out.is_resp3() {
        write_bulk(&numbers_as_json(&reports).await, out, meter).await;
    } else {
        out.array(reports.len());
        for report in &reports {
            write(report, out, meter).await?;
        }
    }
    Ok(edits.into_outcome())
}

async fn parse(request: &Request<'_>, meter: &mut Meter) -> Result<Change, Failure> {
    let args = request.args;
    let with_code = |failure| format!("ERR {failure}");
    Ok(match request.name {
        "json.toggle" => Change::Toggle,
        name @ ("json.numincrby" | "json.nummultby") => {
            let operand = Canonical::parse(args.get(1), meter).await.map_err(with_code)?;
            if operand.root().kind() != Kind::Number {
                return Err("bad input number".into());
            }
            let operand = Number::of(&operand.text);
            if name == "json.numincrby" { Change::Add(operand) } else { Change::Multiply(operand) }
        }
        "json.strappend" => {
            let suffix = args.try_get(1).unwrap_or(args.get(0));
            let suffix = Canonical::parse(suffix, meter).await.map_err(with_code)?;
            if suffix.root().kind() != Kind::String {
                return Err(NOT_A_STRING.into());
            }
            Change::AppendText(suffix.text)
        }
        "json.arrappend" if args.len() == 1 => return Err(wrong_arity(request)),
        name @ ("json.arrappend" | "json.arrinsert") => {
            let index = (name == "json.arrinsert").then(|| integer(args.get(1))).transpose()?;
            let values = args.slice(1 + usize::from(index.is_some()));
            let elements = Canonical::array_of(values, meter).await?;
            Change::Insert { index, elements, count: values.len() }
        }
        "json.arrpop" => Change::Pop { index: args.try_get(1).map_or(Ok(-1), integer)? },
        "json.arrtrim" => {
            Change::Trim { start: integer(args.get(1))?, stop: integer(args.get(2))? }
        }
        name => unreachable!("{name} is no JSON command"),
    })
}

async fn write(report: &Report, out: &mut Encoder<'_>, meter: &mut Meter) -> Result<(), Failure> {
    match *report {
        Report::Skipped | Report::Nothing => out.null(),
        Report::Boolean(is_set) => out.integer(is_set.into()),
        Report::Len(len) => out.integer(len as i64),
        Report::Number(number) => write_number(number, out),
        Report::Removed(ref text) => write_bulk(text, out, meter).await,
    }
    Ok(meter.visit().await?)
}

async fn numbers_as_json(reports: &[Report]) -> Vec<u8> {
    let mut text = vec![b'['];
    for_each(reports.len(), reports.iter(), |report| {
        text.extend((text.len() > 1).then_some(b','));
        match report {
            Report::Number(number) => number.write(&mut text),
            _ => text.extend(b"null"),
        }
    })
    .await;
    text.push(b']');
    text
}
