//! Idempotent producers: a stream remembers their latest messages, and XADD does not repeat one.
//!
//! A message is forgotten when its entry's ID is older than the stream's duration, or when its
//! producer has too many. Each new message removes a few expired ones, so idle producers leave nothing behind.

use velodrome_collections::{Edits, Kind, Row, encode_strings};
use velodrome_protocol::command::{MessageId, StreamId};
use velodrome_protocol::resp::{Args, Encoder};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    MESSAGE, MESSAGE_BY_AGE, MESSAGE_BY_PRODUCER, PRODUCER_LIMITS, Stream, id_at, name, number,
    numbers, with_id,
};

const DURATION_DEFAULT_S: u64 = 100;
const MESSAGES_MAX_DEFAULT: u64 = 100;
/// More than one, so that expired messages are removed faster than new ones arrive.
const EXPIRED_PER_WRITE_MAX: usize = 4;

/// A producer's message.
pub(super) struct Message<'a> {
    producer: &'a [u8],
    id: Vec<u8>,
}

impl<'a> Message<'a> {
    pub(super) fn new(producer: &'a [u8], id: &[u8]) -> Self {
        Self { producer, id: id.to_vec() }
    }

    /// The message of an XADD. Without an ID its fields identify it, in any order.
    pub(super) fn of(message: MessageId<'a>, fields: Args<'_>) -> Self {
        let digest = || {
            let pairs = (0..fields.len())
                .step_by(2)
                .map(|at| encode_strings(fields.range(at..at + 2).iter()));
            pairs.map(|pair| xxh3_128(&pair)).fold(0, u128::wrapping_add).to_be_bytes().to_vec()
        };
        Self { producer: message.producer, id: message.id.map_or_else(digest, <[u8]>::to_vec) }
    }

    /// The entry that this message has added, if the stream remembers it.
    pub(super) fn entry(&self, stream: &Stream<'_>, now_ms: u64) -> Option<StreamId> {
        self.stored_entry(stream).filter(|entry| !Summary::of(stream).has_expired(*entry, now_ms))
    }

    fn stored_entry(&self, stream: &Stream<'_>) -> Option<StreamId> {
        stream.view.get(&name(MESSAGE, &[self.producer, &self.id])).map(|row| id_at(row.value, 0))
    }

    /// Adds the edits that remember this message as `entry`.
    pub(super) fn remember(
        &self,
        stream: &Stream<'_>,
        entry: StreamId,
        now_ms: u64,
        edits: &mut Edits,
    ) {
        let summary = Summary::of(stream);
        let is_expired = |row: &Row<'_>| summary.has_expired(id_at(&row.name[1..], 0), now_ms);
        let expired =
            stream.rows(&[MESSAGE_BY_AGE]).take(EXPIRED_PER_WRITE_MAX).take_while(is_expired);
        let own = name(MESSAGE_BY_PRODUCER, &[self.producer]);
        let surplus = (stream.count(&own) + 1).saturating_sub(summary.messages_max);
        for row in expired.chain(stream.rows(&own).take(surplus as usize)) {
            let (producer, id) = row.value[8..].split_at(number(row.value, 0) as usize);
            Message::new(producer, id).forget(stream, edits);
        }
        self.forget(stream, edits);

        let [by_message, by_age, by_producer] = self.row_names(entry);
        let both = [&numbers(&[self.producer.len() as u64]), self.producer, &self.id].concat();
        edits.put(&Row::pair(&by_message, &numbers(&[entry.ms, entry.seq])));
        edits.put(&Row::pair(&by_age, &both));
        edits.put(&Row::pair(&by_producer, &both));
        Summary { added: summary.added + 1, ..summary }.put(edits);
    }

    fn forget(&self, stream: &Stream<'_>, edits: &mut Edits) {
        let names = self.stored_entry(stream).into_iter().flat_map(|entry| self.row_names(entry));
        names.for_each(|name| edits.remove(&name));
    }

