//! JSON documents: `JSON.*`, with the replies of Redis 8.8.
//!
//! There is no tree. A document is stored as its *canonical text*, which `JSON.GET` returns as it is:
//!
//! - no white space, and at most [`JSON_DEPTH_MAX`](crate::limits::JSON_DEPTH_MAX) levels;
//! - members in the order in which they were added, each name once;
//! - numbers and strings in one spelling (`number.rs`, `json_text/quoting.rs`), so equal names have equal bytes.
//!
//! All input passes `canonical.rs`, and all other code trusts the text. A path is evaluated by
//! skipping over it in blocks (`node.rs`), so it takes time in proportion to the text before its match.
//! A read copies the matches, and a write turns them into splices (`edits.rs`). Every loop counts its work
//! on the command's `Meter`.

mod bound;
mod canonical;
mod change;
mod compare;
mod delete;
mod edits;
mod get;
mod merge;
mod meter;
mod node;
mod number;
mod path;
mod precision;
mod query;
mod rdb;
pub(super) mod reader;
mod set;
mod string;
#[cfg(test)]
mod tests;
mod update;

use std::pin::Pin;

use velodrome_protocol::command::CommandError;
use velodrome_protocol::resp::{Args, Encoder, parse_i64};

use self::bound::Reach;
use self::meter::Meter;
use self::query::Query;
use super::{Outcome, PackedType, Request};
use crate::limits::PACKED_SHORT_BYTES_MAX;
use crate::{Failure, IS_JSON};

const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";
const NO_PATH: &str = "ERR Path does not exist";
const NOT_AN_ARRAY: &str = "ERR Path does not exist or not an array";
const NOT_A_STRING: &str = "WRONGTYPE wrong type of path value - expected string";

/// The future of a function that calls itself.
type Recursive<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + Send + 'a>>;

pub(super) const TYPE: PackedType = PackedType {
    tag: 9,
    name: "ReJSON-RL",
    module: ("ReJSON", 80800),
    rdb_versions: 2..=4,
    rdb_version: 3,
    client_flags: Some(IS_JSON),
    work_len: |name, args, value_len| bound::work_ns(name, args, value_len) / bound::BYTE_NS,
    wrong_type_error: |name| (name != "json.mget").then_some("Existing key has wrong Redis type"),
    events: |name| if name == "json.forget" { &["json.del"] } else { &[] },
    from_rdb: rdb::read,
    to_rdb: |value, to| to.string(value),
};

pub(super) async fn run(request: Request<'_>, out: &mut Encoder<'_>) -> Result<Outcome, Failure> {
    let Request { name, args, value, budget, .. } = request;
    if let ("json.get", Some(_), Some(send)) = (name, value, get::whole_document(args)) {
        return Ok(send);
    }
    let is_linear = |it: &&[u8]| {
        it.len() > PACKED_SHORT_BYTES_MAX && Reach::of_command(name, args) < Reach::Many
    };
    let len = value.filter(is_linear).map_or(0, <[u8]>::len) + args.lens().sum::<usize>();
    let (request, meter) = (&request, &mut Meter::new(len, budget));
    let query = match name {
        "json.get" => return get::get(request, out, meter).await.map(|()| Outcome::Unchanged),
        "json.mget" => {
            return get::mget(request, out, meter).await.map(|()| Outcome::Unchanged);
        }
        "json.set" | "json.mset" | "json.merge" => return set::run(request, out, meter).await,
        "json.del" | "json.forget" => return delete::delete(request, out, meter).await,
        "json.clear" => return delete::clear(request, out, meter).await,
        "json.type" => Query::Type,
        "json.resp" => Query::Resp,
        "json.debug|memory" => Query::Memory,
        "json.strlen" => Query::StringLen,
        "json.arrlen" => Query::ArrayLen,
        "json.objlen" => Query::ObjectLen,
        "json.objkeys" => Query::Names,
        "json.arrindex" => Query::find(request, meter).await?,
        _ => return update::run(request, out, meter).await,
    };
    query.run(request, out, meter).await.map(|()| Outcome::Unchanged)
}

fn path_or_root(args: Args<'_>) -> &[u8] {
    args.try_get(0).unwrap_or(b".")
}

fn integer(arg: &[u8]) -> Result<i64, &'static str> {
    parse_i64(arg).ok_or("Couldn't parse as integer")
}

/// Checks the value of a `FORMAT` option.
fn check_format(format: &[u8]) -> Result<(), &'static str> {
    let is_text = format.eq_ignore_ascii_case(b"STRING") || format.eq_ignore_ascii_case(b"JSON");
    if is_text { Ok(()) } else { Err("ERR only FORMAT STRING is supported") }
}

fn wrong_arity(request: &Request<'_>) -> Failure {
    CommandError::WrongArity { command: request.name }.into()
}
