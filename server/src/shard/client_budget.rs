//! The node's budget for client memory, `--client-memory-max`.
//!
//! It is not divided among the shards, so no limit depends on their number. Each shard reports what
//! its own clients use, and decides by the node's total.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use velodrome_commands::limits::SMALL_REPLY_BYTES;

use crate::limits::{
    CLIENT_BYTES_REPORTED_MIN, CLIENT_SHARES, INPUT_STALL_BYTES, LARGE_RESULT_BYTES,
    MULTI_QUEUE_BYTES_MAX, OUTPUT_BYTES_PER_TURN_MAX, OUTPUT_STALL_BYTES, SPARE_MAPPINGS_BYTES_MAX,
    TICK_MS,
};
use crate::mail::reply_memory::{Charge, NodeTotal, ReplyClass};

/// One size class for each power of two. The last has all larger sizes too.
const SIZE_CLASSES: usize = 32;

/// One shard's view of the budget.
#[derive(Debug)]
pub(crate) struct ClientBudget {
    bytes_max: usize,
    shards: usize,
    node: Arc<ClientUsage>,
    /// A direct handle to the total in `node`, because every run of requests reads it.
    node_total: NodeTotal,
    /// This shard's part of the node's totals.
    reported_bytes: usize,
    reported_replies: UnreadReplies,
    reported_by_class: [usize; SIZE_CLASSES],
}

/// What the clients of all shards use, as last reported.
#[derive(Debug, Default)]
pub(crate) struct ClientUsage {
    bytes: NodeTotal,
    /// The part that is replies: in transit, and while memory is tight also those that are unread.
    reply_bytes: NodeTotal,
    /// The sum of each shard's [`UnreadReplies::largest_bytes`].
    largest_reply_bytes: AtomicUsize,
    /// Until when it counts that a read has waited for memory.
    waiting_until_ms: AtomicU64,
    /// The memory of the clients in each size class, as of each shard's last tick. Memory of no single
    /// client is in the first class.
    by_class: [AtomicUsize; SIZE_CLASSES],
    /// What the running `KEYS`, `KEYTREE` and `FT.SEARCH` commands have found.
    pub(crate) swept_bytes: Arc<AtomicUsize>,
    /// Connections closed because of `client-output-buffer-limit`.
    pub(crate) output_limit_disconnections: AtomicU64,
}

/// The replies that one shard has produced or received, and has not sent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UnreadReplies {
    pub(crate) bytes: usize,
    /// The most of one client that awaits no further reply.
    pub(crate) largest_bytes: usize,
}

/// How much a connection may buffer before it must wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// Unread replies; beyond this the next command waits.
    pub(crate) unsent_bytes: usize,
    /// Unexecuted requests; beyond this, reading from the connection stops.
    pub(crate) unparsed_bytes: usize,
    /// Memory is low, so replies expected from other shards count as well.
    pub(crate) is_tight: bool,
}

impl ClientBudget {
    /// A budget without a limit.
    pub(crate) fn new(node: Arc<ClientUsage>, shards: usize) -> Self {
        Self {
            bytes_max: usize::MAX,
            shards,
            node_total: node.bytes.clone(),
            node,
            reported_bytes: 0,
            reported_replies: UnreadReplies::default(),
            reported_by_class: [0; SIZE_CLASSES],
        }
    }

    pub(crate) fn set_limit(&mut self, bytes: u64) {
        self.bytes_max = usize::try_from(bytes).unwrap_or(usize::MAX);
    }

    /// Reports the memory of this shard's clients, unless it has hardly changed.
    #[inline]
    pub(crate) fn report_if_changed(&mut self, own_bytes: usize) {
        if own_bytes.abs_diff(self.reported_bytes) >= CLIENT_BYTES_REPORTED_MIN {
            replace_part(&self.node_total, &mut self.reported_bytes, own_bytes);
        }
    }

    /// Reports the memory of this shard's clients, in total and for each.
    pub(crate) fn report(&mut self, own_bytes: usize, clients: impl Iterator<Item = usize>) {
        replace_part(&self.node_total, &mut self.reported_bytes, own_bytes);
        let mut by_class = [0; SIZE_CLASSES];
        clients.for_each(|bytes| by_class[class_of(bytes)] += bytes);
        by_class[0] += own_bytes.saturating_sub(by_class.iter().sum());
        for (class, bytes) in by_class.into_iter().enumerate() {
            replace_part(&self.node.by_class[class], &mut self.reported_by_class[class], bytes);
        }
    }