    fn row_names(&self, entry: StreamId) -> [Vec<u8>; 3] {
        // XIDMPRECORD can give one entry several messages.
        let by_message = name(MESSAGE, &[self.producer, &self.id]);
        let unique = |prefix| [&with_id(prefix, entry), &by_message[1..]].concat();
        [
            by_message.clone(),
            unique(vec![MESSAGE_BY_AGE]),
            unique(name(MESSAGE_BY_PRODUCER, &[self.producer])),
        ]
    }
}

/// A stream's limits on messages, and its counts of them.
#[derive(Clone, Copy, PartialEq)]
struct Summary {
    duration_s: u64,
    /// For each producer.
    messages_max: u64,
    added: u64,
    duplicates: u64,
}

impl Summary {
    fn of(stream: &Stream<'_>) -> Self {
        let [duration_s, messages_max, added, duplicates] =
            match stream.view.get(&[PRODUCER_LIMITS]) {
                Some(row) => std::array::from_fn(|at| number(row.value, at)),
                None => [DURATION_DEFAULT_S, MESSAGES_MAX_DEFAULT, 0, 0],
            };
        Self { duration_s, messages_max, added, duplicates }
    }

    fn put(self, edits: &mut Edits) {
        let value = numbers(&[self.duration_s, self.messages_max, self.added, self.duplicates]);
        edits.put(&Row::pair(&[PRODUCER_LIMITS], &value));
    }

    fn has_expired(self, entry: StreamId, now_ms: u64) -> bool {
        now_ms.saturating_sub(entry.ms) >= self.duration_s * 1000
    }
}

/// The edits of XCFGSET. As in Redis, a change discards all remembered messages.
pub(super) fn configure(
    stream: &Stream<'_>,
    duration_s: Option<u64>,
    messages_max: Option<u64>,
) -> Edits {
    let (old, mut edits) = (Summary::of(stream), Edits::new(Kind::Stream));
    let new = Summary {
        duration_s: duration_s.unwrap_or(old.duration_s),
        messages_max: messages_max.unwrap_or(old.messages_max),
        ..old
    };
    if new != old {
        let remembered = stream.ranks(&[MESSAGE]).start..stream.ranks(&[MESSAGE_BY_PRODUCER]).end;
        if !remembered.is_empty() {
            edits.cut(remembered.start, remembered.end - remembered.start);
        }
        new.put(&mut edits);
    }
    edits
}

/// The edits of an XADD that repeats a message.
pub(super) fn count_duplicate(stream: &Stream<'_>) -> Edits {
    let (summary, mut edits) = (Summary::of(stream), Edits::new(Kind::Stream));
    Summary { duplicates: summary.duplicates + 1, ..summary }.put(&mut edits);
    edits
}

/// How many fields [`write_info`] adds to XINFO STREAM. A stream that has never had to do with
/// producers gets none, because older clients fail on unknown fields.
pub(super) fn info_len(stream: &Stream<'_>) -> usize {
    if stream.view.get(&[PRODUCER_LIMITS]).is_some() { 6 } else { 0 }
}

pub(super) fn write_info(stream: &Stream<'_>, out: &mut Encoder<'_>) {
    let (summary, ranks) = (Summary::of(stream), stream.ranks(&[MESSAGE_BY_PRODUCER]));
    let (mut producers, mut rank) = (0, ranks.start);
    while let Some(row) = stream.view.rows_from(rank).next().filter(|_| rank < ranks.end) {
        let producer = &row.value[8..][..number(row.value, 0) as usize];
        (producers, rank) =
            (producers + 1, stream.ranks(&name(MESSAGE_BY_PRODUCER, &[producer])).end);
    }
    let fields = [
        ("idmp-duration", summary.duration_s),
        ("idmp-maxsize", summary.messages_max),
        ("pids-tracked", producers),
        ("iids-tracked", stream.count(&[MESSAGE])),
        ("iids-added", summary.added),
        ("iids-duplicates", summary.duplicates),
    ];
    for (name, value) in &fields[..info_len(stream)] {
        out.field(name).integer(*value as i64);
    }
}
