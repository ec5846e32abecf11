//! Redis's parameters that tune its internals, above all its encodings. They have no effect here, but
//! provisioning scripts and frameworks set them, so they are accepted and read back. None of them
//! promises safety.

use std::collections::BTreeMap;

use super::redis_names::NO_INTEGER;
use super::{settings, size};

/// The values that a parameter accepts.
#[derive(Clone, Copy)]
enum Accepts {
    Integer,
    Size,
    YesOrNo,
    OneOf(&'static [&'static str]),
}

use Accepts::{Integer, OneOf, Size, YesOrNo};

/// The names of each parameter, its default in Redis, and its values.
const PARAMETERS: &[(&[&str], &str, Accepts)] = &[
    (&["hash-max-listpack-entries", "hash-max-ziplist-entries"], "512", Size),
    (&["hash-max-listpack-value", "hash-max-ziplist-value"], "64", Size),
    (&["list-max-listpack-size", "list-max-ziplist-size"], "-2", Integer),
    (&["list-compress-depth"], "0", Size),
    (&["set-max-intset-entries"], "512", Size),
    (&["set-max-listpack-entries"], "128", Size),
    (&["set-max-listpack-value"], "64", Size),
    (&["zset-max-listpack-entries", "zset-max-ziplist-entries"], "128", Size),
    (&["zset-max-listpack-value", "zset-max-ziplist-value"], "64", Size),
    (&["hll-sparse-max-bytes"], "3000", Size),
    (&["stream-node-max-bytes"], "4096", Size),
    // Large values are always freed in steps.
    (&["lazyfree-lazy-eviction"], "no", YesOrNo),
    (&["lazyfree-lazy-expire"], "no", YesOrNo),
    (&["lazyfree-lazy-server-del"], "no", YesOrNo),
    (&["lazyfree-lazy-user-del"], "no", YesOrNo),
    (&["lazyfree-lazy-user-flush"], "no", YesOrNo),
    (&["replica-lazy-flush", "slave-lazy-flush"], "no", YesOrNo),
    (&["activerehashing"], "yes", YesOrNo),
    (&["active-expire-effort"], "1", Size),
    (&["min-string-size-avoid-copy-reply"], "16384", Size),
    (&["min-string-size-avoid-copy-reply-threaded"], "65536", Size),
    // Payloads are always checked, and a replica that is silent for a second never counts.
    (&["sanitize-dump-payload"], "yes", OneOf(&["yes", "no", "clients"])),
    (&["min-replicas-max-lag", "min-slaves-max-lag"], "10", Size),
];

/// The values that have been set, by the first name of their parameter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InertValues(BTreeMap<&'static str, String>);

impl InertValues {
    /// Sets a parameter; `None` if there is no such one. The error says what was expected.
    pub(crate) fn set(&mut self, name: &str, text: &str) -> Option<Result<(), String>> {
        let is_meant = |known: &&str| known.eq_ignore_ascii_case(name);
        let (names, _, accepts) = PARAMETERS.iter().find(|it| it.0.iter().any(is_meant))?;
        let lower = text.to_ascii_lowercase();
        let value = match accepts {
            Integer => text.parse::<i32>().map(|it| it.to_string()).or(Err(NO_INTEGER.into())),
            Size => size::parse(text).map(|it| it.to_string()).or(Err(NO_INTEGER.into())),
            YesOrNo => settings::parse_bool(text).map(settings::show_bool),
            OneOf(words) if words.contains(&&*lower) => Ok(lower),
            OneOf(words) => {
                Err(format!("'{text}' is invalid: expected one of {}", words.join(", ")))
            }
        };
        Some(value.map(|value| _ = self.0.insert(names[0], value)))
    }

    /// Every name with its value.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static str, &str)> {
        PARAMETERS.iter().flat_map(|(names, default, _)| {
            let value = self.0.get(names[0]).map_or(*default, String::as_str);
            names.iter().map(move |name| (*name, value))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis_directives::{Translation, verdict};

    #[test]
    fn a_value_reads_back_under_every_name() {
        let mut values = InertValues::default();
        assert_eq!(values.set("Hash-Max-Ziplist-Value", "1kb"), Some(Ok(())));
        assert_eq!(values.set("list-max-ziplist-size", "-5"), Some(Ok(())));
        assert_eq!(values.set("set-max-intset-entries", "many"), Some(Err(NO_INTEGER.into())));
        assert_eq!(values.set("appendfsync", "no"), None);
        let value_of = |name| values.iter().find(|it| it.0 == name).unwrap().1;
        assert_eq!(value_of("hash-max-listpack-value"), "1024");
        assert_eq!(value_of("list-max-listpack-size"), "-5");
        assert_eq!(value_of("set-max-intset-entries"), "512");
    }

    #[test]
    fn a_redis_conf_may_have_all_of_them() {
        for (name, _) in InertValues::default().iter() {
            assert!(matches!(verdict(name, &[]), Some(Translation::Ignored(None))), "{name}");
        }
    }
}
