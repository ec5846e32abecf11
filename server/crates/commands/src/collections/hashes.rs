//! Hashes: HSET, HGET and related commands.

use velodrome_collections::steps::complete;
use velodrome_collections::{Edits, Kind, Lookup, Row, View};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{HashCommand, HashRead, HashWrite, Keys};
use velodrome_protocol::resp::{Encoder, parse_i64};

use super::{
    Names, apply_edits, bulk_or_null, count_distinct, fields, look_up_for_read, look_up_for_write,
    random, scan, write_all_rows, write_each,
};
use crate::decimal::{self, SumError};
use crate::{CommandEffects, ExecContext, Failure, engine_failure};

/// Runs a hash command (HSET, HGET and so on) and writes its reply.
pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    command: &HashCommand<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    match command {
        HashCommand::Read(HashRead::Random { count, with_values }) => {
            random::run(engine, key, (Kind::Hash, *count, *with_values), ctx, out)
        }
        HashCommand::Read(command) => {
            write_reply(&look_up_for_read(engine, key, Kind::Hash, ctx)?.view(), command, ctx, out)
        }
        HashCommand::Fields(command) => fields::run(engine, command, key, ctx, out),
        HashCommand::Write(command) => {
            let found = look_up_for_write(engine, key, Kind::Hash, ctx)?;
            if let HashWrite::Set { pairs } = command
                && let Some(len) = found.paged_len()
            {
                return set_in_pages(engine, key, (pairs, len), ctx, out);
            }
            let edits = plan_write(&found.view(), command, out)?;
            drop(found);
            apply_edits(engine, key, &edits, ctx)
        }
    }
}

