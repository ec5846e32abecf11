//! The definitions of search indexes. No command returns one, so it is rebuilt from `FT.INFO`.
//!
//! Options that Velodrome lacks are rebuilt too: the node alone decides what it supports, and its
//! error names the option.

use velodrome_monitoring::names::printable;
use velodrome_protocol::resp::Value;

use super::failover::is_transient;
use crate::connection::{Connection, NOPERM_PREFIX, RequestError, strings_of};

type Words = Vec<Vec<u8>>;

const UNKNOWN_LAYOUT: &str = "the source's FT.INFO does not describe it as Redis 8 does";

pub(super) struct Index {
    pub(super) name: Vec<u8>,
    /// The arguments of `FT.CREATE` after the name, or why they are unknown.
    pub(super) definition: Result<Words, String>,
}

/// What became of the indexes of an import or a restore.
#[derive(Default)]
pub(super) struct IndexTally {
    pub(super) lines: String,
    pub(super) has_failure: bool,
}

impl Index {
    /// The indexes of a server; none if it has no search commands.
    pub(super) fn read_all(connection: &mut Connection) -> Result<Vec<Self>, RequestError> {
        let names = rejection_apart(index_names(connection))?.unwrap_or_else(|rejection| {
            if rejection.starts_with(NOPERM_PREFIX) {
                eprintln!("This user may not run FT._LIST, so search indexes are left out.");
            }
            Vec::new()
        });
        let read = |name: Vec<u8>| {
            let info = connection.call_with(&[&b"FT.INFO"[..], &name], |it| Some(definition(it)));
            let definition = rejection_apart(info)?.and_then(|it| it.ok_or(UNKNOWN_LAYOUT.into()));
            Ok(Self { name, definition })
        };
        names.into_iter().map(read).collect()
    }

    /// Creates it unless its name is taken. Database 0 must be selected.
    pub(super) fn create(
        &self,
        connection: &mut Connection,
        tally: &mut IndexTally,
    ) -> Result<(), RequestError> {
        let outcome = index_names(connection).and_then(|names| {
            if names.contains(&self.name) {
                return Ok("already exists on the node, and was left as it is");
            }
            let definition = self.definition.clone().map_err(RequestError::Rejected)?;
            let request = [vec![b"FT.CREATE".to_vec(), self.name.clone()], definition].concat();
            connection.call_with(&request, |_| Some("created"))
        });
        let outcome = rejection_apart(outcome)?;
        tally.has_failure |= outcome.is_err();
        let text = outcome.map_or_else(|reason| format!("not created: {reason}"), str::to_owned);
        tally.lines += &format!("Search index '{}' {text}.\n", printable(&self.name));
        Ok(())
    }
}

pub(super) fn index_names(connection: &mut Connection) -> Result<Words, RequestError> {
    connection.call_with(&["FT._LIST"], strings_of)
}

/// Separates a rejection, which concerns only this request, from a failover or a lost connection.
fn rejection_apart<T>(reply: Result<T, RequestError>) -> Result<Result<T, String>, RequestError> {
    match reply {
        Err(error) if is_transient(&error) => Err(error),
        Err(RequestError::Rejected(text)) => {
            Ok(Err(printable(text.trim_start_matches("ERR ").as_bytes())))
        }
        reply => reply.map(Ok),
    }
}

/// Rebuilds a definition from the RESP2 reply to `FT.INFO`.
fn definition(info: &Value<'_>) -> Option<Words> {
    let (rule, mut words) = (info.field("index_definition")?, Words::new());
    for pair in rule.items().as_chunks::<2>().0 {
        let (option, value) = match (pair[0].as_bytes()?, word(&pair[1]).as_deref()) {
            (b"prefixes", _) => ("PREFIX", counted(strings_of(&pair[1])?)),
            // The defaults that some releases report.
            (b"default_language", Some(b"english"))
            | (b"language_field", Some(b"__language"))
            | (b"score_field", Some(b"__score"))
            | (b"payload_field", Some(b"__payload"))
            | (b"indexes_all", Some(b"false")) => continue,
            (b"key_type", value) => ("ON", vec![value?.into()]),
            (b"default_score", value) => ("SCORE", vec![value?.into()]),
            (b"default_language", value) => ("LANGUAGE", vec![value?.into()]),
            (b"indexes_all", _) => ("INDEXALL", vec!["ENABLE".into()]),
            (other, value) => (str::from_utf8(other).ok()?, vec![value?.into()]),
        };
        words.extend([vec![option.to_ascii_uppercase().into()], value].concat());
    }
    // Redis omits a score of 0.
    if rule.field("default_score").is_none() {
        words.extend(["SCORE".into(), "0".into()]);
    }
    words.extend(strings_of(info.field("index_options")?)?);
    if let Some(list) = info.field("stopwords_list") {
        words.extend([vec!["STOPWORDS".into()], counted(strings_of(list)?)].concat());
    }
    words.push("SCHEMA".into());
    let is_json = rule.field("key_type")?.as_bytes()? == b"JSON";
    for attribute in info.field("attributes")?.items() {
        words.extend(field(attribute, is_json)?);
    }
    Some(words)
}

/// One field of the schema.
fn field(attribute: &Value<'_>, is_json: bool) -> Option<Words> {
    let items: Words = attribute.items().iter().map(word).collect::<Option<_>>()?;
    let items: Vec<&[u8]> = items.iter().map(Vec::as_slice).collect();
    let [b"identifier", identifier, b"attribute", name, b"type", kind, ref options @ ..] =
        items[..]
    else {
        return None;
    };
    let owned = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect::<Words>();
    let options = match (kind, options) {
        (b"VECTOR", [b"algorithm", algorithm, b"data_type", rest @ ..]) => {
            // Flags such as INDEXMISSING follow the parameters.
            let is_flag = |word: &&&[u8]| word.starts_with(b"INDEX");
            let (values, flags) = rest.split_at(rest.len() - rest.iter().filter(is_flag).count());
            let parameters = counted([owned(&[b"TYPE"]), owned(values)].concat());
            [owned(&[algorithm]), parameters, owned(flags)].concat()
        }
        (b"VECTOR", _) => return None,
        // No separator is the default for JSON, and cannot be asked for.
        (b"TAG", [b"SEPARATOR", b"", flags @ ..]) if is_json => owned(flags),
        _ => owned(options),
    };
    Some([owned(&[identifier, b"AS", name, kind]), options].concat())
}

fn word(value: &Value<'_>) -> Option<Vec<u8>> {
    let number = value.as_count().map(|number| number.to_string().into_bytes());
    number.or_else(|| value.as_bytes().map(<[u8]>::to_vec))
}

/// The words, preceded by their number.
fn counted(words: Words) -> Words {
    [vec![words.len().to_string().into_bytes()], words].concat()
}
