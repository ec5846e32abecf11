//! A shard's part of the reply to a query, while it is written in steps.
//!
//! It is an array of the total and four strings for each hit, which `reply.rs` reads. For a coordinator
//! on the same node, a long one is wrapped in a bulk string whose bytes are shared, not copied.

use velodrome_commands::ZeroCopyValue;
use velodrome_engine::{LongValue, ValueBuilder};
use velodrome_protocol::resp::{Encoder, Proto};

use crate::limits::{LOOKUP_NS, STEP_NS};
use crate::work::Work;

/// A longer part is shared.
const COPIED_BYTES_MAX: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct Part {
    /// All that was written, or what follows `shared`.
    bytes: Vec<u8>,
    shared: Option<ValueBuilder>,
    /// The fields of the last hit while they are being copied, and how much of them has been.
    unwritten: Option<(Vec<u8>, usize)>,
}

impl Part {
    /// Begins a part whose hits take about `len` bytes.
    pub(crate) fn new(total: u64, hit_count: usize, len: usize, may_share: bool) -> Self {
        let shared = (may_share && len > COPIED_BYTES_MAX).then(|| ValueBuilder::new(None, 0));
        let mut bytes = Vec::with_capacity(if shared.is_some() { 0 } else { len });
        let mut out = Encoder::new(&mut bytes, Proto::Resp2);
        out.array(1 + 4 * hit_count);
        out.integer(total as i64);
        Self { bytes, shared, unwritten: None }
    }

    /// Begins a hit with its rank, its key and its order. [`Part::catch_up`] completes it.
    pub(crate) fn add(&mut self, strings: [&[u8]; 3], fields: Vec<u8>, work: &mut Work) {
        assert!(self.unwritten.is_none(), "the hit before it is complete");
        let mut out = Encoder::new(&mut self.bytes, Proto::Resp2);
        strings.into_iter().for_each(|string| out.bulk(string));
        out.bulk_header(fields.len());
        work.add(LOOKUP_NS + strings[0].len() + strings[2].len());
        self.unwritten = Some((fields, 0));
    }

    /// Continues the last hit. Returns whether it is complete, and the step has time for another.
    pub(crate) fn catch_up(&mut self, work: &mut Work) -> bool {
        if let Some((fields, written)) = &mut self.unwritten {
            let mut out = Encoder::new(&mut self.bytes, Proto::Resp2);
            let step = &fields[*written..fields.len().min(*written + STEP_NS)];
            out.encoded(step);
            work.add(step.len());
            *written += step.len();
            if *written == fields.len() {
                out.bulk_end();
                self.unwritten = None;
            }
        }
        if let Some(shared) = &mut self.shared {
            shared.push(false, &self.bytes);
            self.bytes.clear();
        }
        self.unwritten.is_none() && !work.is_used_up()
    }

    /// Writes it as a whole reply, once it has caught up.
    pub(crate) fn write(self, out: &mut Encoder<'_>) -> Option<ZeroCopyValue> {
        assert!(self.unwritten.is_none() && out.written_len() == 0);
        let Some(shared) = self.shared else {
            *out.bytes() = self.bytes;
            return None;
        };
        let Some(LongValue::String(value)) = shared.finish(0) else {
            out.error("OOM the system has no memory for the results: use a lower LIMIT, or RETURN");
            return None;
        };
        out.bulk_header(value.len());
        out.bulk_end();
        Some(ZeroCopyValue { value, trailing_len: 2 })
    }
}
