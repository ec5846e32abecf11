//! The definition of an index: which keys it covers, and their fields.

use velodrome_collections::Kind;
use velodrome_commands::{Failure, JsonPath, JsonValue};
use velodrome_ring::indexes::Definition;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::arguments::{Arguments, quoted, unsupported};
use crate::limits::{DEFINITION_BYTES_MAX, DIMENSIONS_MAX, FIELDS_MAX};
use crate::text::StopWords;
use crate::vector::Metric;

const CREATE: &str = "FT.CREATE";

/// The parsed arguments of `FT.CREATE`.
#[derive(Debug)]
pub struct Schema {
    pub(crate) is_json: bool,
    /// Never empty. The empty prefix covers all keys.
    pub(crate) prefixes: Vec<Vec<u8>>,
    /// Only reported: nothing is ranked.
    pub(crate) score: f64,
    pub(crate) stop_words: StopWords,
    pub(crate) fields: Vec<Field>,
}

#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) location: Location,
    /// Its name in queries.
    pub(crate) name: Vec<u8>,
    pub(crate) kind: FieldKind,
    /// Its options without a value, in the order of [`FLAGS`].
    pub(crate) flags: Vec<&'static str>,
}

/// Where a document has a value: a field of a hash, or the matches of a path.
#[derive(Debug)]
pub(crate) struct Location {
    pub(crate) identifier: Vec<u8>,
    pub(crate) path: Option<JsonPath>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum FieldKind {
    Tag { separator: Option<u8>, is_case_sensitive: bool },
    Numeric,
    Text { weight: f64 },
    Vector { dimensions: usize, metric: Metric, hnsw: Option<Hnsw> },
}

/// The tuning of a graph index. It is only reported, because every search is exact.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hnsw {
    pub(crate) m: usize,
    pub(crate) ef_construction: usize,
    pub(crate) ef_runtime: usize,
}

/// The flags of fields in the order of `FT.INFO`, each with the types that take it.
const FLAGS: [(&str, &[&str]); 5] = [
    ("CASESENSITIVE", &["TAG"]),
    ("SORTABLE", &["TAG", "NUMERIC", "TEXT"]),
    ("UNF", &["TAG", "NUMERIC", "TEXT"]),
    ("NOSTEM", &["TEXT"]),
    ("WITHSUFFIXTRIE", &["TAG", "TEXT"]),
];
/// Redis's other options of fields, which would otherwise be taken for the next field's name.
const UNSUPPORTED_FLAGS: [&str; 4] = ["NOINDEX", "INDEXMISSING", "INDEXEMPTY", "PHONETIC"];

/// Identifies an index together with its definition, equally on all nodes.
#[must_use]
pub fn fingerprint(name: &[u8], definition: &Definition) -> [u8; 8] {
    let add = |hash, word: &Vec<u8>| xxh3_64_with_seed(word, hash);
    definition.iter().fold(xxh3_64_with_seed(name, 0), add).to_le_bytes()
}

