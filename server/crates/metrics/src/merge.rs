//! Merges the shards' replies to SLOWLOG, ACL LOG and LATENCY, which cannot simply be concatenated.
//!
//! The replies come from Velodrome's own encoder, but possibly on another node. A malformed one is
//! read up to the first invalid element.

use std::cmp::Reverse;

use velodrome_protocol::resp::{Encoded, Encoder, Value};

/// The elements of all replies, sorted by a function of their leading integers.
fn sorted<'a, K: Ord>(replies: &[Encoded<'a>], key: fn(i64) -> K) -> Vec<Encoded<'a>> {
    let mut all: Vec<_> = replies.iter().flat_map(|reply| reply.elements()).collect();
    all.sort_by_cached_key(|element| key(element.elements().next().map_or(0, Encoded::integer)));
    all
}

fn write_array<'a>(elements: impl ExactSizeIterator<Item = Encoded<'a>>, out: &mut Encoder<'_>) {
    out.array(elements.len());
    elements.for_each(|element| out.encoded(element.0));
}

/// SLOWLOG GET: at most `count_max` entries, highest id first.
pub fn newest(replies: &[Encoded<'_>], count_max: usize, out: &mut Encoder<'_>) {
    write_array(sorted(replies, Reverse).into_iter().take(count_max), out);
}

/// ACL LOG: at most `count_max` entries, latest first, without their sequence numbers.
pub fn newest_unwrapped(replies: &[Encoded<'_>], count_max: usize, out: &mut Encoder<'_>) {
    let newest = sorted(replies, Reverse).into_iter().take(count_max);
    write_array(newest.map(|it| it.elements().nth(1).unwrap_or(Encoded(b"*0\r\n"))), out);
}

/// LATENCY HISTORY: earliest spike first.
pub fn earliest(replies: &[Encoded<'_>], out: &mut Encoder<'_>) {
    write_array(sorted(replies, |at_s| at_s).into_iter(), out);
}

/// Merges LATENCY LATEST replies: each event once, with its latest and its longest spike.
pub fn latest(replies: &[Encoded<'_>], out: &mut Encoder<'_>) {
    use Value::{Bulk, Integer};
    let mut kinds: Vec<(&[u8], [i64; 3])> = Vec::new();
    for event in replies.iter().flat_map(|reply| reply.elements()).filter_map(Encoded::value) {
        let [Bulk(name), Integer(at_s), Integer(ms), Integer(max_ms)] = *event.items() else {
            continue;
        };
        match kinds.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) if at_s > known[0] => *known = [at_s, ms, known[2].max(max_ms)],
            Some((_, known)) => known[2] = known[2].max(max_ms),
            None => kinds.push((name, [at_s, ms, max_ms])),
        }
    }
    out.array(kinds.len());
    for (name, values) in kinds {
        out.array(4);
        out.bulk(name);
        values.into_iter().for_each(|value| out.integer(value));
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::resp::Proto;

    use super::*;

    fn check(
        merge: impl FnOnce(&[Encoded<'_>], &mut Encoder<'_>),
        replies: &[&str],
        expected: &str,
    ) {
        let replies: Vec<String> = replies.iter().map(|reply| reply.replace(' ', "\r\n")).collect();
        let replies: Vec<_> = replies.iter().map(|reply| Encoded(reply.as_bytes())).collect();
        let mut bytes = Vec::new();
        merge(&replies, &mut Encoder::new(&mut bytes, Proto::Resp2));
        assert_eq!(String::from_utf8(bytes).unwrap().replace("\r\n", " "), expected);
    }

    #[test]
    fn slowlog_and_latency_history_replies_are_merged_in_order() {
        let replies = ["*2 *1 :9 *1 :3 ", "*0 ", "*1 *2 :5 $1 x "];
        check(|replies, out| newest(replies, 2, out), &replies, "*2 *1 :9 *2 :5 $1 x ");
        check(earliest, &replies, "*3 *1 :3 *2 :5 $1 x *1 :9 ");
    }

    #[test]
    fn latency_latest_lists_each_event_once() {
        let replies = ["*1 *4 $4 turn :7 :2 :9 ", "*1 *4 $4 turn :8 :1 :3 "];
        check(latest, &replies, "*1 *4 $4 turn :8 :1 :9 ");
    }
}
