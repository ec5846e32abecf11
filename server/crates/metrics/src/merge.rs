//! Merges the shards' replies to ACL LOG, which cannot simply be concatenated.

use std::cmp::Reverse;

use velodrome_protocol::resp::{Encoded, Encoder};

/// At most `count_max` entries, latest first, without their sequence numbers.
pub fn newest_unwrapped(replies: &[Encoded<'_>], count_max: usize, out: &mut Encoder<'_>) {
    let mut all: Vec<_> = replies.iter().flat_map(|reply| reply.elements()).collect();
    all.sort_by_cached_key(|it| Reverse(it.elements().next().map_or(0, Encoded::integer)));
    all.truncate(count_max);
    out.array(all.len());
    for entry in all {
        out.encoded(entry.elements().nth(1).unwrap_or(Encoded(b"*0\r\n")).0);
    }
}
