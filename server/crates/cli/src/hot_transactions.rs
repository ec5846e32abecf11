//! The advice of `doctor` on transactions that often span nodes.

use velodrome_monitoring::names::printable;
use velodrome_protocol::resp::Value;

use crate::connection::{Connection, NOPERM_PREFIX, RequestError, strings_of};
use crate::table::number;

/// Fewer commits in one to two minutes cost too little to report.
const COMMITS_MIN: u64 = 100;
const REPORTED_MAX: usize = 5;

/// An entry of HOTKEYS TRANSACTIONS.
pub(crate) struct HotTransaction {
    name: String,
    commits: u64,
    /// Keys on different nodes. There are fewer than two if a script has not declared them.
    example_keys: Vec<String>,
}

impl HotTransaction {
    /// The most frequent ones.
    pub(crate) fn query(connection: &mut Connection) -> Result<Vec<Self>, RequestError> {
        let parse = |entry: &Value<'_>| {
            let name = printable(entry.field("transaction")?.as_bytes()?);
            let keys = strings_of(entry.field("keys")?)?;
            let example_keys = keys.iter().map(|key| printable(key)).collect();
            Some(Self { name, commits: entry.field("commits")?.as_count()?, example_keys })
        };
        let reply = connection.call_with(&["HOTKEYS", "TRANSACTIONS"], |reply| {
            reply.items().iter().map(parse).collect::<Option<Vec<_>>>()
        });
        let all = match reply {
            Err(RequestError::Rejected(reason)) if !reason.starts_with(NOPERM_PREFIX) => Vec::new(),
            reply => reply?,
        };
        Ok(all.into_iter().filter(|it| it.commits >= COMMITS_MIN).take(REPORTED_MAX).collect())
    }

    pub(crate) fn problem(&self) -> String {
        let keys = match &self.example_keys[..] {
            [one, other] => format!("keys such as {one} and {other} are on different nodes"),
            _ => "it uses keys on several nodes without declaring them".to_owned(),
        };
        let (name, commits) = (&self.name, number(self.commits));
        format!(
            "The transaction {name} needed the slow atomic commit {commits} times in the last two minutes: {keys}."
        )
    }

    pub(crate) fn fix(&self) -> String {
        let tag = |key: &String| match self.common_prefix() {
            Some(tag) => format!("{{{tag}}}{}", &key[tag.len()..]),
            None => format!("{{app}}:{key}"),
        };
        let tagged = match &self.example_keys[..] {
            [] => "{app}:key".to_owned(),
            keys => keys.iter().map(tag).collect::<Vec<_>>().join(" and "),
        };
        format!("Give all its keys the same hash tag, as in {tagged}.")
    }

    /// The longest prefix before a colon that the example keys share, if it can be a hash tag.
    fn common_prefix(&self) -> Option<&str> {
        let [one, other] = &self.example_keys[..] else { return None };
        let is_shared = |colon: &usize| other.starts_with(&one[..=*colon]);
        let colon = one.rmatch_indices(':').map(|(at, _)| at).find(is_shared)?;
        Some(&one[..colon]).filter(|prefix| !prefix.is_empty() && !prefix.contains(['{', '}']))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_hash_tag_is_the_common_prefix() {
        for (keys, expected) in [
            ("bull:mail:wait bull:mail:7:lock", "{bull:mail}:wait and {bull:mail}:7:lock"),
            ("queues queue:default", "{app}:queues and {app}:queue:default"),
            ("user:{1}:cart user:{2}:cart", "{user}:{1}:cart and {user}:{2}:cart"),
            ("{a}:x {b}:x", "{app}:{a}:x and {app}:{b}:x"),
            (":größe :maß", "{app}::größe and {app}::maß"),
            ("", "{app}:key"),
        ] {
            let example_keys = keys.split_whitespace().map(str::to_owned).collect();
            let fix = HotTransaction { name: String::new(), commits: 0, example_keys }.fix();
            assert!(fix.ends_with(&format!("as in {expected}.")), "{fix}");
        }
    }
}