/// HSET on a long hash of `len` fields. Its growth is the reply, which saves a search for each field.
fn set_in_pages(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    (pairs, len): (&Keys<'_>, u64),
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let mut edits = Edits::new(Kind::Hash);
    put_pairs(&mut edits, pairs);
    let edited = engine.edit(key, &edits, ctx.default_job_expiry(key.db), ctx.now_ms);
    let grown = edited.map_err(|error| engine_failure(engine, &error))?;
    out.integer(grown.expect("it is out of line").saturating_sub(len) as i64);
    Ok(())
}

fn put_pairs(edits: &mut Edits, pairs: &Keys<'_>) {
    edits.put_all(pairs.iter().map(|(name, value)| Row::pair(name, value.unwrap_or_default())));
}

/// Writes the reply of a command that changes a hash, and returns its edits.
fn plan_write(
    hash: &View<'_>,
    command: &HashWrite<'_>,
    out: &mut Encoder<'_>,
) -> Result<Edits, Failure> {
    let mut edits = Edits::new(Kind::Hash);
    let value_of = |field: &[u8]| hash.get(field).map(|row| row.value);
    let expiry_of = |field: &[u8]| hash.get(field).map_or(0, |row| row.expires_at_ms());
    match command {
        HashWrite::MSet { pairs } => {
            put_pairs(&mut edits, pairs);
            out.ok();
        }
        HashWrite::Set { pairs } => {
            put_pairs(&mut edits, pairs);
            let (hash, names) = (Lookup::new(*hash, pairs.len()), pairs.iter().map(|pair| pair.0));
            out.integer(count_distinct(&names.filter(|name| hash.get(name).is_none()).collect()));
        }
        HashWrite::SetNx { field, .. } if hash.get(field).is_some() => out.integer(0),
        HashWrite::SetNx { field: name, value } => {
            edits.put(&Row { name, value, score: 0.0 });
            out.integer(1);
        }
        HashWrite::Del { fields } => {
            let hash = Lookup::new(*hash, fields.len());
            let existing: Names<'_> =
                fields.iter().filter(|field| hash.get(field).is_some()).collect();
            existing.iter().for_each(|field| edits.remove(field));
            out.integer(count_distinct(&existing));
        }
        HashWrite::IncrBy { field, delta } => {
            let old = value_of(field).map_or(Some(0), parse_i64);
            let old = old.ok_or("ERR hash value is not an integer")?;
            let sum = old.checked_add(*delta).ok_or("ERR increment or decrement would overflow")?;
            let mut text = itoa::Buffer::new();
            edits.put(&Row::with_expiry(field, text.format(sum).as_bytes(), expiry_of(field)));
            out.integer(sum);
        }
        HashWrite::IncrByFloat { field, delta } => {
            // Validate the increment first, whatever the field contains.
            decimal::sum(b"0", delta).map_err(|error| match error {
                SumError::NotANumber => "ERR value is not a valid float",
                SumError::Infinite => "ERR value is NaN or Infinity",
            })?;
            let old = value_of(field).unwrap_or(b"0");
            let sum = decimal::sum(old, delta).map_err(|error| match error {
                SumError::NotANumber => "ERR hash value is not a float",
                SumError::Infinite => "ERR increment would produce NaN or Infinity",
            })?;
            edits.put(&Row::with_expiry(field, sum.as_bytes(), expiry_of(field)));
            out.bulk_str(&sum);
        }
    }
    Ok(edits)
}

/// Replies to a read-only hash command other than HRANDFIELD.
fn write_reply(
    hash: &View<'_>,
    command: &HashRead<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let value_of = |field: &[u8]| hash.get(field).map(|row| row.value);
    match command {
        HashRead::Get { field } => bulk_or_null(value_of(field), out),
        HashRead::MGet { fields } => {
            let hash = Lookup::new(*hash, fields.len());
            let values = fields.iter().map(|field| hash.get(field).map(|row| row.value));
            write_values(values.collect(), ctx, out)?;
        }
        HashRead::Ttls { fields, unit, absolute } => {
            fields::write_ttls(hash, *fields, (*unit, *absolute), ctx, out);
        }
        HashRead::GetAll | HashRead::Keys | HashRead::Values => {
            complete(write_all(hash, command, out));
        }
        HashRead::Exists { field } => out.integer(hash.get(field).is_some().into()),
        HashRead::Len => out.integer(hash.len() as i64),
        HashRead::StrLen { field } => out.integer(value_of(field).map_or(0, <[u8]>::len) as i64),
        HashRead::Random { .. } => unreachable!("handled by `run`"),
        HashRead::Scan(options) => scan::by_hash(hash, options, out),
    }
    Ok(())
}

/// Replies to HGETALL, HKEYS or HVALS.
pub(super) async fn write_all(hash: &View<'_>, command: &HashRead<'_>, out: &mut Encoder<'_>) {
    if matches!(command, HashRead::GetAll) {
        return write_all_rows(hash, out).await;
    }
    let (len, is_keys) = (hash.len() as usize, matches!(command, HashRead::Keys));
    out.array(len);
    let column = hash.rows().map(|row| if is_keys { row.name } else { row.value });
    write_each(len, column, out, |text, out| out.bulk(text)).await;
}

/// Writes the field values of HMGET, HGETEX or HGETDEL, with null for missing ones. Fails if
/// they exceed the reply size limit.
pub(super) fn write_values(
    found: Vec<Option<&[u8]>>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    // The same long value may be requested many times.
    let len: usize = found.iter().flatten().map(|value| value.len()).sum();
    ctx.result_limit.budget().check(len)?;
    out.array(found.len());
    found.into_iter().for_each(|value| bulk_or_null(value, out));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::test_client::{TestClient, check};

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
        let mut client = TestClient::new();
        client.ctx.default_ttl_ms = 5_000;
        client.check(&[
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
        let mut client = TestClient::new();
        client.check(&[("SET s 1", "+OK"), ("HSET h a 1", ":1")]);
        let strings = "GET|GETEX|GETDEL|GETSET v|SET v GET|SET v IFEQ v|APPEND x|STRLEN|INCR|DECR|\
                       INCRBYFLOAT 1|SETRANGE 0 x|GETRANGE 0 1|GETBIT 0|SETBIT 0 1|BITCOUNT|\
                       BITPOS 1|BITFIELD GET u8 0|DELIFEQ v";
        for request in strings.split('|') {
            let (name, rest) = request.split_once(' ').unwrap_or((request, ""));
            client.check(&[(&format!("{name} h {rest}"), WRONG)]);
        }
        let hashes = "HSET a 1|HSETNX a 1|HGET a|HMGET a|HGETALL|HKEYS|HVALS|HLEN|HEXISTS a|\
                      HDEL a|HINCRBY a 1|HINCRBYFLOAT a 1|HSTRLEN a|HSCAN 0";
        for request in hashes.split('|') {
            let (name, rest) = request.split_once(' ').unwrap_or((request, ""));
            client.check(&[(&format!("{name} s {rest}"), WRONG)]);
        }
        client.check(&[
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
    fn incr_never_parses_an_encoded_hash_as_a_number() {
        let mut client = TestClient::new();
        for field in 0..60 {
            client.check(&[(&format!("HSET h {field} \"\""), ":1")]);
            let reply = client.send("INCR h");
            assert!(reply.starts_with("-WRONGTYPE"), "{reply}");
        }
    }

    #[test]
    fn object_encoding_of_hashes_matches_redis() {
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
        let mut client = TestClient::new();
        let fields: String = (0..20_000).map(|n| format!(" {n} v")).collect();
        client.check(&[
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
            let reply = client.send(&format!("HSCAN h {cursor} COUNT 1000 NOVALUES"));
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
        let mut client = TestClient::new();
        client.check(&[
            ("HRANDFIELD h", "$-1"),
            ("HRANDFIELD h 5", "*0"),
            ("HSET h a 1", ":1"),
            ("HRANDFIELD h", "$1 a"),
            ("HRANDFIELD h 5", "*1 $1 a"),
            ("HRANDFIELD h -2", "*2 $1 a $1 a"),
            ("HRANDFIELD h -2 WITHVALUES", "*4 $1 a $1 1 $1 a $1 1"),
            ("HRANDFIELD h 0", "*0"),
        ]);
        client.proto = velodrome_protocol::resp::Proto::Resp3;
        client.check(&[("HRANDFIELD h 1 WITHVALUES", "*1 *2 $1 a $1 1")]);
    }
}
