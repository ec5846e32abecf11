//! HOTKEYS and BIGKEYS.
//!
//! Each shard writes its own candidates as a flat array. The shard that received the command ranks
//! the keys of all replies. A key whose primary has moved appears in several of them.

use std::collections::BTreeMap;

use velodrome_engine::{BigKey, HotKey, HotKeys};
use velodrome_protocol::resp::{Elements, Encoded, Encoder};

use crate::limits::HOT_SHARE_MIN;

/// Writes a shard's part of HOTKEYS: the number of all accesses, then key, database and accesses of
/// each key.
pub(crate) fn write_hot(HotKeys { accesses, keys }: HotKeys, out: &mut Encoder<'_>) {
    out.array(1 + 3 * keys.len());
    out.integer(accesses as i64);
    for HotKey { db, key, accesses } in keys {
        out.bulk(&key);
        out.integer(db.into());
        out.integer(accesses as i64);
    }
}

/// Writes a shard's part of BIGKEYS: key, database and bytes of each item.
pub(crate) fn write_big(items: Vec<BigKey>, out: &mut Encoder<'_>) {
    out.array(3 * items.len());
    for BigKey { db, key, bytes } in items {
        out.bulk(&key);
        out.integer(db.into());
        out.integer(bytes as i64);
    }
}

/// Writes the reply to HOTKEYS.
pub fn combine_hot(replies: &[Encoded<'_>], count: u64, out: &mut Encoder<'_>) {
    let (mut accesses, mut ranked) = (0, Vec::new());
    for reply in replies {
        let mut values = reply.elements();
        accesses += values.next().map_or(0, Encoded::integer);
        ranked.extend(keys_of(values));
    }
    let mut ranked = merged(ranked, i64::saturating_add);
    ranked.retain(|key| key.amount * HOT_SHARE_MIN > accesses);
    write(ranked, count, out, 4, |out, key| {
        out.field("accesses").integer(key.amount);
        out.field("percent")
            .double((key.amount as f64 * 10_000.0 / accesses as f64).round() / 100.0);
    });
}

/// Writes the reply to BIGKEYS.
pub fn combine_big(replies: &[Encoded<'_>], count: u64, out: &mut Encoder<'_>) {
    let ranked = replies.iter().flat_map(|reply| keys_of(reply.elements())).collect();
    write(merged(ranked, i64::max), count, out, 3, |out, key| {
        out.field("bytes").integer(key.amount);
    });
}

/// The keys in a shard's reply, each with its database and its access count or size.
fn keys_of(mut values: Elements<'_>) -> impl Iterator<Item = Ranked<'_>> {
    std::iter::from_fn(move || {
        let [key, db, amount] = [values.next()?, values.next()?, values.next()?];
        Some(Ranked { key: key.bulk(), db: db.integer(), amount: amount.integer() })
    })
}

/// Each key once, with the amounts of its shards joined.
fn merged(keys: Vec<Ranked<'_>>, join: fn(i64, i64) -> i64) -> Vec<Ranked<'_>> {
    let mut amounts = BTreeMap::new();
    for Ranked { key, db, amount } in keys {
        amounts.entry((db, key)).and_modify(|it| *it = join(*it, amount)).or_insert(amount);
    }
    amounts.into_iter().map(|((db, key), amount)| Ranked { key, db, amount }).collect()
}

/// One key in a shard's reply.
#[derive(Debug)]
struct Ranked<'a> {
    key: &'a [u8],
    db: i64,
    amount: i64,
}

/// Writes the `count` highest, each as a map with these `fields`.
fn write(
    mut ranked: Vec<Ranked<'_>>,
    count: u64,
    out: &mut Encoder<'_>,
    fields: usize,
    write_extra_fields: impl Fn(&mut Encoder<'_>, &Ranked<'_>),
) {
    ranked.sort_by_key(|key| std::cmp::Reverse(key.amount));
    ranked.truncate(usize::try_from(count).unwrap_or(usize::MAX));
    out.array(ranked.len());
    for key in ranked {
        out.map(fields);
        out.field("key").bulk(key.key);
        out.field("db").integer(key.db);
        write_extra_fields(out, &key);
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::resp::Proto;

    use super::*;

    fn reply(total: Option<i64>, keys: &[(&str, i64)]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = Encoder::new(&mut bytes, Proto::Resp2);
        out.array(usize::from(total.is_some()) + 3 * keys.len());
        total.into_iter().for_each(|total| out.integer(total));
        for (key, amount) in keys {
            out.bulk_str(key);
            out.integer(3);
            out.integer(*amount);
        }
        bytes
    }

    fn text(write: impl FnOnce(&mut Encoder<'_>)) -> String {
        let mut bytes = Vec::new();
        write(&mut Encoder::new(&mut bytes, Proto::Resp3));
        String::from_utf8(bytes).unwrap().replace("\r\n", " ")
    }

    #[test]
    fn shards_are_ranked_together() {
        let one = reply(Some(8_000), &[("a", 200), ("b\r\n", 4_000)]);
        let two = reply(Some(2_000), &[("cold", 100), ("c", 1_000)]);
        let replies = [Encoded(&one), Encoded(&two)];
        assert_eq!(
            text(|out| combine_hot(&replies, 10, out)),
            "*3 %4 $3 key $3 b  $2 db :3 $8 accesses :4000 $7 percent ,40 \
             %4 $3 key $1 c $2 db :3 $8 accesses :1000 $7 percent ,10 \
             %4 $3 key $1 a $2 db :3 $8 accesses :200 $7 percent ,2 "
        );
        assert_eq!(text(|out| combine_hot(&[Encoded(&reply(Some(0), &[]))], 10, out)), "*0 ");
    }

    #[test]
    fn a_key_whose_primary_has_moved_is_listed_once() {
        let (former, current) =
            (reply(Some(5_000), &[("a", 60)]), reply(Some(5_000), &[("a", 90)]));
        assert_eq!(
            text(|out| combine_hot(&[Encoded(&former), Encoded(&current)], 10, out)),
            "*1 %4 $3 key $1 a $2 db :3 $8 accesses :150 $7 percent ,1.5 "
        );
        let both = reply(None, &[("a", 7)]);
        assert_eq!(
            text(|out| combine_big(&[Encoded(&both), Encoded(&both)], 10, out)),
            "*1 %3 $3 key $1 a $2 db :3 $5 bytes :7 "
        );
    }

    #[test]
    fn bigkeys_returns_the_largest_of_all_shards() {
        let replies =
            [reply(None, &[("a", 7), ("b", 5)]), reply(None, &[("c", 6)]), reply(None, &[])];
        let replies = replies.each_ref().map(|reply| Encoded(reply));
        assert_eq!(
            text(|out| combine_big(&replies, 2, out)),
            "*2 %3 $3 key $1 a $2 db :3 $5 bytes :7 %3 $3 key $1 c $2 db :3 $5 bytes :6 "
        );
    }
}