    /// The memory of the node's clients, of which this shard's use `own_bytes`.
    #[inline]
    fn node_bytes(&self, own_bytes: usize) -> usize {
        self.node_total.load(Relaxed) - self.reported_bytes + own_bytes
    }

    /// By how much the node's clients exceed the limit.
    pub(crate) fn excess_bytes(&self, own_bytes: usize) -> usize {
        self.node_bytes(own_bytes).saturating_sub(self.bytes_max)
    }

    /// Whether a client of this size is to blame: the limit is exceeded even without the clients
    /// of larger classes.
    pub(crate) fn blames(&self, client_bytes: usize, own_bytes: usize) -> bool {
        let larger = &self.node.by_class[class_of(client_bytes) + 1..];
        let excess_bytes = self.excess_bytes(own_bytes);
        excess_bytes > 0 && excess_bytes > larger.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }

    /// Whether such a client may be closed. Memory that a shard has taken since its last tick does not
    /// count, because it may belong to a heavier client.
    pub(crate) fn may_close(&self, client_bytes: usize, own_bytes: usize) -> bool {
        let not_larger = &self.node.by_class[..=class_of(client_bytes)];
        not_larger.iter().map(|bytes| bytes.load(Relaxed)).sum::<usize>() > self.bytes_max
            && self.blames(client_bytes, own_bytes)
    }

    /// How much each of about `connections` on the node may buffer. The threshold is dynamic: it
    /// falls from half of the limit to an equal share as the node fills from a half to three
    /// quarters. A few heavy clients therefore stop early, and leave memory for the others.
    #[inline]
    pub(crate) fn allowance(&self, own_bytes: usize, connections: usize) -> Allowance {
        let node_bytes = self.node_bytes(own_bytes);
        let is_tight = node_bytes > self.bytes_max / 2;
        if !is_tight {
            let unsent_bytes = OUTPUT_STALL_BYTES.max(self.bytes_max / 2);
            return Allowance { unsent_bytes, unparsed_bytes: INPUT_STALL_BYTES, is_tight };
        }
        let share = self.bytes_max / CLIENT_SHARES / connections.max(1);
        Allowance {
            unsent_bytes: share.min(OUTPUT_STALL_BYTES).max(2 * self.spare_bytes(node_bytes)),
            unparsed_bytes: share.min(INPUT_STALL_BYTES),
            is_tight,
        }
    }

    /// What is left of the three quarters that heavy clients may fill.
    fn spare_bytes(&self, node_bytes: usize) -> usize {
        (self.bytes_max / 4 * 3).saturating_sub(node_bytes)
    }

    /// The size to which a shard's table of subscriptions or watched keys may grow from
    /// `table_bytes`. No client may take more of it than it leaves free.
    pub(crate) fn table_bytes_max(&self, table_bytes: usize) -> usize {
        let bytes = table_bytes + self.spare_bytes(self.node_total.load(Relaxed));
        bytes.clamp(self.tracked_bytes_max(), self.spare_bytes(0))
    }

    /// The maximum size of a shard's table of tracked keys, which spread evenly.
    pub(crate) fn tracked_bytes_max(&self) -> usize {
        self.bytes_max / 4 / self.shards
    }

    /// The maximum size of a shard's pub/sub messages for a node without a link.
    pub(crate) fn bridged_bytes_max(&self) -> usize {
        self.bytes_max / 4 / self.shards
    }

    /// The maximum size of a shard's before-images for one export.
    pub(crate) fn export_bytes_max(&self) -> usize {
        self.bytes_max / 2 / self.shards
    }

    /// The memory that the node may keep for the next large requests: a part of what its clients leave.
    pub(crate) fn spare_mappings_bytes_max(&self) -> usize {
        self.spare_bytes(self.node_total.load(Relaxed)).min(SPARE_MAPPINGS_BYTES_MAX)
    }

