//! A transaction and three scripts, modelled on what applications send. They exist only in RESP.
//!
//! Each counts as one request. Their keys have prefixes, so they never touch a preloaded value, and
//! no hash tags, so the keys of one request usually belong to different shards.

use velodrome_protocol::resp::{ReplyParser, Value, encode_command};

use super::{InvalidReply, NextReply, Reply};

/// Number of commands between `MULTI` and `EXEC`.
const QUEUED_COUNT: usize = 3;

const LOCK_SCRIPT: &[u8] = b"\
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('DEL', KEYS[1])";

const TWO_KEY_SCRIPT: &[u8] = b"\
redis.call('INCR', KEYS[1])
return redis.call('INCR', KEYS[2])";

/// Dragonfly rejects undeclared keys without the first line; to other servers it is a comment.
const JOB_SCRIPT: &[u8] = b"\
--!df flags=allow-undeclared-keys
local added = redis.call('INCR', KEYS[1])
redis.call('HSET', ARGV[1] .. added, 'data', ARGV[2])
redis.call('LPUSH', KEYS[2], added)
redis.call('ZADD', KEYS[3], 0, 'ready')
local taken = redis.call('RPOP', KEYS[2])
redis.call('DEL', ARGV[1] .. taken)
return added";

/// Stores a session with a TTL, and adds it to its user's set.
pub fn encode_transaction(key: &[u8], value: &[u8], out: &mut Vec<u8>) {
    let (session, user) = ([b"session:", key].concat(), [b"user:", key].concat());
    let queued: [&[&[u8]]; QUEUED_COUNT] = [
        &[b"HSET", &session, b"data", value],
        &[b"EXPIRE", &session, b"600"],
        &[b"SADD", &user, b"web"],
    ];
    encode_command(out, &[b"MULTI"]);
    queued.iter().for_each(|command| encode_command(out, command));
    encode_command(out, &[b"EXEC"]);
}

pub fn encode_lock_script(key: &[u8], out: &mut Vec<u8>) {
    encode_command(out, &[b"EVAL", LOCK_SCRIPT, b"1", &[b"lock:", key].concat(), b"owner"]);
}

pub fn encode_two_key_script(key: &[u8], out: &mut Vec<u8>) {
    let (first, second) = ([b"sent:", key].concat(), [b"received:", key].concat());
    encode_command(out, &[b"EVAL", TWO_KEY_SCRIPT, b"2", &first, &second]);
}

/// All requests use the same queue, as the producers and workers of one application do.
pub fn encode_job_script(queue: &str, data: &[u8], out: &mut Vec<u8>) {
    let [id, waiting, marker, job] =
        ["id", "waiting", "marker", "job:"].map(|name| format!("{queue}:{name}").into_bytes());
    encode_command(out, &[b"EVAL", JOB_SCRIPT, b"3", &id, &waiting, &marker, &job, data]);
}

/// Parses the replies from `MULTI` to `EXEC` as one: the first that is a failure, or else
/// [`Reply::Done`]. They are short, so an incomplete sequence is parsed again from its start.
pub(super) fn next_transaction(bytes: &[u8]) -> NextReply<'_> {
    let (mut parser, mut used, mut failure) = (ReplyParser::new(), 0, None);
    for position in 0..QUEUED_COUNT + 2 {
        let next = parser.next(&bytes[used..]).map_err(|_| InvalidReply::of(&bytes[used..]))?;
        let Some((len, value)) = next else { return Ok(None) };
        used += len;
        failure = failure.or_else(|| failure_at(position, &value));
    }
    Ok(Some((used, failure.unwrap_or(Reply::Done))))
}

/// What is wrong with the reply at `position` of a transaction, if anything.
fn failure_at<'a>(position: usize, value: &Value<'a>) -> Option<Reply<'a>> {
    let unless_integer = |value: &Value<'a>| match value {
        Value::Integer(_) => None,
        Value::Error(text) => Some(Reply::Error(text)),
        _ => Some(Reply::Unexpected),
    };
    match (position, value) {
        (_, Value::Error(text)) => Some(Reply::Error(text)),
        (0, Value::Simple(b"OK")) | (1..=QUEUED_COUNT, Value::Simple(b"QUEUED")) => None,
        (_, Value::Array(results)) if position > QUEUED_COUNT && results.len() == QUEUED_COUNT => {
            results.iter().find_map(unless_integer)
        }
        _ => Some(Reply::Unexpected),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_succeeds_only_if_every_command_does() {
        let queued = "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n";
        let cases = [
            (format!("{queued}*3\r\n:1\r\n:1\r\n:0\r\n"), Reply::Done),
            (format!("{queued}*3\r\n:1\r\n-OOM\r\n:0\r\n"), Reply::Error(b"OOM")),
            (format!("{queued}-EXECABORT\r\n"), Reply::Error(b"EXECABORT")),
            (format!("{queued}*-1\r\n"), Reply::Unexpected),
            (format!("{queued}*1\r\n:1\r\n"), Reply::Unexpected),
            ("-ERR a\r\n-ERR b\r\n:0\r\n-ERR c\r\n-ERR d\r\n".to_owned(), Reply::Error(b"ERR a")),
        ];
        for (text, expected) in cases {
            for cut in 0..text.len() {
                assert_eq!(next_transaction(&text.as_bytes()[..cut]), Ok(None), "{cut}");
            }
            let with_more = format!("{text}+OK\r\n");
            assert_eq!(next_transaction(with_more.as_bytes()), Ok(Some((text.len(), expected))));
        }
    }
}
