//! Derives a readable type, a field list and an example from a JSON Schema.

use serde_json::{Value, json};

/// Bounds recursive schemas. Anything nested deeper is treated as any JSON.
const DEPTH_MAX: usize = 8;
/// The key used in all examples.
const KEY: &str = "visits";

#[derive(Clone, Copy)]
pub(super) struct Schema<'a> {
    /// The whole OpenAPI document, for resolving `$ref`.
    api: &'a Value,
    json: &'a Value,
    depth: usize,
}

/// A field of an object, or a parameter.
pub(super) struct Field<'a> {
    pub(super) name: &'a str,
    pub(super) is_required: bool,
    pub(super) schema: Schema<'a>,
}

impl<'a> Schema<'a> {
    /// `json` is a schema, or an object with a `schema` field such as a parameter or a body.
    pub(super) fn new(api: &'a Value, json: &'a Value) -> Self {
        Self { api, json, depth: 0 }
    }

    pub(super) fn description(self) -> &'a str {
        self.get("description").as_str().unwrap_or_default()
    }

    /// The type: `string`, `array of integer`, `number or string`.
    pub(super) fn type_name(self) -> String {
        let values = elements(self.get("enum")).map(Value::to_string);
        let choices: Vec<_> = values.chain(self.choices().map(Self::type_name)).collect();
        match (self.kind(), self.get("minimum"), self.get("maximum")) {
            _ if !choices.is_empty() => choices.join(" or "),
            ("array", ..) => format!("array of {}", self.inner(self.get("items")).type_name()),
            (kind, Value::Number(min), Value::Number(max)) => {
                format!("{kind}, {min} to {max}")
            }
            (kind, ..) => kind.to_owned(),
        }
    }

    pub(super) fn fields(self) -> Vec<Field<'a>> {
        let own = members(self.get("properties")).map(|(name, json)| Field {
            name,
            is_required: elements(self.get("required")).any(|required| required == name),
            schema: self.inner(json),
        });
        let flattened = elements(self.get("allOf")).flat_map(|part| self.inner(part).fields());
        own.chain(flattened).collect()
    }

    /// Returns the declared example, or generates one for the type. A string becomes `name` in upper
    /// case.
    pub(super) fn example(self, name: &str) -> Value {
        if let Some(given) = self.given_example().or(self.get("enum").get(0)) {
            return given.clone();
        }
        match self.kind() {
            "string" if name == "key" => KEY.into(),
            "string" => name.to_ascii_uppercase().into(),
            "integer" | "number" => self.get("minimum").as_u64().unwrap_or(1).max(1).into(),
            "boolean" => true.into(),
            "array" => json!([self.inner(self.get("items")).example(name.trim_end_matches('s'))]),
            _ => match self.choices().next() {
                Some(first) => first.example(name),
                None => self.fields().iter().filter_map(Field::example).collect(),
            },
        }
    }

    fn given_example(self) -> Option<&'a Value> {
        [self.get("example"), &self.get("examples")[0]].into_iter().find(|it| !it.is_null())
    }

    fn kind(self) -> &'a str {
        let kind = self.get("type");
        kind.as_str().or(kind[0].as_str()).unwrap_or("any JSON")
    }

    /// The `oneOf` alternatives, except `null`, which only marks the value as optional.
    fn choices(self) -> impl Iterator<Item = Self> {
        let choices = elements(self.get("oneOf")).filter(|choice| choice["type"] != "null");
        choices.map(move |choice| self.inner(choice))
    }

    /// Looks up a keyword in this schema, then in the schemas that it refers to or wraps.
    fn get(self, keyword: &str) -> &'a Value {
        let mut layers = std::iter::successors(Some(self.json), |json| {
            match (json["$ref"].as_str(), json["oneOf"].as_array().map(Vec::as_slice)) {
                (Some(target), _) => self.api.pointer(target.trim_start_matches('#')),
                (_, Some([optional, null])) if null["type"] == "null" => Some(optional),
                _ => json.get("schema"),
            }
        })
        .take(DEPTH_MAX);
        layers.find_map(|json| json.get(keyword)).unwrap_or(&Value::Null)
    }

    fn inner(self, json: &'a Value) -> Self {
        let json = if self.depth < DEPTH_MAX { json } else { &Value::Null };
        Self { json, depth: self.depth + 1, ..self }
    }
}

impl Field<'_> {
    /// The field's name and example value, if it is required or declares an example.
    pub(super) fn example(&self) -> Option<(&str, Value)> {
        let is_shown = self.is_required || self.schema.given_example().is_some();
        is_shown.then(|| (self.name, self.schema.example(self.name)))
    }
}

/// The elements of an array; none if it is missing.
pub(super) fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// The members of an object; none if it is missing.
pub(super) fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_include_required_fields_and_declared_examples() {
        let api = json!({ "Span": { "oneOf": [{ "type": "number" }, { "type": "string" }] } });
        let body = json!({ "required": ["keys", "mode", "size"], "properties": {
            "cursor": { "type": ["string", "null"] },
            "keys": { "type": "array", "items": { "type": "string" } },
            "mode": { "type": "string", "enum": ["a", "b"] },
            "size": { "type": "integer", "minimum": 2, "maximum": 9 },
            "ttl": { "oneOf": [{ "$ref": "#/Span" }, { "type": "null" }], "examples": [60] },
        }});
        let body = Schema::new(&api, &body);
        assert_eq!(body.example(""), json!({ "keys": [KEY], "mode": "a", "size": 2, "ttl": 60 }));
        let types: Vec<_> = body.fields().iter().map(|field| field.schema.type_name()).collect();
        assert_eq!(
            types,
            ["string", "array of string", r#""a" or "b""#, "integer, 2 to 9", "number or string"]
        );
    }

    #[test]
    fn recursive_schemas_terminate() {
        let api = json!({ "Tree": { "type": "array", "items": { "$ref": "#/Tree" } } });
        let tree = Schema::new(&api, &api["Tree"]);
        assert!(tree.example("").is_array() && tree.type_name().ends_with("any JSON"));
    }
}
