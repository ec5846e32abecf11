//! Hashes: HSET, HGET and related commands.

use velodrome_collections::{Edits, Kind, Row, View};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{HashChange, HashCommand, HashRead};
use velodrome_protocol::resp::{Encoder, parse_i64};

use super::random::Sample;
use super::{all, bulk_or_null, change, distinct, fields, look_up, scan, to_change, wrong_type};
use crate::decimal::{self, NoSum};
use crate::{Listener, Moment, refuse};

pub(crate) fn run(
    engine: &mut Engine<impl Listener>,
    command: &HashCommand<'_>,
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let changed = match command {
        HashCommand::Read(HashRead::Random { count, with_values }) => {
            return random(engine, (*count, *with_values), key, moment, out);
        }
        HashCommand::Read(command) => match look_up(engine, key, Kind::Hash, moment) {
            Ok(found) => return answer(&found.view(), command, moment, out),
            Err(_) => return wrong_type(out),
        },
        HashCommand::Fields(command) => return fields::run(engine, command, key, moment, out),
        HashCommand::Change(command) => match to_change(engine, key, Kind::Hash, moment) {
            Ok(found) => changed(&found.view(), command),
            Err(_) => return wrong_type(out),
        },
    };
    let (edits, reply) = match changed {
        Ok(changed) => changed,
        Err(text) => return out.error(text),
    };
    if let Err(refused) = change(engine, key, &edits, moment) {
        return refuse(engine, &refused, out);
    }
    match reply {
        Reply::Ok => out.ok(),
        Reply::Number(number) => out.integer(number),
        Reply::Text(text) => out.bulk_str(&text),
    }
}

/// The reply once the hash is changed.
enum Reply {
    Ok,
    Number(i64),
    Text(String),
}

/// The edits that a command makes to a hash, and its reply.
fn changed(hash: &View<'_>, command: &HashChange<'_>) -> Result<(Edits, Reply), &'static str> {
    let mut edits = Edits::new(Kind::Hash);
    let value_of = |field: &[u8]| hash.get(field).map(|row| row.value);
    let deadline_of = |field: &[u8]| hash.get(field).map_or(0, |row| row.deadline_ms());
    let reply = match command {
        HashChange::Set { pairs } | HashChange::MSet { pairs } => {
            let mut new = Vec::new();
            for (name, value) in pairs.iter() {
                if hash.get(name).is_none() {
                    new.push(name);
                }
                edits.put(&Row { name, value: value.unwrap_or_default(), score: 0.0 });
            }
            let counts = matches!(command, HashChange::Set { .. });
            if counts { Reply::Number(distinct(new)) } else { Reply::Ok }
        }
        HashChange::SetNx { field, .. } if hash.get(field).is_some() => Reply::Number(0),
        HashChange::SetNx { field: name, value } => {
            edits.put(&Row { name, value, score: 0.0 });
            Reply::Number(1)
        }
        HashChange::Del { fields } => {
            let known: Vec<_> = fields.iter().filter(|field| hash.get(field).is_some()).collect();
            known.iter().for_each(|field| edits.remove(field));
            Reply::Number(distinct(known))
        }
        HashChange::IncrBy { field, delta } => {
            let old = value_of(field).map_or(Some(0), parse_i64);
            let old = old.ok_or("ERR hash value is not an integer")?;
            let sum = old.checked_add(*delta).ok_or("ERR increment or decrement would overflow")?;
            edits.put(&Row::dated(field, sum.to_string().as_bytes(), deadline_of(field)));
            Reply::Number(sum)
        }
        HashChange::IncrByFloat { field, delta } => {
            // Validate the increment first, whatever the field contains.
            decimal::sum(b"0", delta).map_err(|no_sum| match no_sum {
                NoSum::NotANumber => "ERR value is not a valid float",
                NoSum::Infinite => "ERR value is NaN or Infinity",
            })?;
            let old = value_of(field).unwrap_or(b"0");
            let sum = decimal::sum(old, delta).map_err(|no_sum| match no_sum {
                NoSum::NotANumber => "ERR hash value is not a float",
                NoSum::Infinite => "ERR increment would produce NaN or Infinity",
            })?;
            edits.put(&Row::dated(field, sum.as_bytes(), deadline_of(field)));
            Reply::Text(sum)
        }
    };
    Ok((edits, reply))
}

