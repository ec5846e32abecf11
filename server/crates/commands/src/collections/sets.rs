//! Sets: SADD, SMEMBERS and related commands.

use velodrome_collections::steps::complete;
use velodrome_collections::{Edits, Kind, Lookup, Row, View};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::SetCommand;
use velodrome_protocol::resp::Encoder;

use super::random::{self, Sample};
use super::{
    Names, apply_edits, count_distinct, look_up_for_read, look_up_for_write, scan, write_all_rows,
};
use crate::{CommandEffects, ExecContext, Failure};

/// Runs a single-key set command (SADD, SPOP and so on) and writes its reply.
pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    command: &SetCommand<'_>,
    key: &Key<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let edits = match command {
        SetCommand::Add { members } | SetCommand::Remove { members } => {
            let found = look_up_for_write(engine, key, Kind::Set, ctx)?;
            let (view, mut edits) =
                (Lookup::new(found.view(), members.len()), Edits::new(Kind::Set));
            let adds = matches!(command, SetCommand::Add { .. });
            let changed: Names<'_> =
                members.iter().filter(|member| view.get(member).is_none() == adds).collect();
            for member in &changed {
                match adds {
                    true => edits.put(&Row::named(member)),
                    false => edits.remove(member),
                }
            }
            out.integer(count_distinct(&changed));
            edits
        }
        SetCommand::Pop { count } => pop(engine, key, *count, ctx, out)?,
        SetCommand::Random { count } => {
            return random::run(engine, key, (Kind::Set, *count, false), ctx, out);
        }
        _ => {
            write_reply(&look_up_for_read(engine, key, Kind::Set, ctx)?.view(), command, out);
            return Ok(());
        }
    };
    apply_edits(engine, key, &edits, ctx)
}

