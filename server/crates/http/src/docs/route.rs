//! One operation (method and path) of the OpenAPI document.

use serde_json::Value;

use crate::docs::schema::{Field, Schema, elements, members};

/// Listed in the order in which a new user would try them: write, read, delete.
const METHODS: [&str; 5] = ["PUT", "POST", "GET", "PATCH", "DELETE"];

pub(super) struct Route<'a> {
    pub(super) method: &'static str,
    pub(super) path: &'a str,
    pub(super) operation: &'a Value,
    api: &'a Value,
}

impl<'a> Route<'a> {
    pub(super) fn all(api: &'a Value) -> impl Iterator<Item = Self> {
        members(&api["paths"]).flat_map(move |(path, item)| {
            METHODS.into_iter().filter_map(move |method| {
                Some(Self { method, path, operation: item.get(method.to_ascii_lowercase())?, api })
            })
        })
    }

    pub(super) fn group(&self) -> &'a str {
        self.operation["tags"][0].as_str().unwrap_or("Others")
    }

    /// `location` is `path`, `query` or `header`.
    pub(super) fn parameters(&self, location: &str) -> Vec<Field<'a>> {
        let field = |parameter: &'a Value| Field {
            name: parameter["name"].as_str().unwrap_or_default(),
            is_required: parameter["required"] == true,
            schema: Schema::new(self.api, parameter),
        };
        elements(&self.operation["parameters"])
            .filter(|it| it["in"] == location)
            .map(field)
            .collect()
    }

    pub(super) fn body(&self) -> Option<Schema<'a>> {
        let content = self.operation["requestBody"]["content"].get("application/json")?;
        Some(Schema::new(self.api, content))
    }

    pub(super) fn is_stream(&self) -> bool {
        self.operation["responses"]["200"]["content"].get("text/event-stream").is_some()
    }
}