fn answer(hash: &View<'_>, command: &HashRead<'_>, moment: &Moment, out: &mut Encoder<'_>) {
    let value_of = |field: &[u8]| hash.get(field).map(|row| row.value);
    let len = || hash.len() as usize;
    match command {
        HashRead::Get { field } => bulk_or_null(value_of(field), out),
        HashRead::MGet { fields } => _ = values(fields.iter().map(value_of).collect(), moment, out),
        HashRead::Deadlines { fields, unit, absolute } => {
            fields::deadlines(hash, *fields, (*unit, *absolute), moment, out);
        }
        HashRead::GetAll => all(hash, out),
        HashRead::Keys => {
            out.array(len());
            hash.rows().for_each(|row| out.bulk(row.name));
        }
        HashRead::Values => {
            out.array(len());
            hash.rows().for_each(|row| out.bulk(row.value));
        }
        HashRead::Exists { field } => out.integer(hash.get(field).is_some().into()),
        HashRead::Len => out.integer(len() as i64),
        HashRead::StrLen { field } => out.integer(value_of(field).map_or(0, <[u8]>::len) as i64),
        HashRead::Random { .. } => unreachable!("handled by `run`"),
        HashRead::Scan { scan: options, names_only } => scan(hash, options, out, |row, out| {
            out.bulk(row.name);
            if *names_only {
                return 1;
            }
            out.bulk(row.value);
            2
        }),
    }
}

/// Replies with values, some of which may be missing. Returns false if they exceed the budget.
pub(super) fn values(found: Vec<Option<&[u8]>>, moment: &Moment, out: &mut Encoder<'_>) -> bool {
    // The same long value may be requested many times.
    let len: usize = found.iter().flatten().map(|value| value.len()).sum();
    if let Err(over) = moment.result_limit.budget().check(len) {
        over.write(out);
        return false;
    }
    out.array(found.len());
    found.into_iter().for_each(|value| bulk_or_null(value, out));
    true
}

fn random(
    engine: &mut Engine<impl Listener>,
    (count, with_values): (Option<i64>, bool),
    key: &Key<'_>,
    moment: &Moment,
    out: &mut Encoder<'_>,
) {
    let (len, has_expired) = match look_up(engine, key, Kind::Hash, moment) {
        Ok(found) => (found.view().len(), found.view().hidden() > 0),
        Err(_) => return wrong_type(out),
    };
    let places = if has_expired { places_without_expired(engine, key, moment) } else { None };
    let len = places.as_ref().map_or(len, |places| places.len() as u64);
    let sample = match (Sample::draw(engine, len, count.unwrap_or(1), moment), places) {
        (Ok(sample), Some(places)) => sample.among(&places),
        (Ok(sample), None) => sample,
        (Err(over), _) => return over.write(out),
    };
    let Ok(found) = to_change(engine, key, Kind::Hash, moment) else { return };
    let mut rows = match sample.rows(found.view(), with_values, moment) {
        Ok(rows) => rows,
        Err(over) => return over.write(out),
    };
    if count.is_none() {
        return bulk_or_null(rows.next().map(|row| row.name), out);
    }
    out.pairs(rows.len(), with_values);
    for row in rows {
        out.pair(with_values);
        out.bulk(row.name);
        if with_values {
            out.bulk(row.value);
        }
    }
}

/// The ranks of a hash's live fields, if expired ones remain that cannot be removed right now;
/// otherwise `None`.
#[cold]
fn places_without_expired(
    engine: &mut Engine<impl Listener>,
    key: &Key<'_>,
    moment: &Moment,
) -> Option<Vec<u64>> {
    engine.expire_fields(key, moment.now_ms);
    let found = to_change(engine, key, Kind::Hash, moment).ok()?;
    let hash = found.view();
    (hash.hidden() > 0).then(|| hash.shown_places())
}

#[cfg(test)]
mod tests {
    use crate::conversation::{Conversation, check};

