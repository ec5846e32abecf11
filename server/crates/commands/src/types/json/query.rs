//! The reads that reply with one answer for each match, such as its type or its length.

use velodrome_protocol::resp::Encoder;

use super::canonical::Canonical;
use super::compare::{Numbers, equal};
use super::get::write_bulk;
use super::meter::Meter;
use super::node::{Kind, Node, take_token};
use super::number::Number;
use super::path::{Path, position};
use super::string::unquote;
use super::{NO_KEY, NO_PATH, NOT_A_STRING, NOT_AN_ARRAY, integer, path_or_root, wrong_arity};
use crate::Failure;
use crate::types::Request;

/// The time to write an element of a reply, and the most that one other than a string takes.
const ELEMENT_NS: usize = 20;
const ELEMENT_BYTES: usize = 64;

const NOT_AN_OBJECT: &str = "ERR Path does not exist or not an object";

#[derive(Debug)]
pub(super) enum Query {
    Type,
    Resp,
    Memory,
    StringLen,
    ArrayLen,
    ObjectLen,
    Names,
    /// The index of the first equal element from `start` to before `end`, where 0 means no end.
    Find {
        value: Canonical,
        start: i64,
        end: i64,
    },
}

impl Query {
    /// `JSON.ARRINDEX`.
    pub(super) async fn find(request: &Request<'_>, meter: &mut Meter) -> Result<Self, Failure> {
        let args = request.args;
        let value = Canonical::parse(args.get(1), meter).await.map_err(|it| format!("ERR {it}"))?;
        let bound = |at| args.try_get(at).map_or(Ok(0), integer);
        let (start, end) = (bound(2)?, bound(3)?);
        if args.len() > 4 {
            Err(wrong_arity(request))
        } else {
            Ok(Self::Find { value, start, end })
        }
    }

    pub(super) async fn run(
        &self,
        request: &Request<'_>,
        out: &mut Encoder<'_>,
        meter: &mut Meter,
    ) -> Result<(), Failure> {
        let path = path_or_root(request.args);
        let is_legacy = Path::is_legacy(path);
        if matches!(self, Self::Type) && out.is_resp3() {
            out.array(1);
        }
        let Some(document) = request.value else { return self.write_no_key(is_legacy, out) };
        let matches = Path::parse(path)?.select(document, meter).await?;
        if is_legacy {
            let Some(node) = matches.first() else { return self.write_no_match(out) };
            self.check_kind(*node)?;
            return self.write(*node, out, meter).await;
        }
        out.array(matches.len());
        let start = out.written_len();
        for node in matches {
            meter.budget.check((out.written_len() - start).saturating_sub(document.len()))?;
            meter.advance(ELEMENT_NS).await?;
            meter.reserve(out.bytes(), ELEMENT_BYTES).await;
            match self.check_kind(node) {
                Ok(()) => self.write(node, out, meter).await?,
                Err(_) => out.null(),
            }
        }
        Ok(())
    }

    fn write_no_key(&self, is_legacy: bool, out: &mut Encoder<'_>) -> Result<(), Failure> {
        match (self, is_legacy) {
            (Self::Find { .. }, _) => return Err(NO_PATH.into()),
            (Self::Memory, true) => out.integer(0),
            (Self::Memory, false) => out.array(0),
            (Self::Type | Self::Resp, _) | (_, true) => out.null(),
            (Self::ObjectLen, false) => return Err(NOT_AN_OBJECT.into()),
            (_, false) => return Err(NO_KEY.into()),
        }
        Ok(())
    }

    /// The reply to a legacy path without a match.
    fn write_no_match(&self, out: &mut Encoder<'_>) -> Result<(), Failure> {
        match self {
            Self::Type | Self::ObjectLen | Self::Names => out.null(),
            _ => return Err(NO_PATH.into()),
        }
        Ok(())
    }

