//! Writes the responses that carry values. A value is copied once, whereas serde would first put it in a tree,
//! and then escape it byte by byte.

use std::io::{self, Write};
use std::sync::LazyLock;

use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use base64::Engine as _;
use serde::{Serialize, Serializer};
use serde_json::ser::Formatter;
use velodrome_commands::json_text::quote;

/// Stands for a [`Placeholder`]. JSON has this byte only as an escape.
const GAP: u8 = 0;
/// Room for what surrounds the values.
const ENVELOPE_BYTES: usize = 256;

cfg_select! {
    any(target_arch = "x86_64", target_arch = "aarch64") => {
        pub(crate) static BASE64: LazyLock<base64::engine::Simd> =
            LazyLock::new(|| base64::engine::Simd::standard(base64::engine::general_purpose::PAD));
    }
    _ => {
        pub(crate) static BASE64: LazyLock<base64::engine::GeneralPurpose> =
            LazyLock::new(|| base64::engine::general_purpose::STANDARD);
    }
}

/// JSON text that is being written.
pub(crate) struct JsonWriter(Vec<u8>);

/// Stands for a value in the body that [`JsonWriter::filled`] gets.
pub(crate) struct Placeholder;

impl JsonWriter {
    /// A writer for values of about this length in all.
    pub(crate) fn new(values_len: usize) -> Self {
        Self(Vec::with_capacity(values_len + ENVELOPE_BYTES))
    }

    /// A writer for replies of this length in all, which Base64 or escapes lengthen.
    pub(crate) fn for_replies(encoded_len: usize) -> Self {
        Self::new(encoded_len + encoded_len / 3)
    }

    /// Writes a body, and lets `fill` write each of its placeholders in turn.
    pub(crate) fn filled(&mut self, body: &impl Serialize, mut fill: impl FnMut(&mut Self)) {
        struct Gaps;

        impl Formatter for Gaps {
            fn write_byte_array<W: Write + ?Sized>(
                &mut self,
                to: &mut W,
                _: &[u8],
            ) -> io::Result<()> {
                to.write_all(&[GAP])
            }
        }

        let mut outline = Vec::with_capacity(ENVELOPE_BYTES);
        // Writing to memory cannot fail.
        _ = body.serialize(&mut serde_json::Serializer::with_formatter(&mut outline, Gaps));
        for (index, part) in outline.split(|byte| *byte == GAP).enumerate() {
            if index > 0 {
                fill(self);
            }
            self.raw(part);
        }
    }

    /// Writes what is JSON already.
    pub(crate) fn raw(&mut self, json: impl AsRef<[u8]>) {
        self.0.extend_from_slice(json.as_ref());
    }

    pub(crate) fn number(&mut self, number: impl Into<serde_json::Number>) {
        // Writing to memory cannot fail.
        _ = serde_json::to_writer(&mut self.0, &number.into());
    }

    pub(crate) fn string(&mut self, text: &str) {
        quote(text.as_bytes(), &mut self.0);
    }

    /// Writes a string in which U+FFFD replaces what is not UTF-8.
    pub(crate) fn lossy(&mut self, bytes: &[u8]) {
        // This check is faster than that of the conversion.
        match str::from_utf8(bytes) {
            Ok(text) => self.string(text),
            Err(_) => self.string(&String::from_utf8_lossy(bytes)),
        }
    }

    /// Writes a string of Base64.
    pub(crate) fn base64(&mut self, bytes: &[u8]) {
        let start = self.0.len() + 1;
        self.0.resize(start + bytes.len().div_ceil(3) * 4 + 1, b'"');
        // There is room between the quotes.
        _ = BASE64.encode_slice(bytes, &mut self.0[start..]);
    }

    pub(crate) fn array<T>(
        &mut self,
        elements: impl IntoIterator<Item = T>,
        write: impl FnMut(&mut Self, T),
    ) {
        self.raw("[");
        self.separated(elements, write);
        self.raw("]");
    }

    pub(crate) fn object<T>(
        &mut self,
        members: impl IntoIterator<Item = (impl AsRef<str>, T)>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        self.raw("{");
        self.separated(members, |json, (name, value)| {
            json.string(name.as_ref());
            json.raw(":");
            write(json, value);
        });
        self.raw("}");
    }

    /// Writes an object with one member.
    pub(crate) fn labelled(&mut self, name: &str, mut write: impl FnMut(&mut Self)) {
        self.object([(name, ())], |json, ()| write(json));
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    pub(crate) fn into_response(self) -> Response {
        let mut response = Response::new(Body::from(self.0));
        let kind = HeaderValue::from_static("application/json");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        response
    }

    fn separated<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        for (index, item) in items.into_iter().enumerate() {
            if index > 0 {
                self.raw(",");
            }
            write(self, item);
        }
    }
}

impl Serialize for Placeholder {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(b"")
    }
}

/// What a test writes, as text.
#[cfg(test)]
pub(crate) fn written(write: impl FnOnce(&mut JsonWriter)) -> String {
    let mut json = JsonWriter::new(0);
    write(&mut json);
    String::from_utf8(json.into_bytes()).expect("JSON is UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_placeholders_are_filled() {
        let body = ("\0", Placeholder, [Placeholder]);
        let text = written(|json| json.filled(&body, |json| json.lossy(b"\0\xff")));
        assert_eq!(text, "[\"\\u0000\",\"\\u0000\u{fffd}\",[\"\\u0000\u{fffd}\"]]");
    }

    #[test]
    fn base64_of_any_length_is_quoted() {
        for len in 0..200 {
            let bytes: Vec<u8> = (0..len).map(|it: u8| it.wrapping_mul(77)).collect();
            let expected = base64::prelude::BASE64_STANDARD.encode(&bytes);
            assert_eq!(written(|json| json.base64(&bytes)), format!("\"{expected}\""));
        }
    }
}