/// Replies to SPOP, and returns the edits that remove the members.
fn pop(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    count: Option<u64>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> Result<Edits, Failure> {
    let len = look_up_for_read(engine, key, Kind::Set, ctx)?.view().len();
    let sample = Sample::draw(engine, len, count.unwrap_or(1) as i64, ctx)?;
    let found = look_up_for_write(engine, key, Kind::Set, ctx)?;
    let rows = sample.rows(found.view(), false, ctx)?;
    match count {
        None if rows.len() == 0 => out.null(),
        None => {}
        Some(_) => out.set(rows.len()),
    }
    let mut edits = Edits::new(Kind::Set);
    for row in rows {
        out.bulk(row.name);
        edits.remove(row.name);
    }
    Ok(edits)
}

/// Replies to SCARD, SISMEMBER, SMISMEMBER, SSCAN and SMEMBERS.
fn write_reply(set: &View<'_>, command: &SetCommand<'_>, out: &mut Encoder<'_>) {
    match command {
        SetCommand::Len => out.integer(set.len() as i64),
        SetCommand::IsMember { member } => out.integer(set.get(member).is_some().into()),
        SetCommand::AreMembers { members } => {
            let set = Lookup::new(*set, members.len());
            out.array(members.len());
            members.iter().for_each(|member| out.integer(set.get(member).is_some().into()));
        }
        SetCommand::Scan(options) => scan::by_hash(set, options, out),
        _ => complete(write_all_rows(set, out)),
    }
}

#[cfg(test)]
mod tests {
    use crate::test_client::{TestClient, check};

    #[test]
    fn members_are_unique() {
        check(&[
            ("SMEMBERS s", "*0"),
            ("SADD s a b a", ":2"),
            ("SADD s b c", ":1"),
            ("SCARD s", ":3"),
            ("SMEMBERS s", "*3 $1 a $1 b $1 c"),
            ("SISMEMBER s a", ":1"),
            ("SMISMEMBER s a x c", "*3 :1 :0 :1"),
            ("SSCAN s 0 MATCH [ab]", "*2 $1 0 *2 $1 a $1 b"),
            ("SREM s a a x", ":1"),
            ("SREM s b c", ":2"),
            ("EXISTS s", ":0"),
            ("SPOP s", "$-1"),
            ("SPOP s 3", "*0"),
            ("SADD s a", ":1"),
            ("SRANDMEMBER s", "$1 a"),
            ("SRANDMEMBER s -2", "*2 $1 a $1 a"),
            ("SPOP s 3", "*1 $1 a"),
            ("EXISTS s", ":0"),
        ]);
    }

    #[test]
    fn a_short_set_is_scanned_at_once() {
        let mut client = TestClient::new();
        let members: String = (0..128).map(|n| format!(" {n:050}")).collect();
        client.check(&[(&format!("SADD s{members}"), ":128")]);
        let reply = client.send("SSCAN s 0 COUNT 5");
        assert!(reply.starts_with("*2 $1 0 *128 "), "{reply}");
        client.check(&[(&format!("SADD s {}", "x".repeat(65)), ":1")]);
        let reply = client.send("SSCAN s 0 COUNT 5");
        assert!(!reply.starts_with("*2 $1 0 "), "{reply}");
    }

    #[test]
    fn the_encoding_matches_redis() {
        let members: String = (0..129).map(|n| format!(" m{n}")).collect();
        let integers: String = (0..513).map(|n| format!(" {n}")).collect();
        check(&[
            ("SADD s 1 -2", ":2"),
            ("OBJECT ENCODING s", "$6 intset"),
            ("SADD s 01", ":1"),
            ("OBJECT ENCODING s", "$8 listpack"),
            ("SREM s 01", ":1"),
            ("OBJECT ENCODING s", "$8 listpack"),
            (&format!("SADD t{members}"), ":129"),
            ("OBJECT ENCODING t", "$9 hashtable"),
            (&format!("SADD u{integers}"), ":513"),
            ("OBJECT ENCODING u", "$9 hashtable"),
        ]);
    }

    #[test]
    fn small_sets_of_integers_are_in_ascending_order() {
        let (both, all) = ("*2 $1 5 $2 30", "*5 $2 -7 $1 5 $2 10 $2 20 $2 30");
        check(&[
            ("SADD a 30 10 -7 5", ":4"),
            ("SADD b 30 20 5", ":3"),
            ("SMEMBERS b", "*3 $1 5 $2 20 $2 30"),
            ("SSCAN b 0", "*2 $1 0 *3 $1 5 $2 20 $2 30"),
            ("SRANDMEMBER b 9", "*3 $1 5 $2 20 $2 30"),
            ("SINTER a b", both),
            ("SUNION b a", all),
            ("SUNIONSTORE c b a", ":5"),
            ("SMEMBERS c", all),
            ("SADD b x 1", ":2"),
            ("SMEMBERS b", "*5 $1 5 $2 20 $2 30 $1 x $1 1"),
            ("SADD x x", ":1"),
            ("SDIFF b x", "*4 $1 1 $1 5 $2 20 $2 30"),
            ("SPOP c 5", all),
        ]);
    }

    #[test]
    fn set_union_intersection_and_difference() {
        check(&[
            ("SADD a 1 2 3 4", ":4"),
            ("SADD b 2 4 6", ":3"),
            ("SADD c 4", ":1"),
            ("SINTER a b", "*2 $1 2 $1 4"),
            ("SINTER a b c", "*1 $1 4"),
            ("SINTER a none", "*0"),
            ("SUNION a b", "*5 $1 1 $1 2 $1 3 $1 4 $1 6"),
            ("SDIFF a b c", "*2 $1 1 $1 3"),
            ("SINTERCARD 2 a b", ":2"),
            ("SINTERCARD 2 a b LIMIT 1", ":1"),
            ("SUNIONSTORE d a b", ":5"),
            ("SDIFFSTORE d d a", ":1"),
            ("SMEMBERS d", "*1 $1 6"),
            ("SINTERSTORE d c none", ":0"),
            ("EXISTS d", ":0"),
            ("SMOVE a b 1", ":1"),
            ("SMOVE a b 9", ":0"),
            ("SMOVE a a 2", ":1"),
            ("SMEMBERS b", "*4 $1 1 $1 2 $1 4 $1 6"),
            ("SET s 1", "+OK"),
            ("SUNION a s", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("SUNIONSTORE s a", ":3"),
            ("TYPE s", "+set"),
        ]);
    }

    /// Every member must be drawn about as often as a uniform distribution predicts.
    #[test]
    fn random_members_are_uniform_and_distinct() {
        let mut client = TestClient::new();
        let members: String = (0..2_000).map(|n| format!(" {n}")).collect();
        client.check(&[(&format!("SADD s{members}"), ":2000")]);
        let mut times = vec![0; 2_000];
        for _ in 0..200 {
            let reply = client.send("SRANDMEMBER s 100");
            let drawn: std::collections::BTreeSet<usize> = reply
                .split(' ')
                .skip(2)
                .step_by(2)
                .map(|it| it.parse().expect("a number"))
                .collect();
            assert_eq!(drawn.len(), 100);
            drawn.into_iter().for_each(|member| times[member] += 1);
        }
        assert!(times.iter().all(|times| (1..30).contains(times)), "{times:?}");
        let mut left = 2_000;
        while left > 0 {
            let popped = client.send("SPOP s 300").split(' ').count() / 2;
            left -= popped;
            client.check(&[("SCARD s", &format!(":{left}"))]);
        }
    }
}