    /// The error of a legacy path whose match is of the wrong kind.
    fn check_kind(&self, node: Node<'_>) -> Result<(), &'static str> {
        let (kind, error) = match self {
            Self::Type | Self::Resp | Self::Memory => return Ok(()),
            Self::StringLen => (Kind::String, NOT_A_STRING),
            Self::ArrayLen => (Kind::Array, NOT_AN_ARRAY),
            Self::Names => (Kind::Object, NOT_AN_OBJECT),
            Self::ObjectLen => {
                (Kind::Object, "WRONGTYPE wrong type of path value - expected object")
            }
            Self::Find { .. } => {
                (Kind::Array, "WRONGTYPE wrong type of path value - expected array")
            }
        };
        if node.kind() == kind { Ok(()) } else { Err(error) }
    }

    async fn write(
        &self,
        node: Node<'_>,
        out: &mut Encoder<'_>,
        meter: &mut Meter,
    ) -> Result<(), Failure> {
        match *self {
            Self::Type => out.bulk_str(type_name(node, meter).await?),
            Self::Resp => write_as_resp(node.bytes(meter).await?, out, meter).await?,
            Self::Memory => out.integer(node.bytes(meter).await?.len() as i64),
            Self::StringLen => {
                out.integer(unquote(node.bytes(meter).await?, meter).await?.len() as i64);
            }
            Self::ArrayLen | Self::ObjectLen => out.integer(node.count(meter).await?.0 as i64),
            Self::Names => {
                out.array(node.count(meter).await?.0);
                let mut members = node.children();
                while let Some(member) = members.next(meter).await? {
                    write_bulk(&unquote(member.name(), meter).await?, out, meter).await;
                }
            }
            Self::Find { ref value, start, end } => {
                let index = find(node, value.root(), (start, end), meter).await?;
                out.integer(index.map_or(-1, |index| index as i64));
            }
        }
        Ok(())
    }
}

async fn type_name(node: Node<'_>, meter: &mut Meter) -> Result<&'static str, Failure> {
    Ok(match node.kind() {
        Kind::Null => "null",
        Kind::Boolean => "boolean",
        Kind::Number => match Number::of(node.bytes(meter).await?) {
            Number::Integer(_) => "integer",
            Number::Double(_) => "number",
        },
        Kind::String => "string",
        Kind::Array => "array",
        Kind::Object => "object",
    })
}

async fn find(
    array: Node<'_>,
    value: Node<'_>,
    (start, end): (i64, i64),
    meter: &mut Meter,
) -> Result<Option<usize>, Failure> {
    let (len, _) = array.count(meter).await?;
    // As in Redis, a start beyond the array stands for its last element.
    let start = position(start, len).min(len.saturating_sub(1));
    let end = if end == 0 { len } else { position(end, len).min(len) };
    let mut elements = array.children();
    for index in start..end {
        let skipped = if index == start { start } else { 0 };
        let element = elements.nth(skipped, meter).await?.expect("it was counted");
        if equal(element, value, Numbers::ByTypeAndValue, meter).await? {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

/// An array or an object becomes an array that begins with `[` or `{`.
async fn write_as_resp(
    mut text: &[u8],
    out: &mut Encoder<'_>,
    meter: &mut Meter,
) -> Result<(), Failure> {
    loop {
        let node = Node::root(text);
        let Some(token) = take_token(&mut text, meter).await? else { return Ok(()) };
        meter.advance(ELEMENT_NS).await?;
        meter.reserve(out.bytes(), ELEMENT_BYTES).await;
        match token[0] {
            b',' | b':' | b']' | b'}' => {}
            b'[' => {
                out.array(1 + node.count(meter).await?.0);
                out.simple("[");
            }
            b'{' => {
                out.array(1 + 2 * node.count(meter).await?.0);
                out.simple("{");
            }
            b'"' => write_bulk(&unquote(token, meter).await?, out, meter).await,
            b't' => out.simple("true"),
            b'f' => out.simple("false"),
            b'n' => out.null(),
            _ => write_number(Number::of(token), out),
        }
    }
}

pub(super) fn write_number(number: Number, out: &mut Encoder<'_>) {
    match number.as_i64() {
        Some(integer) => out.integer(integer),
        None => out.double(number.as_f64()),
    }
}
