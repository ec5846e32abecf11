//! The parts of the OpenAPI document that are common to all handlers.

use axum::http::StatusCode;
use utoipa::openapi::path::Operation;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, Info, OpenApi, PathItem, Ref, RefOr, ResponseBuilder};

const ABOUT: &str = "The HTTP API of a node. Any node serves requests for the whole cluster. If authentication is \
 enabled, send the password or an API key as `Authorization: Bearer PASSWORD`. Routes that \
 read or write keys accept `?db=3` to select a database other than 0, but `/flush` empties \
 all databases. Errors are JSON objects whose `detail` gives the cause and the fix.";

pub(super) fn complete(description: &mut OpenApi) {
    description.info = Info::new("Velodrome", env!("CARGO_PKG_VERSION"));
    description.info.description = Some(ABOUT.to_owned());
    add_password(description);
    complete_operations(description);
}

/// Declares bearer authentication for generated clients. It is optional, because a node may have no
/// password.
fn add_password(description: &mut OpenApi) {
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    description.components.get_or_insert_default().add_security_scheme("password", bearer);
    let password = SecurityRequirement::new("password", Vec::<String>::new());
    description.security = Some(vec![password, SecurityRequirement::default()]);
}

/// Assigns operation IDs and adds the error responses.
fn complete_operations(description: &mut OpenApi) {
    const PROBLEM: &str = "application/problem+json";
    let problem = Content::new(Some(Ref::from_schema_name("Problem")));
    let any = ResponseBuilder::new()
        .description("An error, with its cause and fix")
        .content(PROBLEM, problem.clone())
        .build();
    let problem = RefOr::T(problem);
    for (path, item) in &mut description.paths.paths {
        for (method, operation) in operations(item) {
            // Handler names are not unique, so derive the ID from the method and path.
            let args = path.split(|ch: char| !ch.is_ascii_alphanumeric());
            let args = args.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_");
            operation.operation_id = Some(format!("{}_{args}", method.to_ascii_lowercase()));
            for (status, response) in &mut operation.responses.responses {
                let RefOr::T(response) = response else { continue };
                if response.content.values().any(|content| *content == problem) {
                    response.content = [(PROBLEM.to_owned(), problem.clone())].into();
                }
                // OpenAPI requires a description, and client generators enforce that.
                if response.description.is_empty() {
                    let status = StatusCode::from_bytes(status.as_bytes()).ok();
                    let reason = status.and_then(|status| status.canonical_reason());
                    response.description = reason.unwrap_or("Response").to_owned();
                }
            }
            operation.responses.responses.insert("default".into(), any.clone().into());
        }
    }
}

fn operations(item: &mut PathItem) -> impl Iterator<Item = (&'static str, &mut Operation)> {
    [
        ("GET", &mut item.get),
        ("POST", &mut item.post),
        ("PUT", &mut item.put),
        ("PATCH", &mut item.patch),
        ("DELETE", &mut item.delete),
    ]
    .into_iter()
    .filter_map(|(method, operation)| Some((method, operation.as_mut()?)))
}