    #[test]
    fn fields_are_written_and_read() {
        check(&[
            ("HGETALL h", "*0"),
            ("HGET h a", "$-1"),
            ("HMGET h a b", "*2 $-1 $-1"),
            ("HSET h a 1 b 2 a 3", ":2"),
            ("HSET h a 4 c 5", ":1"),
            ("HGETALL h", "*6 $1 a $1 4 $1 b $1 2 $1 c $1 5"),
            ("HKEYS h", "*3 $1 a $1 b $1 c"),
            ("HVALS h", "*3 $1 4 $1 2 $1 5"),
            ("HMGET h c none a c", "*4 $1 5 $-1 $1 4 $1 5"),
            ("HMSET h d long", "+OK"),
            ("HSTRLEN h d", ":4"),
            ("HSTRLEN h none", ":0"),
            ("HLEN h", ":4"),
            ("HEXISTS h d", ":1"),
            ("HEXISTS h e", ":0"),
            ("HSETNX h d 1", ":0"),
            ("HSETNX h e 1", ":1"),
            ("HSCAN h 0 MATCH [de]", "*2 $1 0 *4 $1 d $4 long $1 e $1 1"),
            ("HSCAN h 0 novalues MATCH [de]", "*2 $1 0 *2 $1 d $1 e"),
            ("HSCAN h 0 TYPE string", "-ERR syntax error"),
            ("SCAN 0 NOVALUES", "-ERR syntax error"),
            ("HDEL h a a none", ":1"),
            ("HDEL h b c d", ":3"),
            ("HDEL h e", ":1"),
            ("EXISTS h", ":0"),
            ("HDEL h e", ":0"),
            ("HSET h a 1 b", "-ERR wrong number of arguments for 'hset' command"),
        ]);
    }

    #[test]
    fn fields_are_incremented() {
        check(&[
            ("HINCRBY h n 5", ":5"),
            ("HINCRBY h n -7", ":-2"),
            ("HINCRBYFLOAT h n 0.5", "$4 -1.5"),
            ("HINCRBY h n 1", "-ERR hash value is not an integer"),
            ("HSET h n 9223372036854775807 t text", ":1"),
            ("HINCRBY h n 1", "-ERR increment or decrement would overflow"),
            ("HINCRBYFLOAT h t 1", "-ERR hash value is not a float"),
            ("HINCRBYFLOAT h t x", "-ERR value is not a valid float"),
            ("HGET h t", "$4 text"),
        ]);
    }

    #[test]
    fn a_hash_keeps_its_ttl_across_writes_rename_and_copy() {
        let mut conversation = Conversation::new();
        conversation.moment.default_ttl_ms = 5_000;
        conversation.check(&[
            ("HSET h a 1", ":1"),
            ("PTTL h", ":5000"),
            ("EXPIRE h 10", ":1"),
            ("HSET h b 2", ":1"),
            ("HDEL h a", ":1"),
            ("PTTL h", ":10000"),
            ("RENAME h i", "+OK"),
            ("COPY i j", ":1"),
            ("HGET j b", "$1 2"),
            ("PTTL j", ":10000"),
            ("TYPE j", "+hash"),
            ("@ 10000", ""),
            ("HLEN j", ":0"),
        ]);
    }

    #[test]
    fn other_types_are_rejected() {
        const WRONG: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        let mut conversation = Conversation::new();
        conversation.check(&[("SET s 1", "+OK"), ("HSET h a 1", ":1")]);
        let strings = "GET|GETEX|GETDEL|GETSET v|SET v GET|SET v IFEQ v|APPEND x|STRLEN|INCR|DECR|\
                       INCRBYFLOAT 1|SETRANGE 0 x|GETRANGE 0 1|GETBIT 0|SETBIT 0 1|BITCOUNT|\
                       BITPOS 1|BITFIELD GET u8 0|DELIFEQ v";
        for request in strings.split('|') {
            let (name, rest) = request.split_once(' ').unwrap_or((request, ""));
            conversation.check(&[(&format!("{name} h {rest}"), WRONG)]);
        }
        let hashes = "HSET a 1|HSETNX a 1|HGET a|HMGET a|HGETALL|HKEYS|HVALS|HLEN|HEXISTS a|\
                      HDEL a|HINCRBY a 1|HINCRBYFLOAT a 1|HSTRLEN a|HSCAN 0";
        for request in hashes.split('|') {
            let (name, rest) = request.split_once(' ').unwrap_or((request, ""));
            conversation.check(&[(&format!("{name} s {rest}"), WRONG)]);
        }
        conversation.check(&[
            ("MGET h s", "*2 $-1 $1 1"),
            ("MGET h", "*1 $-1"),
            ("BITOP OR d s h", WRONG),
            ("LCS h s", WRONG),
            ("HGETALL h", "*2 $1 a $1 1"),
            ("SET h v NX", "$-1"),
            ("SET h v", "+OK"),
            ("GET h", "$1 v"),
        ]);
    }

