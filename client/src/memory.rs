//! An in-memory cache for application tests. It implements only the commands that this client
//! sends.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use redis::{Arg, Cmd, Value};

use crate::{digest, lock};

#[derive(Default)]
pub(crate) struct Memory(Mutex<HashMap<Vec<u8>, Item>>);

struct Item {
    value: Vec<u8>,
    expires_at: Option<Instant>,
}

impl Memory {
    /// Emulates `GET`, `SET` (with `NX`, `GET`, `PX`, `KEEPTTL`, `IFDEQ`), `DEL` and `DELEX`.
    pub(crate) fn run(&self, command: &Cmd) -> Value {
        let words: Vec<&[u8]> = command
            .args_iter()
            .map(|word| match word {
                Arg::Simple(word) => word,
                _ => b"0",
            })
            .collect();
        let ([name, key], options) =
            (words[..2].try_into().expect("a command and its key"), &words[2..]);
        // Skip SET's value, so that it is not mistaken for an option.
        let options = if name == b"SET" { &options[1..] } else { options };
        let at = |option: &str| options.iter().position(|word| *word == option.as_bytes());
        let text = |at: usize| str::from_utf8(options[at + 1]).expect("options are UTF-8");
        let mut items = lock(&self.0);
        let expires_at = items.get(key).and_then(|item| item.expires_at);
        if expires_at.is_some_and(|expires_at| expires_at <= Instant::now()) {
            items.remove(key);
        }
        let old = items.get(key).map(|item| item.value.clone());
        let condition_holds = at("IFDEQ")
            .is_none_or(|at| old.as_deref().is_some_and(|old| digest(old) == text(at)))
            && !(at("NX").is_some() && old.is_some());
        let returned = |old: Option<Vec<u8>>| old.map_or(Value::Nil, Value::BulkString);
        match name {
            b"GET" => returned(old),
            b"SET" => {
                if condition_holds {
                    let ttl_ms = at("PX").map(|at| text(at).parse().expect("PX is a number"));
                    let expires_at = match ttl_ms {
                        Some(ms) => Instant::now().checked_add(Duration::from_millis(ms)),
                        None => at("KEEPTTL").and(expires_at),
                    };
                    items.insert(key.to_vec(), Item { value: words[2].to_vec(), expires_at });
                }
                match at("GET") {
                    Some(_) => returned(old),
                    None if condition_holds => Value::Okay,
                    None => Value::Nil,
                }
            }
            _ => Value::Int(i64::from(condition_holds && items.remove(key).is_some())),
        }
    }
}
