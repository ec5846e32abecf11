//! The content of a result, as `RETURN` asks for it.

use velodrome_data::{Failure, JsonValue};
use velodrome_protocol::resp::{Encoder, Proto, format_significant};

use crate::document::Document;
use crate::query::{Content, Property, Query, Returned};
use crate::work::Work;

/// The digits of a distance in a reply, as in Redis.
const DISTANCE_DIGITS: usize = 12;

/// Encodes the fields of a document in the client's protocol.
pub(crate) async fn encode(
    query: &Query,
    document: &Document<'_>,
    proto: Proto,
    work: &mut Work,
) -> Result<Vec<u8>, Failure> {
    let Content::Values { named, is_whole } = &query.content else { return Ok(Vec::new()) };
    let mut fields = Fields { query, document, count: 0, bytes: Vec::new() };
    for (name, returned) in named {
        let len = fields.bytes.len();
        fields.add(name, returned, proto, work).await?;
        document.budget.check(fields.bytes.len())?;
        work.spend(fields.bytes.len() - len).await;
    }
    if *is_whole {
        fields.add_whole(named, proto);
        work.add(document.len());
    }
    let mut encoded = Vec::new();
    let mut out = Encoder::new(&mut encoded, proto);
    out.map(fields.count);
    out.encoded(&fields.bytes);
    Ok(encoded)
}

/// The names and values of one result.
struct Fields<'a> {
    query: &'a Query,
    document: &'a Document<'a>,
    count: usize,
    bytes: Vec<u8>,
}

impl Fields<'_> {
    /// Adds a value, if the document has it.
    async fn add(
        &mut self,
        name: &[u8],
        returned: &Returned,
        proto: Proto,
        work: &mut Work,
    ) -> Result<(), Failure> {
        let (schema, document) = (&self.query.schema, self.document);
        let location = match returned {
            Returned::Property(Property::Distance(at)) => {
                work.add(document.len());
                if let Some(distance) = self.query.probes[*at].distance(schema, document) {
                    let text = match distance.is_finite() {
                        true => format_significant(distance.into(), DISTANCE_DIGITS),
                        false => distance.to_string(),
                    };
                    self.begin(name, proto).bulk_str(&text);
                }
                return Ok(());
            }
            Returned::Property(Property::Field(at)) => &schema.fields[*at].location,
            Returned::Other(location) => location,
        };
        work.add(document.lookup_ns(location));
        match document.hash() {
            Some(hash) => {
                let row = hash.get(&location.identifier);
                row.into_iter().for_each(|row| self.begin(name, proto).bulk(row.value));
            }
            None => self.add_json(name, &document.matches(location).await?, proto),
        }
        Ok(())
    }

    /// Adds the whole document, apart from fields with names that were added before.
    fn add_whole(&mut self, named: &[(Vec<u8>, Returned)], proto: Proto) {
        let Some(hash) = self.document.hash() else {
            return self.add_json(b"$", &[self.document.json()], proto);
        };
        for row in hash.rows().filter(|row| named.iter().all(|(name, _)| name != row.name)) {
            self.begin(row.name, proto).bulk(row.value);
        }
    }

    fn add_json(&mut self, name: &[u8], matches: &[JsonValue<'_>], proto: Proto) {
        let Some(first) = matches.first() else { return };
        let returns_array = self.query.returns_arrays;
        let mut out = self.begin(name, proto);
        match first.text() {
            _ if returns_array => {
                let texts: Vec<_> = matches.iter().map(|it| it.text()).collect();
                out.bulk(&[b"[", &texts.join(&b',')[..], b"]"].concat());
            }
            _ if let Some(string) = first.string() => out.bulk(&string),
            b"null" => out.null(),
            b"true" => out.bulk(b"1"),
            b"false" => out.bulk(b"0"),
            text => out.bulk(text.strip_suffix(b".0").unwrap_or(text)),
        }
    }

    fn begin(&mut self, name: &[u8], proto: Proto) -> Encoder<'_> {
        self.count += 1;
        let mut out = Encoder::new(&mut self.bytes, proto);
        out.bulk(name);
        out
    }
}