    /// A hash with 9 fields is as short as a number, and one with 48 would start with an ASCII
    /// digit if the encoding began with the field count.
    #[test]
    fn no_hash_is_a_number() {
        let mut conversation = Conversation::new();
        for field in 0..60 {
            conversation.check(&[(&format!("HSET h {field} \"\""), ":1")]);
            let reply = conversation.say("INCR h");
            assert!(reply.starts_with("-WRONGTYPE"), "{reply}");
        }
    }

    #[test]
    fn the_encoding_matches_redis() {
        let fields: String = (0..129).map(|n| format!(" {n} v")).collect();
        check(&[
            ("HSET h a 1", ":1"),
            ("OBJECT ENCODING h", "$8 listpack"),
            (&format!("HSET h a {}", "x".repeat(64)), ":0"),
            ("OBJECT ENCODING h", "$8 listpack"),
            (&format!("HSET h a {}", "x".repeat(65)), ":0"),
            ("HSET h a 1", ":0"),
            ("OBJECT ENCODING h", "$9 hashtable"),
            (&format!("HSET i{fields}"), ":129"),
            ("OBJECT ENCODING i", "$9 hashtable"),
        ]);
    }

    #[test]
    fn a_hash_has_any_number_of_fields() {
        let mut conversation = Conversation::new();
        let fields: String = (0..20_000).map(|n| format!(" {n} v")).collect();
        conversation.check(&[
            (&format!("HSET h{fields}"), ":20000"),
            (&format!("HSET h other v{fields}"), ":1"),
            ("HSET h 7 w", ":0"),
            ("HMGET h 7 8 none", "*3 $1 w $1 v $-1"),
            ("HINCRBY h n 5", ":5"),
            ("HDEL h other n 7 7 none", ":3"),
            ("HLEN h", ":19999"),
            ("OBJECT ENCODING h", "$9 hashtable"),
            ("COPY h i", ":1"),
            ("HDEL i 9", ":1"),
            ("HGET h 9", "$1 v"),
            ("RENAME i h", "+OK"),
            ("HLEN h", ":19998"),
        ]);
        let (mut cursor, mut found) = ("0".to_owned(), std::collections::BTreeSet::new());
        loop {
            let reply = conversation.say(&format!("HSCAN h {cursor} COUNT 1000 NOVALUES"));
            let words: Vec<&str> = reply.split(' ').collect();
            words[4..]
                .iter()
                .skip(1)
                .step_by(2)
                .for_each(|field| assert!(found.insert(field.to_string())));
            cursor = words[2].to_owned();
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(found.len(), 19_998);
    }

    #[test]
    fn random_fields_are_returned() {
        let mut conversation = Conversation::new();
        conversation.check(&[
            ("HRANDFIELD h", "$-1"),
            ("HRANDFIELD h 5", "*0"),
            ("HSET h a 1", ":1"),
            ("HRANDFIELD h", "$1 a"),
            ("HRANDFIELD h 5", "*1 $1 a"),
            ("HRANDFIELD h -2", "*2 $1 a $1 a"),
            ("HRANDFIELD h -2 WITHVALUES", "*4 $1 a $1 1 $1 a $1 1"),
            ("HRANDFIELD h 0", "*0"),
        ]);
        conversation.proto = velodrome_protocol::resp::Proto::Resp3;
        conversation.check(&[("HRANDFIELD h 1 WITHVALUES", "*1 *2 $1 a $1 1")]);
    }
}
