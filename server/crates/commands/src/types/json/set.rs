//! The writes that put a value at a path: `JSON.SET`, `JSON.MSET` and `JSON.MERGE`.

use velodrome_protocol::command::CommandError;
use velodrome_protocol::resp::Encoder;

use super::canonical::Canonical;
use super::change::Change;
use super::edits::{Edits, outermost};
use super::meter::Meter;
use super::node::Kind;
use super::path::{Path, Target};
use super::precision::Precision;
use super::{check_format, wrong_arity};
use crate::Failure;
use crate::types::{Outcome, Request};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    /// `NX`
    Missing,
    /// `XX`
    Existing,
}

pub(super) async fn run(
    request: &Request<'_>,
    out: &mut Encoder<'_>,
    meter: &mut Meter,
) -> Result<Outcome, Failure> {
    let (condition, precision) = options(request)?;
    let mut value = Canonical::parse(request.args.get(1), meter).await?;
    if let Some(precision) = precision {
        value.text = precision.round_arrays(&value.text, meter).await?;
    }
    let (path, merges) = (request.args.get(0), request.name == "json.merge");
    let outcome = match (request.value, Path::is_root(path), condition) {
        (None, _, Condition::Existing) | (Some(_), true, Condition::Missing) => Outcome::Unchanged,
        (None, false, _) => return Err("ERR new objects must be created at the root".into()),
        (Some(document), is_root, _) if merges || !is_root => {
            put(request, document, value, condition, meter).await?
        }
        _ => Outcome::Store(value.text),
    };
    match outcome {
        Outcome::Unchanged if request.name != "json.mset" => out.null(),
        _ => out.ok(),
    }
    Ok(outcome)
}

fn options(request: &Request<'_>) -> Result<(Condition, Option<Precision>), Failure> {
    let (mut condition, mut precision) = (Condition::Always, None);
    let (is_set, mut args) = (request.name == "json.set", request.args.slice(2).iter());
    while let Some(arg) = args.next() {
        let is = |word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
        let mut value = || args.next().ok_or_else(|| wrong_arity(request));
        if is_set && condition == Condition::Always && (is("NX") || is("XX")) {
            condition = if is("NX") { Condition::Missing } else { Condition::Existing };
        } else if is_set && is("FPHA") {
            precision = Some(Precision::parse(value()?).ok_or("ERR invalid FPHA type")?);
        } else if is("FORMAT") {
            check_format(value()?)?;
        } else {
            return Err(CommandError::Syntax.into());
        }
    }
    Ok((condition, precision))
}

/// Replaces or patches the matches in an existing document. Without any, it adds a member.
async fn put(
    request: &Request<'_>,
    document: &[u8],
    value: Canonical,
    condition: Condition,
    meter: &mut Meter,
) -> Result<Outcome, Failure> {
    let (path, mut edits) = (Path::parse(request.args.get(0))?, Edits::new(request));
    let matches = path.select(document, meter).await?;
    let exists = !matches.is_empty();
    if request.name == "json.merge" && exists {
        Change::Merge(value).apply_to_all(&matches, None, &mut edits, meter).await?;
    } else if condition == Condition::Existing || (exists && condition == Condition::Always) {
        edits.expect(matches.len(), value.text.len());
        for (node, range) in outermost(matches, meter).await? {
            value.check_depth(node.depth())?;
            edits.replace(range, &value.text, meter).await?;
        }
    } else {
        match path.into_target() {
            Target::Ambiguous => return Err("Err wrong static path".into()),
            _ if exists => {}
            Target::Element => return Err("ERR array index out of range".into()),
            Target::Member(parent, name) => {
                let parent = parent.select(document, meter).await?.pop();
                if let Some(object) = parent.filter(|it| it.kind() == Kind::Object) {
                    value.check_depth(object.depth() + 1)?;
                    let range = object.range(meter).await?;
                    let comma: &[u8] = if range.len() == b"{}".len() { b"" } else { b"," };
                    edits.insert(range.end - 1, &[comma, &name, b":", &value.text], meter).await?;
                }
            }
        }
    }
    Ok(edits.into_outcome())
}
