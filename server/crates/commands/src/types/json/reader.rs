//! Stored documents for code outside this type.
//!
//! Whatever scans one pauses as commands do, and adds its estimated time since the last pause to `step_ns`.

use std::borrow::Cow;

use super::meter::{Meter, TooMuchWork};
use super::node::Node;
use super::path::Path;
use super::string::unquote;
use crate::{Budget, Failure, ResultLimit};

/// A parsed JSONPath.
#[derive(Debug)]
pub struct JsonPath(Path);

/// A value in a stored document, as its canonical text.
#[derive(Clone, Copy, Debug)]
pub struct JsonValue<'a>(&'a [u8]);

impl JsonPath {
    /// Parses a path, which may be a legacy one.
    ///
    /// # Errors
    /// The error to send to the client.
    pub fn parse(text: &[u8]) -> Result<Self, Failure> {
        Path::parse(text).map(Self)
    }

    /// The matches in a document.
    ///
    /// # Errors
    /// If the path visits the document too many times, or has too many matches.
    pub async fn select<'a>(
        &self,
        document: JsonValue<'a>,
        budget: Budget,
        step_ns: &mut usize,
    ) -> Result<Vec<JsonValue<'a>>, Failure> {
        let meter = &mut Meter::new(document.0.len(), budget);
        let select = async {
            let nodes = self.0.select(document.0, meter).await?;
            let mut values = Vec::with_capacity(nodes.len());
            for node in nodes {
                values.push(JsonValue(node.bytes(meter).await?));
            }
            Ok::<_, Failure>(values)
        };
        let values = select.await;
        *step_ns += meter.step_ns();
        values
    }
}

impl<'a> JsonValue<'a> {
    /// The type tag of documents.
    pub const TAG: u8 = super::TYPE.tag;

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
    pub async fn string(self, step_ns: &mut usize) -> Option<Cow<'a, [u8]>> {
        if !self.0.starts_with(b"\"") {
            return None;
        }
        let meter = &mut self.meter();
        let string = unquote(self.0, meter).await;
        *step_ns += meter.step_ns();
        string.ok()
    }

    /// Whether its elements pass a test if it is an array, and otherwise whether it does itself.
    pub async fn all_elements(
        self,
        mut test: impl FnMut(Self) -> bool,
        step_ns: &mut usize,
    ) -> bool {
        if !self.0.starts_with(b"[") {
            return test(self);
        }
        let (mut children, meter) = (Node::root(self.0).children(), &mut self.meter());
        let all = async {
            while let Some(child) = children.next(meter).await? {
                let end = children.end(meter).await?;
                if !test(Self(&self.0[child.start()..end])) {
                    return Ok(false);
                }
            }
            Ok::<_, TooMuchWork>(true)
        };
        let all_pass = all.await.is_ok_and(|it| it);
        *step_ns += meter.step_ns();
        all_pass
    }

    fn meter(self) -> Meter {
        Meter::new(self.0.len(), ResultLimit::default().budget())
    }
}