impl Schema {
    /// Parses the arguments of `FT.CREATE`.
    ///
    /// # Errors
    /// The error to send to the client.
    pub fn parse<'a>(
        name: &[u8],
        definition: impl Iterator<Item = &'a [u8]> + Clone + 'a,
    ) -> Result<Self, Failure> {
        let lens = definition.clone().take(DEFINITION_BYTES_MAX).map(|word| word.len() + 1);
        if name.len() + lens.sum::<usize>() >= DEFINITION_BYTES_MAX {
            let max = DEFINITION_BYTES_MAX >> 10;
            return Err(format!("ERR the definition of an index is limited to {max} KiB").into());
        }
        let mut args = Arguments::new(definition);
        let mut schema = Self::parse_options(&mut args)?;
        while let Some(identifier) = args.next() {
            let field = Field::parse(identifier, schema.is_json, &mut args)?;
            if schema.field(&field.name).is_some() {
                let name = quoted(&field.name);
                return Err(format!("ERR Duplicate field in schema - {name}").into());
            }
            if schema.fields.len() == FIELDS_MAX {
                return Err(format!("ERR an index has at most {FIELDS_MAX} fields").into());
            }
            schema.fields.push(field);
        }
        match schema.fields.is_empty() {
            true => Err("ERR SCHEMA needs at least one field".into()),
            false => Ok(schema),
        }
    }

    /// Parses a stored definition.
    ///
    /// # Errors
    /// If a later release has stored one with options that this one lacks.
    pub fn of(name: &[u8], definition: &Definition) -> Result<Self, Failure> {
        Self::parse(name, definition.iter().map(Vec::as_slice))
    }

    /// The prefixes of its keys. The empty one covers all keys.
    #[must_use]
    pub fn prefixes(&self) -> &[Vec<u8>] {
        &self.prefixes
    }

    #[inline]
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The type tag of its documents.
    pub(crate) fn tag(&self) -> u8 {
        if self.is_json { JsonValue::TAG } else { Kind::Hash.tag() }
    }

    /// The number of the field with this name.
    pub(crate) fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    /// Parses everything up to `SCHEMA`.
    fn parse_options(args: &mut Arguments<'_>) -> Result<Self, Failure> {
        let (stop_words, prefixes, fields) = Default::default();
        let mut schema = Self { is_json: false, prefixes, score: 1.0, stop_words, fields };
        loop {
            match &*args.keyword().ok_or("ERR No schema found: add SCHEMA and the fields")? {
                "SCHEMA" => break,
                "ON" => match args.keyword().as_deref() {
                    Some("HASH") => schema.is_json = false,
                    Some("JSON") => schema.is_json = true,
                    _ => return Err("ERR ON needs HASH or JSON".into()),
                },
                "PREFIX" => {
                    let prefixes = args.list("PREFIX", DEFINITION_BYTES_MAX)?;
                    schema.prefixes = prefixes.into_iter().map(<[u8]>::to_vec).collect();
                }
                "SCORE" => schema.score = args.number("SCORE")?,
                "STOPWORDS" => {
                    let words = args.list("STOPWORDS", DEFINITION_BYTES_MAX)?;
                    schema.stop_words = StopWords::custom(&words);
                }
                other => return Err(unsupported(CREATE, &format!("the option {other}"))),
            }
        }
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Vec::new());
        }
        Ok(schema)
    }
}

impl Field {
    fn parse(identifier: &[u8], is_json: bool, args: &mut Arguments<'_>) -> Result<Self, Failure> {
        let name = if args.accept("AS") { args.value("AS")? } else { identifier };
        let mut kind = match args.keyword().as_deref() {
            Some("TAG") => {
                FieldKind::Tag { separator: (!is_json).then_some(b','), is_case_sensitive: false }
            }
            Some("NUMERIC") => FieldKind::Numeric,
            Some("TEXT") => FieldKind::Text { weight: 1.0 },
            Some("VECTOR") => FieldKind::parse_vector(args)?,
            Some(other) => {
                let feature = format!("the type {other} of field '{}'", quoted(name));
                return Err(unsupported(CREATE, &feature));
            }
            None => return Err(format!("ERR Field '{}' has no type", quoted(name)).into()),
        };
        let mut given = kind.parse_options(args)?;
        // As Redis reports it: these values are never normalised for sorting.
        let is_raw = is_json || kind.name() == "NUMERIC" || given.contains(&"CASESENSITIVE");
        given.extend((is_raw && given.contains(&"SORTABLE")).then_some("UNF"));
        let flags = FLAGS.iter().map(|it| it.0).filter(|flag| given.contains(flag)).collect();
        Ok(Self { location: Location::parse(identifier, is_json)?, name: name.into(), kind, flags })
    }

    /// Whether `SORTBY` ignores the case of its values.
    pub(crate) fn sorts_in_lower_case(&self) -> bool {
        self.flags.contains(&"SORTABLE") && !self.flags.contains(&"UNF")
    }
}

