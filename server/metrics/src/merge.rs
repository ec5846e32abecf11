//! Merges the shards' replies to SLOWLOG, ACL LOG and LATENCY, which cannot simply be concatenated.
//!
//! The replies come from Velodrome's own encoder, but possibly on another node. A malformed one is
//! read up to the first invalid element.

use velodrome_protocol::resp::{Encoded, Encoder, Value};

/// The elements of all replies, each with its leading integer.
fn elements<'a>(replies: &[Encoded<'a>]) -> Vec<(i64, Encoded<'a>)> {
    let all = replies.iter().flat_map(|reply| reply.elements());
    all.map(|element| (element.elements().next().map_or(0, Encoded::integer), element)).collect()
}

fn write_array(elements: &[(i64, Encoded<'_>)], out: &mut Encoder<'_>) {
    out.array(elements.len());
    elements.iter().for_each(|(_, element)| out.encoded(element.0));
}

/// SLOWLOG GET: at most `count_max` entries, highest id first.
pub fn newest(replies: &[Encoded<'_>], count_max: usize, out: &mut Encoder<'_>) {
    let mut all = elements(replies);
    all.sort_by_key(|(id, _)| std::cmp::Reverse(*id));
    all.truncate(count_max);
    write_array(&all, out);
}

/// ACL LOG: at most `count_max` entries, latest first, without their sequence numbers.
pub fn newest_unwrapped(replies: &[Encoded<'_>], count_max: usize, out: &mut Encoder<'_>) {
    let mut all = elements(replies);
    all.sort_by_key(|(order, _)| std::cmp::Reverse(*order));
    all.truncate(count_max);
    for (_, element) in &mut all {
        *element = element.elements().nth(1).unwrap_or(Encoded(b"*0\r\n"));
    }
    write_array(&all, out);
}

/// LATENCY HISTORY: earliest spike first.
pub fn earliest(replies: &[Encoded<'_>], out: &mut Encoder<'_>) {
    let mut all = elements(replies);
    all.sort_by_key(|(at_s, _)| *at_s);
    write_array(&all, out);
}

/// Merges LATENCY LATEST replies: each event once, with its latest and its longest spike.
pub fn latest(replies: &[Encoded<'_>], out: &mut Encoder<'_>) {
    let mut kinds: Vec<(&[u8], [i64; 3])> = Vec::new();
    for reply in replies {
        let Some(Value::Array(elements)) = reply.value() else { continue };
        for element in elements {
            let Value::Array(fields) = element else { continue };
            use Value::{Bulk, Integer};
            let [Bulk(name), Integer(at_s), Integer(ms), Integer(max_ms)] = fields[..] else {
                continue;
            };
            match kinds.iter_mut().find(|(known, _)| *known == name) {
                Some((_, known)) => {
                    let longest = known[2].max(max_ms);
                    if at_s > known[0] {
                        *known = [at_s, ms, longest];
                    }
                    known[2] = longest;
                }
                None => kinds.push((name, [at_s, ms, max_ms])),
            }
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
