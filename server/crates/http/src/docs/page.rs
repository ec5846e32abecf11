//! Renders the `/docs` page, which uses no JavaScript.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::docs::curl::Curl;
use crate::docs::route::Route;
use crate::docs::schema::Field;

const STYLE: &str = include_str!("page.css");
/// The order of the groups. Any others follow.
const GROUPS: [&str; 5] = ["Keys", "Commands", "Metrics", "Node", "Cluster"];

/// The Content-Security-Policy: it allows only the page's inline style.
pub(super) fn policy() -> String {
    let style = BASE64_STANDARD.encode(Sha256::digest(STYLE));
    format!("default-src 'none'; style-src 'sha256-{style}'; frame-ancestors 'none'")
}

pub(super) fn html(api: &Value, curl: &Curl) -> String {
    let mut routes: Vec<_> = Route::all(api).collect();
    let rank = |group| GROUPS.iter().position(|known| *known == group).unwrap_or(GROUPS.len());
    routes.sort_by_key(|route| (rank(route.group()), route.group()));
    let (mut links, mut sections) = (String::new(), String::new());
    for group in routes.chunk_by(|one, other| one.group() == other.group()) {
        let name = group[0].group();
        let id = name.to_ascii_lowercase().replace(' ', "-");
        links += &format!("<a href=#{id}>{name}</a>");
        sections += &format!("<h2 id={id}>{name}</h2>");
        sections.extend(group.iter().map(|route| section(route, curl)));
    }
    let description_html = prose(text(&api["info"]["description"]));
    format!(
        "<!doctype html><html lang=en><meta charset=utf-8>\
         <meta name=viewport content=\"width=device-width\"><title>Velodrome: HTTP API</title>\
         <style>{STYLE}</style><main><h1>HTTP API</h1><p>{description_html}</p>\
         <p>Click a curl line to select it. Replace placeholders such as NAME and ID with your own values. \
         <a href=/openapi.json>openapi.json</a> also describes the responses, and the \
         <a href=/ui/>dashboard</a> shows live metrics.</p>\
         <nav>{links}</nav>{sections}</main></html>"
    )
}

fn section(route: &Route<'_>, curl: &Curl) -> String {
    let Route { method, path, operation, .. } = route;
    let id = text(&operation["operationId"]);
    let [summary, details] = ["summary", "description"].map(|part| prose(text(&operation[part])));
    let line = escaped(&curl.line(route));
    let [in_path, in_query, in_header] =
        ["path", "query", "header"].map(|location| list(location, &route.parameters(location)));
    let in_body = body(route);
    format!(
        "<section id={id}><div><h3><a href=#{id}><b>{method}</b> {path}</a></h3>\
         <p>{summary} {details}</p></div>\
         <div><pre>{line}</pre>{in_path}{in_body}{in_query}{in_header}</div></section>\n"
    )
}

/// Renders the request body's fields, or its type if it has no fields.
fn body(route: &Route<'_>) -> String {
    let Some(body) = route.body() else { return String::new() };
    let mut fields = body.fields();
    fields.sort_by_key(|field| !field.is_required);
    if !fields.is_empty() {
        return list("body", &fields);
    }
    let description_html = prose(text(&route.operation["requestBody"]["description"]));
    format!("<h4>body</h4><p><i>{}</i> {description_html}</p>", escaped(&body.type_name()))
}

fn list(location: &str, fields: &[Field<'_>]) -> String {
    if fields.is_empty() {
        return String::new();
    }
    let row = |Field { name, is_required, schema }: &Field<'_>| {
        let required = if *is_required { ", required" } else { "" };
        let (kind, description_html) = (escaped(&schema.type_name()), prose(schema.description()));
        format!("<dt>{name}</dt><dd><i>{kind}{required}</i> {description_html}</dd>")
    };
    format!("<h4>{location}</h4><dl>{}</dl>", fields.iter().map(row).collect::<String>())
}

fn text(json: &Value) -> &str {
    json.as_str().unwrap_or_default()
}

/// Escapes text for HTML and renders backtick spans as code.
fn prose(text: &str) -> String {
    let part = |(at, part)| match at % 2 {
        0 => escaped(part),
        _ => format!("<code>{}</code>", escaped(part)),
    };
    text.split('`').enumerate().map(part).collect()
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
