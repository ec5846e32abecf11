//! The content of a result, as `RETURN` asks for it.

use velodrome_commands::{Failure, JsonValue};
use velodrome_protocol::resp::{Encoder, Proto, format_significant};

use crate::document::Document;
use crate::limits::CLAUSE_NS;
use crate::query::{Content, Property, Query, Returned};
use crate::work::Work;

/// The digits of a distance in a reply, as in Redis.
const DISTANCE_DIGITS: usize = 12;
/// The most that the encoding adds to a name and its value.
const HEADERS_BYTES_MAX: usize = 32;

/// Encodes the fields of a document in the client's protocol.
pub(crate) async fn encode(
    query: &Query,
    document: &Document<'_>,
    proto: Proto,
    work: &mut Work,
) -> Result<Vec<u8>, Failure> {
    let Some(Content { named, is_whole }) = &query.content else { return Ok(Vec::new()) };
    let mut fields = Fields { query, document, proto, work, count: 0, bytes: Vec::new() };
    for (name, returned) in named {
        fields.add(name, returned).await?;
        document.budget.check(fields.bytes.len())?;
    }
    if *is_whole {
        fields.add_whole(named).await;
    }
    let mut encoded = Vec::new();
    Encoder::new(&mut encoded, proto).map(fields.count);
    fields.work.copy(&fields.bytes, &mut encoded).await;
    Ok(encoded)
}

/// The names and values of one result.
struct Fields<'a> {
    query: &'a Query,
    document: &'a Document<'a>,
    proto: Proto,
    work: &'a mut Work,
    count: usize,
    bytes: Vec<u8>,
}

impl Fields<'_> {
    /// Adds a value, if the document has it.
    async fn add(&mut self, name: &[u8], returned: &Returned) -> Result<(), Failure> {
        let (schema, document) = (&self.query.schema, self.document);
        let location = match returned {
            Returned::Property(Property::Distance(at)) => {
                let probe = &self.query.probes[*at];
                if let Some(distance) = probe.distance(schema, document, self.work).await {
                    let text = match distance.is_finite() {
                        true => format_significant(distance.into(), DISTANCE_DIGITS),
                        false => distance.to_string(),
                    };
                    self.begin(name).bulk_str(&text);
                }
                return Ok(());
            }
            Returned::Property(Property::Field(at)) => &schema.fields[*at].location,
            Returned::Other(location) => location,
        };
        if schema.is_json {
            let matches = document.matches(location, self.work).await?;
            self.add_json(name, &matches).await;
        } else if let Some(value) = document.get(location, self.work) {
            self.add_bulk(name, value).await;
        }
        Ok(())
    }

    /// Adds the whole document, apart from fields with names that were added before.
    async fn add_whole(&mut self, named: &[(Vec<u8>, Returned)]) {
        let Some(hash) = self.document.hash() else {
            return self.add_json(b"$", &[self.document.json()]).await;
        };
        self.bytes.reserve(self.document.len() + hash.len() as usize * HEADERS_BYTES_MAX);
        for row in hash.rows() {
            if named.iter().all(|(name, _)| name != row.name) {
                self.add_bulk(row.name, row.value).await;
            }
        }
    }

    async fn add_json(&mut self, name: &[u8], matches: &[JsonValue<'_>]) {
        let Some(first) = matches.first() else { return };
        if self.query.returns_arrays {
            let len = 1 + matches.iter().map(|it| it.text().len() + 1).sum::<usize>();
            self.begin(name).bulk_header(len);
            self.bytes.reserve(len + HEADERS_BYTES_MAX);
            for (at, value) in matches.iter().enumerate() {
                self.bytes.push(if at == 0 { b'[' } else { b',' });
                self.work.copy(value.text(), &mut self.bytes).await;
            }
            self.bytes.push(b']');
            return self.encoder().bulk_end();
        }
        match (first.string(self.work.ns_mut()).await, first.text()) {
            (Some(string), _) => self.add_bulk(name, &string).await,
            (_, b"null") => self.begin(name).null(),
            (_, b"true") => self.begin(name).bulk(b"1"),
            (_, b"false") => self.begin(name).bulk(b"0"),
            (_, text) => self.add_bulk(name, text.strip_suffix(b".0").unwrap_or(text)).await,
        }
    }

    async fn add_bulk(&mut self, name: &[u8], value: &[u8]) {
        self.begin(name).bulk_header(value.len());
        self.work.copy(value, &mut self.bytes).await;
        self.encoder().bulk_end();
        self.work.spend(CLAUSE_NS + name.len()).await;
    }

    fn begin(&mut self, name: &[u8]) -> Encoder<'_> {
        self.count += 1;
        let mut out = self.encoder();
        out.bulk(name);
        out
    }

    fn encoder(&mut self) -> Encoder<'_> {
        Encoder::new(&mut self.bytes, self.proto)
    }
}
