//! Builds the DUMP payload of a stream that a client has read in pages.

use velodrome_collections::{Edits, Kind, Row};
use velodrome_protocol::command::StreamId;
use velodrome_protocol::resp::Value;

use super::fields::{self, Schemas, Word};
use super::groups::{ConsumerGroup, PendingEntry, UNKNOWN};
use super::{CONSUMER, Meta, entry, name, numbers};
use crate::dump::builder::payload_of_edits;

/// The rows of a stream so far. Its methods take RESP2 replies, and return `None` for one of another shape.
pub struct StreamBuilder {
    edits: Edits,
    schemas: Schemas<'static>,
}

impl StreamBuilder {
    /// Begins with the IDs, groups and consumers in a reply to `XINFO STREAM … FULL`.
    #[must_use]
    pub fn new(info: &Value<'_>) -> Option<Self> {
        let mut edits = Edits::new(Kind::Stream);
        let meta = Meta {
            last: id(info.field("last-generated-id")?)?,
            added: info.field("entries-added")?.as_count()?,
            max_deleted: id(info.field("max-deleted-entry-id")?)?,
        };
        meta.put(&mut edits);
        for group in info.field("groups")?.items() {
            let group_name = group.field("name")?.as_bytes()?;
            let last = id(group.field("last-delivered-id")?)?;
            let entries_read = group.field("entries-read")?.as_count().unwrap_or(UNKNOWN);
            ConsumerGroup { last, entries_read }.put(group_name, &mut edits);
            for consumer in group.field("consumers")?.items() {
                let row_name = name(CONSUMER, &[group_name, consumer.field("name")?.as_bytes()?]);
                let seen_ms = consumer.field("seen-time")?.as_count()?;
                // A consumer that was never active has -1 in the reply, and 0 here.
                let active_ms = consumer.field("active-time")?.as_count().unwrap_or(0);
                edits.put(&Row::pair(&row_name, &numbers(&[seen_ms, active_ms])));
            }
        }
        Some(Self { edits, schemas: Schemas::default() })
    }

    /// Adds an entry of a reply to XRANGE.
    pub fn entry(&mut self, reply: &Value<'_>) -> Option<()> {
        let [entry_id, words] = reply.items() else { return None };
        let words = words.items().iter().map(|it| it.as_bytes().map(Word::of));
        let words = words.collect::<Option<Vec<_>>>()?.into_iter();
        let names = fields::plain(words.clone().step_by(2));
        let mut encoded = Vec::new();
        match self.schemas.find_or_add(&names, &mut self.edits) {
            Some(schema) => fields::shared(schema, words.skip(1).step_by(2), &mut encoded),
            None => encoded = fields::plain(words),
        }
        self.edits.put(&Row::pair(&entry(id(entry_id)?), &encoded));
        Some(())
    }

    /// Adds an entry of a reply to XPENDING, whose idle time ends at the Unix time `now_ms`.
    pub fn pending_entry(&mut self, group: &[u8], reply: &Value<'_>, now_ms: u64) -> Option<()> {
        let [entry_id, consumer, idle_ms, count] = reply.items() else { return None };
        // A released entry has -1 in the reply, and 0 here.
        let at_ms = idle_ms.as_count().map_or(0, |idle_ms| now_ms.saturating_sub(idle_ms));
        let pending =
            PendingEntry { at_ms, count: count.as_count()?, consumer: consumer.as_bytes()? };
        pending.put(None, group, id(entry_id)?, &mut self.edits);
        Some(())
    }

    /// The payload.
    #[must_use]
    pub fn finish(self) -> Option<Vec<u8>> {
        payload_of_edits(self.edits)
    }
}

fn id(reply: &Value<'_>) -> Option<StreamId> {
    StreamId::parse(reply.as_bytes()?, 0).ok()
}
