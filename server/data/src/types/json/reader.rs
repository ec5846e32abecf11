//! Stored documents for code outside this type.

use std::borrow::Cow;

use velodrome_collections::steps::complete;

use super::Json;
use super::bound::Reach;
use super::meter::Meter;
use super::node::Node;
use super::path::Path;
use super::string::unquote;
use crate::types::PackedType;
use crate::{Budget, Failure, ResultLimit};

/// A parsed JSONPath.
#[derive(Debug)]
pub struct JsonPath {
    path: Path,
    is_plain: bool,
}

/// A value in a stored document, as its canonical text.
#[derive(Clone, Copy, Debug)]
pub struct JsonValue<'a>(&'a [u8]);

impl JsonPath {
    /// Parses a path, which may be a legacy one.
    ///
    /// # Errors
    /// The error to send to the client.
    pub fn parse(text: &[u8]) -> Result<Self, Failure> {
        Ok(Self { path: Path::parse(text)?, is_plain: Reach::of(text) == Reach::One(1) })
    }

    /// Whether it takes one pass over a document at most.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.is_plain
    }

    /// The matches in a document.
    ///
    /// # Errors
    /// If the path visits the document too many times, or has too many matches.
    pub async fn select<'a>(
        &self,
        document: JsonValue<'a>,
        budget: Budget,
    ) -> Result<Vec<JsonValue<'a>>, Failure> {
        let (meter, mut values) = (&mut Meter::new(document.0.len(), budget), Vec::new());
        for node in self.path.select(document.0, meter).await? {
            values.push(JsonValue(node.bytes(meter).await?));
        }
        Ok(values)
    }
}

impl<'a> JsonValue<'a> {
    /// The type tag of documents.
    pub const TAG: u8 = Json::TAG;

    /// The root of a document. The text must be the value of an item with [`JsonValue::TAG`].
    #[must_use]
    pub fn root(text: &'a [u8]) -> Self {
        Self(text)
    }

    /// Its text, as `JSON.GET` returns it.
    #[must_use]
    pub fn text(self) -> &'a [u8] {
        self.0
    }

    /// Its characters, if it is a string.
    #[must_use]
    pub fn string(self) -> Option<Cow<'a, [u8]>> {
        self.0.starts_with(b"\"").then(|| complete(unquote(self.0, &mut self.meter())).ok())?
    }

    /// Its elements, if it is an array.
    #[must_use]
    pub fn elements(self) -> Option<Vec<Self>> {
        self.0.starts_with(b"[").then_some(())?;
        complete(async {
            let (mut children, meter) = (Node::root(self.0).children(), &mut self.meter());
            let mut elements = Vec::new();
            while let Some(child) = children.next(meter).await.ok()? {
                elements.push(Self(child.bytes(meter).await.ok()?));
            }
            Some(elements)
        })
    }

    fn meter(self) -> Meter {
        Meter::new(self.0.len(), ResultLimit::default().budget())
    }
}
