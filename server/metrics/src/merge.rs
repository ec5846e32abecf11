//! Merges the shards' replies to SLOWLOG, ACL LOG and LATENCY, which cannot simply be concatenated.
//!
//! The replies come from Velodrome's own encoder, but possibly on another node. A malformed one is
//! read up to the first invalid element.

use velodrome_protocol::resp::{Encoded, Encoder, Value};

/// The elements of all replies, each with its leading integer.
fn elements<'a>(parts: &[Encoded<'a>]) -> Vec<(i64, Encoded<'a>)> {
    let all = parts.iter().flat_map(|part| part.elements());
    all.map(|element| (element.elements().next().map_or(0, Encoded::integer), element)).collect()
}

fn write_array(elements: &[(i64, Encoded<'_>)], out: &mut Encoder<'_>) {
    out.array(elements.len());
    elements.iter().for_each(|(_, element)| out.encoded(element.0));
}

/// SLOWLOG GET: at most `count_max` entries, highest id first.
pub fn newest(parts: &[Encoded<'_>], count_max: usize, out: &mut Encoder<'_>) {
    let mut all = elements(parts);
    all.sort_by_key(|(id, _)| std::cmp::Reverse(*id));
    all.truncate(count_max);
    write_array(&all, out);
}

/// ACL LOG: at most `count_max` entries, latest first, without their sequence numbers.
pub fn newest_inside(parts: &[Encoded<'_>], count_max: usize, out: &mut Encoder<'_>) {
    let mut all = elements(parts);
    all.sort_by_key(|(order, _)| std::cmp::Reverse(*order));
    all.truncate(count_max);
    for (_, element) in &mut all {
        *element = element.elements().nth(1).unwrap_or(Encoded(b"*0\r\n"));
    }
    write_array(&all, out);
}

/// LATENCY HISTORY: earliest spike first.
pub fn earliest(parts: &[Encoded<'_>], out: &mut Encoder<'_>) {
    let mut all = elements(parts);
    all.sort_by_key(|(at_s, _)| *at_s);
    write_array(&all, out);
}

/// LATENCY LATEST: each kind once, with its latest and its longest spike.
pub fn latest(parts: &[Encoded<'_>], out: &mut Encoder<'_>) {
    let mut kinds: Vec<(&[u8], [i64; 3])> = Vec::new();
    for part in parts {
        let Some(Value::Array(elements)) = part.value() else { continue };
        for element in elements {
            let Value::Array(fields) = element else { continue };
            use Value::{Bulk, Integer};
            let [Bulk(name), Integer(at_s), Integer(ms), Integer(most)] = fields[..] else {
                continue;
            };
            match kinds.iter_mut().find(|(known, _)| *known == name) {
                Some((_, known)) => {
                    let longest = known[2].max(most);
                    if at_s > known[0] {
                        *known = [at_s, ms, longest];
                    }
                    known[2] = longest;
                }
                None => kinds.push((name, [at_s, ms, most])),
            }
        }
    }
    out.array(kinds.len());
    for (name, figures) in kinds {
        out.array(4);
        out.bulk(name);
        figures.into_iter().for_each(|figure| out.integer(figure));
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::resp::Proto;

    use super::*;

    fn check(merge: impl FnOnce(&[Encoded<'_>], &mut Encoder<'_>), parts: &[&str], expected: &str) {
        let parts: Vec<String> = parts.iter().map(|part| part.replace(' ', "\r\n")).collect();
        let parts: Vec<_> = parts.iter().map(|part| Encoded(part.as_bytes())).collect();
        let mut bytes = Vec::new();
        merge(&parts, &mut Encoder::new(&mut bytes, Proto::Resp2));
        assert_eq!(String::from_utf8(bytes).unwrap().replace("\r\n", " "), expected);
    }

    #[test]
    fn elements_are_sorted() {
        let parts = ["*2 *1 :9 *1 :3 ", "*0 ", "*1 *2 :5 $1 x "];
        check(|parts, out| newest(parts, 2, out), &parts, "*2 *1 :9 *2 :5 $1 x ");
        check(earliest, &parts, "*3 *1 :3 *2 :5 $1 x *1 :9 ");
    }

    #[test]
    fn each_kind_of_spike_appears_once() {
        let parts = ["*1 *4 $4 turn :7 :2 :9 ", "*1 *4 $4 turn :8 :1 :3 "];
        check(latest, &parts, "*1 *4 $4 turn :8 :1 :9 ");
    }
}