    /// Reports this shard's unread replies.
    pub(crate) fn report_replies(&mut self, replies: UnreadReplies) {
        let node = &self.node;
        let reported = &mut self.reported_replies;
        replace_part(&node.reply_bytes, &mut reported.bytes, replies.bytes);
        replace_part(&node.largest_reply_bytes, &mut reported.largest_bytes, replies.largest_bytes);
    }

    /// Counts a reply that belongs to no shard at the moment.
    pub(crate) fn charge(&self, bytes: usize) -> Box<Charge> {
        Box::new(Charge::new([self.node_total.clone(), self.node.reply_bytes.clone()], bytes))
    }

    #[inline]
    pub(crate) fn charge_if_large(&self, bytes: usize) -> Option<Box<Charge>> {
        (bytes >= LARGE_RESULT_BYTES).then(|| self.charge(bytes))
    }

    pub(crate) fn class_of_reply(&self, bytes: usize) -> ReplyClass {
        match bytes {
            ..SMALL_REPLY_BYTES => ReplyClass::Small,
            SMALL_REPLY_BYTES..LARGE_RESULT_BYTES => ReplyClass::Medium,
            _ if bytes < self.bytes_max / 4 => ReplyClass::Large,
            _ => ReplyClass::Huge,
        }
    }

    /// The largest reply that may be produced now, after `fresh_bytes` that are not counted yet.
    ///
    /// Large replies leave the last eighth of the limit to the others. Replies may always take a quarter
    /// of it, because the waiting requests themselves may fill the rest. Each shard's largest
    /// reply delays only those that are as large, or one long download would stall all clients.
    pub(crate) fn largest_reply(&self, own_bytes: usize, fresh_bytes: usize) -> ReplyClass {
        let reply_bytes = self.node.reply_bytes.load(Relaxed) + fresh_bytes;
        self.largest_reply_at(self.node_bytes(own_bytes) + fresh_bytes, reply_bytes, 0)
    }

    /// The largest reply that other nodes may produce for this one. They stop earlier, because more is
    /// on its way.
    pub(crate) fn largest_remote_reply(&self, own_bytes: usize) -> ReplyClass {
        let reply_bytes = self.node.reply_bytes.load(Relaxed);
        self.largest_reply_at(self.node_bytes(own_bytes), reply_bytes, self.bytes_max / 8)
    }

    fn largest_reply_at(
        &self,
        bytes: usize,
        reply_bytes: usize,
        margin_bytes: usize,
    ) -> ReplyClass {
        // Output enters `bytes` only at the next poll.
        let bytes = bytes.max(reply_bytes) + margin_bytes;
        let eighth = self.bytes_max / 8;
        let other_bytes = reply_bytes.saturating_sub(self.node.largest_reply_bytes.load(Relaxed));
        if bytes < 7 * eighth || reply_bytes <= 2 * eighth {
            ReplyClass::Huge
        } else if other_bytes < 2 * eighth {
            ReplyClass::Large
        } else if bytes < self.bytes_max || other_bytes < 3 * eighth {
            ReplyClass::Medium
        } else {
            ReplyClass::Small
        }
    }

    /// Notes that a read waits for the memory of other clients' replies.
    pub(crate) fn record_waiting_read(&self, now_ms: u64) {
        self.node.waiting_until_ms.store(now_ms + TICK_MS, Relaxed);
    }

    /// How much memory this shard should take from slow readers, for the reads that wait on any shard.
    pub(crate) fn wanted_bytes(&self, now_ms: u64) -> usize {
        let is_wanted = now_ms < self.node.waiting_until_ms.load(Relaxed);
        if is_wanted { self.bytes_max / 2 / self.shards } else { 0 }
    }

    /// The maximum size of a MULTI queue.
    pub(crate) fn queue_bytes_max(&self) -> usize {
        self.bytes_max.min(MULTI_QUEUE_BYTES_MAX)
    }

    /// Bytes of replies that one turn may produce.
    pub(crate) fn turn_output_bytes_max(&self) -> usize {
        (self.bytes_max / CLIENT_SHARES / self.shards).min(OUTPUT_BYTES_PER_TURN_MAX)
    }

