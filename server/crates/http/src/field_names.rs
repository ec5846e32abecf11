//! Rejects a field of a body or a query that was meant to have an effect, and would have none.
//!
//! Other unknown fields are ignored, because the clients of other caches send some.

use serde::Deserializer;
use serde::de::{DeserializeOwned, Error as _, Visitor};
use velodrome_config::distance;

use crate::problem::Problem;
use crate::text::folded;

/// What other APIs call a TTL or an expiry time, folded.
const TTL_PREFIXES: [&str; 3] = ["ttl", "expir", "maxage"];
const TTL_NAMES: [&str; 3] = ["ex", "px", "exptime"];

/// The fields of a struct; none for another type.
pub(crate) fn of<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut known: &[&str] = &[];
    let _ = T::deserialize(FieldNames(&mut known));
    known
}

/// Rejects an unknown name that is a misspelling of a missing one, or stands in for a missing TTL.
pub(crate) fn check(known: &[&str], given: &[&str]) -> Result<(), Problem> {
    let lacks_ttl = known.contains(&"ttl") && !given.iter().any(|it| ["ttl", "ttlMs"].contains(it));
    for name in given.iter().filter(|name| !known.contains(name)) {
        let mut missing = known.iter().filter(|known| !given.contains(known));
        let right = missing.find(|right| is_misspelt(name, right));
        if let Some(right) = right.or_else(|| (lacks_ttl && means_ttl(name)).then_some(&"ttl")) {
            return Err(Problem::bad_request(format!("Unknown field '{name}': use '{right}'")));
        }
    }
    Ok(())
}

/// Whether this is a name for a TTL, ours or not.
fn means_ttl(name: &str) -> bool {
    let name = folded(name);
    TTL_NAMES.contains(&&*name) || TTL_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether `name` is a likely misspelling of `right`: different case or separators, one edit, or two
/// transposed letters.
fn is_misspelt(name: &str, right: &str) -> bool {
    let letters = |text: &str| {
        let mut letters = text.as_bytes().to_vec();
        letters.sort_unstable();
        letters
    };
    let (name, right) = (folded(name), folded(right));
    let distance = if name.len().abs_diff(right.len()) > 1 { 9 } else { distance(&name, &right) };
    name.len() > 2 && (distance <= 1 || distance == 2 && letters(&name) == letters(&right))
}

/// A deserializer that only records a struct's field names.
struct FieldNames<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldNames<'_> {
    type Error = serde::de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(Self::Error::custom("there is nothing to read"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
