//! Compare-and-set for the elements of collections and for JSON documents, for which there is no command.
//!
//! A script does it, but the caller needs only the permissions for the commands that it stands for.

use axum::Json;
use axum::http::StatusCode;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_protocol::resp::Value;

use crate::AppState;
use crate::body::JsonBody;
use crate::gateway::text;
use crate::problem::Problem;

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(edit))
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = EditKind)]
enum Kind {
    Field,
    Element,
    /// `new` is a marker that the list does not contain, because no command removes by index.
    RemoveElement,
    /// `old` is `1`.
    Member,
    Score,
    Document,
}

impl Kind {
    /// The command that reads the old value, those that the change stands for, and the change in Lua, which returns -1
    /// if it would merge two members.
    fn steps(self) -> (&'static str, &'static [&'static str], &'static str) {
        match self {
            Self::Field => {
                ("HGET", &["HSET"], "call('HSETEX', key, 'KEEPTTL', 'FIELDS', 1, name, new)")
            }
            Self::Element => ("LINDEX", &["LSET"], "call('LSET', key, name, new)"),
            Self::RemoveElement => (
                "LINDEX",
                &["LSET", "LREM"],
                "call('LSET', key, name, new) call('LREM', key, 1, new)",
            ),
            // Adds first: a set that becomes empty is deleted, and loses its TTL.
            Self::Member => (
                "SISMEMBER",
                &["SADD", "SREM"],
                "if new ~= name then \
                 if call('SADD', key, new) == 0 then return -1 end call('SREM', key, name) end",
            ),
            Self::Score => ("ZSCORE", &["ZADD"], "call('ZADD', key, new, name)"),
            Self::Document => ("JSON.GET", &["JSON.SET"], "call('JSON.SET', key, name, new)"),
        }
    }
}

/// All but `kind` are in Base64.
#[derive(Deserialize, ToSchema)]
struct Edit {
    kind: Kind,
    #[schema(example = "dXNlcjox")]
    key: String,
    /// The field, index, member or JSON path.
    #[schema(example = "bmFtZQ==")]
    name: String,
    #[schema(example = "QW5u")]
    old: String,
    #[schema(example = "Qm9i")]
    new: String,
}

#[derive(Serialize, ToSchema)]
struct Edited {
    /// False if the value was no longer `old`.
    changed: bool,
}

/// Changes one element of a collection, or a JSON document, unless another client has done so.
#[utoipa::path(post, path = "/keys/edit", tag = "Keys", request_body = Edit,
    responses((status = 200, body = Edited), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 409, body = Problem)))]
async fn edit(app: AppState, JsonBody(edit): JsonBody<Edit>) -> Result<Json<Edited>, Problem> {
    let decode =
        |text| BASE64_STANDARD.decode(text).map_err(|_| Problem::bad_request("Invalid Base64"));
    let [key, name, old, new] =
        [decode(edit.key)?, decode(edit.name)?, decode(edit.old)?, decode(edit.new)?];
    let (user, (read, writes, change)) = (&app.gateway.caller()?.user.name, edit.kind.steps());
    // As the caller, so that the edit counts against its rate limit.
    app.gateway.call(&[read.as_bytes(), &key, &name]).await?;
    for write in writes {
        let dry_run =
            [b"ACL", &b"DRYRUN"[..], user.as_bytes(), write.as_bytes(), &key, &name, &new];
        if let denial @ Value::Bulk(_) = app.gateway.call_unchecked(&dry_run).await?.value() {
            return Err(Problem::forbidden(text(Some(&denial))));
        }
    }
    let script = format!(
        "local call, key, name, old, new = redis.call, KEYS[1], unpack(ARGV) \
         local found = call('{read}', key, name) \
         if not found or tostring(found) ~= old then return 0 end {change} return 1"
    );
    let eval = [b"EVAL", script.as_bytes(), b"1", &key, &name, &old, &new];
    let reply = app.gateway.call_unchecked(&eval).await?;
    if matches!(reply.value(), Value::Integer(-1)) {
        return Err(Problem::new(StatusCode::CONFLICT, "The set already has this member"));
    }
    Ok(Json(Edited { changed: reply.value().as_count() == Some(1) }))
}