impl Location {
    pub(crate) fn parse(identifier: &[u8], is_json: bool) -> Result<Self, Failure> {
        let path = is_json.then(|| JsonPath::parse(identifier)).transpose()?;
        Ok(Self { identifier: identifier.into(), path })
    }
}

impl FieldKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tag { .. } => "TAG",
            Self::Numeric => "NUMERIC",
            Self::Text { .. } => "TEXT",
            Self::Vector { .. } => "VECTOR",
        }
    }

    /// Parses the options that follow a field's type, and returns its flags.
    fn parse_options(&mut self, args: &mut Arguments<'_>) -> Result<Vec<&'static str>, Failure> {
        let (mut flags, name) = (Vec::new(), self.name());
        loop {
            if let Self::Tag { separator, .. } = self
                && args.accept("SEPARATOR")
            {
                let &[byte] = args.value("SEPARATOR")? else {
                    return Err("ERR SEPARATOR needs a single character".into());
                };
                *separator = Some(byte);
            } else if let Self::Text { weight } = self
                && args.accept("WEIGHT")
            {
                *weight = args.number("WEIGHT")?;
            } else if let Some(it) =
                FLAGS.iter().find(|it| it.1.contains(&name) && args.accept(it.0))
            {
                flags.push(it.0);
            } else if let Some(flag) = UNSUPPORTED_FLAGS.iter().find(|flag| args.accept(flag)) {
                return Err(unsupported(CREATE, &format!("the option {flag}")));
            } else {
                break;
            }
        }
        if let Self::Tag { is_case_sensitive, .. } = self {
            *is_case_sensitive = flags.contains(&"CASESENSITIVE");
        }
        Ok(flags)
    }

    fn parse_vector(args: &mut Arguments<'_>) -> Result<Self, Failure> {
        let mut hnsw = match &*args.keyword().ok_or("ERR VECTOR needs FLAT or HNSW")? {
            "FLAT" => None,
            "HNSW" => Some(Hnsw { m: 16, ef_construction: 200, ef_runtime: 10 }),
            other => return Err(unsupported(CREATE, &format!("the algorithm {other}"))),
        };
        let mut args = Arguments::new(args.list("VECTOR", DEFINITION_BYTES_MAX)?.into_iter());
        let (mut has_type, mut dimensions, mut metric) = (false, None, None);
        while let Some(option) = args.keyword() {
            match (&*option, &mut hnsw) {
                ("TYPE", _) => match &*args.keyword().ok_or("ERR TYPE needs FLOAT32")? {
                    "FLOAT32" => has_type = true,
                    other => return Err(unsupported(CREATE, &format!("vectors of TYPE {other}"))),
                },
                ("DIM", _) => dimensions = Some(args.count("DIM")?),
                ("DISTANCE_METRIC", _) => {
                    let named = args.keyword().and_then(|name| Metric::named(&name));
                    metric = Some(named.ok_or("ERR DISTANCE_METRIC needs COSINE, IP or L2")?);
                }
                ("INITIAL_CAP" | "BLOCK_SIZE", _) => _ = args.count(&option)?,
                ("M", Some(hnsw)) => hnsw.m = args.count(&option)?,
                ("EF_CONSTRUCTION", Some(hnsw)) => hnsw.ef_construction = args.count(&option)?,
                ("EF_RUNTIME", Some(hnsw)) => hnsw.ef_runtime = args.count(&option)?,
                ("EPSILON", Some(_)) => _ = args.number(&option)?,
                _ => return Err(unsupported(CREATE, &format!("the vector option {option}"))),
            }
        }
        match (has_type, dimensions, metric) {
            (true, Some(dimensions @ 1..=DIMENSIONS_MAX), Some(metric)) => {
                Ok(Self::Vector { dimensions, metric, hnsw })
            }
            (true, Some(_), Some(_)) => {
                Err(format!("ERR DIM must be 1 to {DIMENSIONS_MAX}").into())
            }
            _ => Err("ERR a VECTOR field needs TYPE, DIM and DISTANCE_METRIC".into()),
        }
    }
}
