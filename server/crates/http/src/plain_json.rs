//! Deserialises a body that has been checked as a whole, without parsing the values that it carries.
//!
//! Arrays and objects are split at their commas, and serde_json reads the other tokens. Its errors are never
//! shown: whatever fails here is parsed again by serde_json alone, which knows the position and the reason.

use std::borrow::Cow;

use serde::Deserializer;
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{IntoDeserializer, Visitor};
use serde_json::{Error, Result};
use velodrome_commands::json_text::{child_ranges, compact_if_plain, string_len};

/// A newtype of this name is visited with the text of its value, as a string.
pub(crate) const VERBATIM: &str = "$velodrome::verbatim";

/// Well-formed JSON without white space, which any parser accepts.
pub(crate) struct PlainJson<'a>(Cow<'a, str>);

/// A value in it.
#[derive(Clone, Copy)]
pub(crate) struct PlainValue<'a>(&'a str);

impl<'a> PlainJson<'a> {
    /// `None` unless the text is such an array or object, apart from white space.
    pub(crate) fn of(text: &'a [u8]) -> Option<Self> {
        Some(Self(match compact_if_plain(text)? {
            Cow::Borrowed(text) => str::from_utf8(text).ok()?.into(),
            Cow::Owned(text) => String::from_utf8(text).ok()?.into(),
        }))
    }

    pub(crate) fn root(&self) -> PlainValue<'_> {
        PlainValue(&self.0)
    }
}

impl<'a> PlainValue<'a> {
    fn children(self) -> impl Iterator<Item = Self> {
        child_ranges(self.0.as_bytes()).into_iter().map(|range| Self(&self.0[range]))
    }

    /// The name and the value of each member.
    fn members(self) -> impl Iterator<Item = (Self, Self)> {
        self.children().filter_map(|Self(member)| {
            let (name, rest) = member.split_at(string_len(member.as_bytes())?);
            Some((Self(name), Self(rest.strip_prefix(':')?)))
        })
    }

    fn parser(self) -> serde_json::Deserializer<serde_json::de::StrRead<'a>> {
        serde_json::Deserializer::from_str(self.0)
    }
}

macro_rules! forward_to_parser {
    ($($method:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value> {
            self.parser().$method($($argument,)* visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for PlainValue<'de> {
    type Error = Error;

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.0.starts_with('[') {
            true => SeqDeserializer::new(self.children()).deserialize_any(visitor),
            false => self.parser().deserialize_seq(visitor),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.0.starts_with('{') {
            true => MapDeserializer::new(self.members()).deserialize_any(visitor),
            false => self.parser().deserialize_map(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_map(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.0 == "null" { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        match name {
            VERBATIM => visitor.visit_borrowed_str(self.0),
            _ => self.parser().deserialize_newtype_struct(name, visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    forward_to_parser! {
        deserialize_any() deserialize_bool() deserialize_char() deserialize_unit()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
        deserialize_f32() deserialize_f64()
        deserialize_str() deserialize_string() deserialize_identifier()
        deserialize_bytes() deserialize_byte_buf()
        deserialize_unit_struct(name: &'static str)
        deserialize_tuple(len: usize)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }
}

impl<'de> IntoDeserializer<'de, Error> for PlainValue<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;
    use crate::value::AnyJson;

    #[derive(Debug, Deserialize)]
    #[expect(dead_code, reason = "only its debug form is compared")]
    struct Body {
        value: Option<AnyJson>,
        count: Option<u8>,
        entries: Option<BTreeMap<String, AnyJson>>,
        commands: Option<Vec<Vec<AnyJson>>>,
        names: Option<Vec<String>>,
        tree: Option<serde_json::Value>,
    }

    #[test]
    fn a_body_is_read_as_by_the_parser() {
        let values = [
            "null",
            "7",
            "-1.50e3",
            r#""a, \"b\": [\u00e9\\""#,
            "[]",
            "{ }",
            r#"[ "a" , "]" ]"#,
            r#"[["SET", "k", {"a": [1, {}]}], [], [null]]"#,
            r#"{"b": 1, "a\":": [" "], "b": {"c": 2}}"#,
        ];
        let names = ["value", "count", "entries", "commands", "names", "tree", r"\u0076alue", "x"];
        for (name, value) in names.iter().flat_map(|name| values.map(|value| (name, value))) {
            for rest in ["", r#", "count": 1"#] {
                let text = format!(r#" {{"{name}" : {value}{rest}}} "#);
                let plain = PlainJson::of(text.as_bytes()).expect(&text);
                let [got, expected] =
                    [Body::deserialize(plain.root()), serde_json::from_str(&text)];
                assert_eq!(format!("{:?}", got.ok()), format!("{:?}", expected.ok()), "{text}");
            }
        }
        assert!(PlainJson::of(b"[\"\xff\"]").is_none() && PlainJson::of(b"[ \"\xff\"]").is_none());
    }
}