    /// Whether a shard's part of `KEYS` or of a search may have found this much. All running ones
    /// share half of the limit, and each may have an even part of that.
    pub(crate) fn allows_sweep(&self, found_bytes: usize) -> bool {
        found_bytes <= self.bytes_max / 2 / self.shards
            || self.node.swept_bytes.load(Relaxed) <= self.bytes_max / 2
    }
}

fn class_of(bytes: usize) -> usize {
    (bytes.max(1).ilog2() as usize).min(SIZE_CLASSES - 1)
}

/// Changes one shard's part of a node-wide total.
fn replace_part(total: &AtomicUsize, part: &mut usize, bytes: usize) {
    if bytes != *part {
        total.fetch_add(bytes.wrapping_sub(std::mem::replace(part, bytes)), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Two shards of a node with a limit of 64 MiB.
    fn two_of(shards: usize) -> [ClientBudget; 2] {
        let node = Arc::<ClientUsage>::default();
        [0, 1].map(|_| {
            let mut budget = ClientBudget::new(node.clone(), shards);
            budget.set_limit(64 << 20);
            budget
        })
    }

    #[test]
    fn limits_do_not_depend_on_the_shard_count() {
        for shards in [2, 8, 256] {
            let [budget, _] = two_of(shards);
            assert_eq!(budget.allowance(0, 100).unsent_bytes, 32 * MIB);
            assert_eq!(budget.table_bytes_max(0), 48 * MIB);
            assert_eq!(budget.queue_bytes_max(), 64 * MIB);
        }
    }

    #[test]
    fn the_allowance_falls_as_another_shard_fills_the_node() {
        let [budget, mut other] = two_of(8);
        for (used, allowed) in [(32, 32 * MIB), (40, 16 * MIB), (48, MIB / 2), (0, 32 * MIB)] {
            other.report_if_changed(used * MIB);
            assert_eq!(budget.allowance(0, 16).unsent_bytes, allowed, "at {used} MiB");
        }
    }

    #[test]
    fn replies_of_all_shards_decide_which_reads_start() {
        let [budget, mut other] = two_of(8);
        for (used, replies, largest, class) in [
            (50, 50, 1, ReplyClass::Huge),
            (58, 58, 1, ReplyClass::Medium),
            (64, 64, 1, ReplyClass::Small),
            (100, 10, 1, ReplyClass::Huge),
            (200, 200, 195, ReplyClass::Large),
        ] {
            other.report_if_changed(used * MIB);
            other.report_replies(UnreadReplies {
                bytes: replies * MIB,
                largest_bytes: largest * MIB,
            });
            assert_eq!(budget.largest_reply(0, 0), class, "{used} {replies} {largest}");
        }
    }

    #[test]
    fn a_reply_in_transit_counts_until_it_arrives() {
        let [budget, other] = two_of(2);
        let charge = other.charge(64 * MIB);
        assert_eq!(budget.largest_reply(0, 0), ReplyClass::Small);
        drop(charge);
        assert_eq!(budget.largest_reply(0, 0), ReplyClass::Huge);
    }

    #[test]
    fn only_the_heaviest_clients_of_the_node_are_to_blame() {
        let [budget, mut other] = two_of(8);
        other.report(60 * MIB, [60 * MIB].into_iter());
        assert!(!other.blames(60 * MIB, 60 * MIB), "the node is within its limit");
        assert!(!budget.blames(10 * MIB, 10 * MIB));
        assert!(budget.blames(MIB, 70 * MIB), "seventy such clients exceed the limit themselves");
    }

    #[test]
    fn no_client_is_closed_until_another_shard_has_reported_who_took_its_memory() {
        let [mut budget, mut other] = two_of(8);
        budget.report(10 * MIB, [10 * MIB].into_iter());
        other.report_if_changed(60 * MIB);
        assert!(!budget.may_close(10 * MIB, 10 * MIB));
        for (clients, is_to_blame) in [(&[60 * MIB][..], false), (&[MIB; 60], true), (&[], true)] {
            other.report(60 * MIB, clients.iter().copied());
            assert_eq!(budget.may_close(10 * MIB, 10 * MIB), is_to_blame, "{clients:?}");
        }
        other.report_if_changed(0);
        assert!(!budget.may_close(10 * MIB, 10 * MIB), "freed memory counts at once");
    }
}
