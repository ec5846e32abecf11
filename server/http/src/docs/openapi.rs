//! The parts of the API's description that no single handler states.

use axum::http::StatusCode;
use utoipa::openapi::path::Operation;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, Info, OpenApi, PathItem, Ref, RefOr, ResponseBuilder};

const ABOUT: &str = "The HTTP API of a node. Any node answers for the whole cluster. Once there is a \
    password, send it or an API key as `Authorization: Bearer PASSWORD`. Routes that read or change \
    keys take `?db=3` for a database other than 0, but `/flush` empties all. Errors are \
    JSON with a `detail` that says what to do.";

pub(super) fn complete(description: &mut OpenApi) {
    description.info = Info::new("Velodrome", env!("CARGO_PKG_VERSION"));
    description.info.description = Some(ABOUT.to_owned());
    add_password(description);
    complete_operations(description);
}

/// Lets generated clients send a password. It is optional, as a node may have none.
fn add_password(description: &mut OpenApi) {
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    description.components.get_or_insert_default().add_security_scheme("password", bearer);
    let password = SecurityRequirement::new("password", Vec::<String>::new());
    description.security = Some(vec![password, SecurityRequirement::default()]);
}

/// Names the operations, and says what they answer if something is wrong.
fn complete_operations(description: &mut OpenApi) {
    const PROBLEM: &str = "application/problem+json";
    let problem = Content::new(Some(Ref::from_schema_name("Problem")));
    let any = ResponseBuilder::new()
        .description("What is wrong, and what to do")
        .content(PROBLEM, problem.clone())
        .build();
    let problem = RefOr::T(problem);
    for (path, item) in &mut description.paths.paths {
        for (method, operation) in operations(item) {
            // The names of handlers are not unique.
            let words = path.split(|letter: char| !letter.is_ascii_alphanumeric());
            let words = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_");
            operation.operation_id = Some(format!("{}_{words}", method.to_ascii_lowercase()));
            for (status, response) in &mut operation.responses.responses {
                let RefOr::T(response) = response else { continue };
                if response.content.values().any(|content| *content == problem) {
                    response.content = [(PROBLEM.to_owned(), problem.clone())].into();
                }
                // The standard demands a description, and generators of clients insist on it.
                if response.description.is_empty() {
                    let status = StatusCode::from_bytes(status.as_bytes()).ok();
                    let reason = status.and_then(|status| status.canonical_reason());
                    response.description = reason.unwrap_or("The answer").to_owned();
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
