//! `HSCAN`, `SSCAN` and `ZSCAN`.
//!
//! A cursor is normally a hash, which stays valid through any change. But finding a sorted set's
//! member by its hash takes a pass over all members with its score, and a lexicographic index has only
//! one score. So such a set is scanned by rank for as long as it does not change:
//!
//! ```text
//! 1 │ low bits of the item's version:24 │ rank:28
//! ```
//!
//! After a change, the scan begins again by hash. As in Redis, it may thus return a member twice.

use velodrome_collections::{Kind, Row, View};
use velodrome_engine::Version;
use velodrome_protocol::command::MemberScan;
use velodrome_protocol::glob;
use velodrome_protocol::resp::Encoder;

use crate::limits::SCAN_ITEMS_MAX;

const RANK_BITS: u32 = 28;
/// Cursors stay below 2^53, which clients in JavaScript and Lua can represent.
const VERSION_BITS: u32 = 24;

/// Replies to `HSCAN` or `SSCAN`.
pub(super) fn by_hash(view: &View<'_>, scan: &MemberScan<'_>, out: &mut Encoder<'_>) {
    write_page(view, scan, out, |visit| view.scan(scan.cursor, count_of(view, scan), visit));
}

/// Replies to `ZSCAN` of an item that has this version.
pub(super) fn sorted_set(
    (view, version): (&View<'_>, Version),
    scan: &MemberScan<'_>,
    out: &mut Encoder<'_>,
) {
    let (tag, count) =
        ((1 << VERSION_BITS) | (version.0 % (1 << VERSION_BITS)), count_of(view, scan));
    let rank = match scan.cursor {
        0 if view.has_many_ties(count) => 0,
        cursor if cursor >> RANK_BITS == tag => (cursor % (1 << RANK_BITS)).min(view.len()),
        cursor if cursor >> (RANK_BITS + VERSION_BITS) == 1 => {
            return by_hash(view, &MemberScan { cursor: 0, ..*scan }, out);
        }
        _ => return by_hash(view, scan, out),
    };
    write_page(view, scan, out, |visit| {
        view.rows_from(rank).take(count).for_each(visit);
        let next = rank + count as u64;
        if next < view.len() { tag << RANK_BITS | next } else { 0 }
    });
}

fn count_of(view: &View<'_>, scan: &MemberScan<'_>) -> usize {
    match view.encoding() {
        // Redis returns a compactly encoded collection in one call.
        "listpack" | "listpackex" | "intset" => SCAN_ITEMS_MAX,
        _ => scan.count.min(SCAN_ITEMS_MAX as u64) as usize,
    }
}

/// Writes the rows that `visit_page` visits, and the cursor that it returns.
fn write_page<'a>(
    view: &View<'a>,
    scan: &MemberScan<'_>,
    out: &mut Encoder<'_>,
    visit_page: impl FnOnce(&mut dyn FnMut(Row<'a>)) -> u64,
) {
    let (start, mut replies) = (out.written_len(), 0);
    let has_values = !scan.is_names_only && view.kind() != Kind::Set;
    let next = visit_page(&mut |row| {
        if scan.pattern.is_none_or(|pattern| glob::matches(pattern, row.name)) {
            out.bulk(row.name);
            if has_values {
                match view.kind() {
                    Kind::Sorted => out.double_text(row.score),
                    _ => out.bulk(row.value),
                }
            }
            replies += 1 + usize::from(has_values);
        }
    });
    // The header is known last.
    let rows_len = out.written_len() - start;
    out.array(2);
    out.bulk_str(itoa::Buffer::new().format(next));
    out.array(replies);
    out.bytes()[start..].rotate_left(rows_len);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::test_client::TestClient;

    const LEN: usize = 3_000;

    /// Scans a set whose members all have one score, and returns the pages. `change` is sent after
    /// the third.
    fn pages(change: &str) -> Vec<Vec<String>> {
        let mut client = TestClient::new();
        let members: String = (0..LEN).map(|number| format!(" 0 m{number:04}")).collect();
        client.send(&format!("ZADD z{members}"));
        let (mut cursor, mut pages) = ("0".to_owned(), Vec::new());
        for _ in 0..LEN {
            let reply = client.send(&format!("ZSCAN z {cursor} NOSCORES"));
            let words = || reply.split(' ').map(str::to_owned);
            cursor = words().nth(2).unwrap();
            assert!(cursor.parse::<u64>().unwrap() < 1 << 53);
            pages.push(words().filter(|word| word.starts_with('m')).collect());
            match pages.len() {
                _ if cursor == "0" => return pages,
                3 => _ = client.send(change),
                _ => {}
            }
        }
        panic!("the scan does not end");
    }

    #[test]
    fn tied_members_come_ten_at_a_time_and_once() {
        let pages = pages("ZCARD z");
        assert!(pages.iter().all(|page| page.len() == 10));
        assert_eq!((pages.len(), BTreeSet::from_iter(pages.concat()).len()), (LEN / 10, LEN));
    }

    #[test]
    fn a_change_during_the_scan_loses_no_member() {
        for change in ["ZADD z -1 m2999", "ZADD z 1 m0000", "ZREMRANGEBYRANK z 0 9"] {
            assert_eq!(BTreeSet::from_iter(pages(change).concat()).len(), LEN, "{change}");
        }
    }
}
