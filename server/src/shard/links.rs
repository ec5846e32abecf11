//! This shard's links to other nodes: receiving and sending message batches, and detecting lost
//! nodes.

use std::ops::Range;

use velodrome_control::Ask;
use velodrome_control::features::Features;
use velodrome_net::{Chunk, ConnId};
use velodrome_protocol::resp::{Args, Proto};
use velodrome_ring::replication::{BYTES_PER_MS_MIN, Member};

use crate::cluster::lane::{Lane, PIECE};
use crate::cluster::links::{HEAD_LEN, Link, lost_answer, write_frame};
use crate::cluster::old_commands;
use crate::limits::{
    FRAME_BYTES_MAX, LINK_BEAT_MS, LINK_SILENCE_MS_MAX, LINK_UNSENT_BYTES_MAX, LONG_FRAME_BYTES,
};
use crate::mail::parcel::{Item, Note, Parcel};
use crate::session::outlet::settle;
use crate::session::replies::Ready;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::work::Work;

/// How often a node sends its clock over a link.
const CLOCK_TOLD_EVERY_MS: u64 = 1000;

impl Shard {
    /// Registers a new link to another node, with the features that the node supports.
    pub(crate) fn linked(
        &mut self,
        conn: ConnId,
        (peer, features): (Member, Features),
        number: u16,
    ) {
        let (heard_ms, sent_ms) = (self.moment.now_ms, 0);
        let (received, pieces, is_full) = (Vec::new(), Vec::new(), false);
        let lane = Lane::new(self.links.piece_bytes);
        self.links.all.push(Link {
            conn,
            peer,
            features,
            number,
            received,
            pieces,
            lane,
            heard_ms,
            began_ms: None,
            sent_ms,
            told_ms: 0,
            ahead_ms: None,
            busy_until_ms: 0,
            is_full,
        });
        self.links.older.retain(|node| *node != peer.node);
        if !features.include(Features::TOGETHER) {
            self.links.older.push(peer.node);
        }
        self.engine.effects_mut().has_older = !self.links.older.is_empty();
        self.copies_reconnected(peer);
        self.ask_for_leases();
        self.repeat_prefixes();
        self.register_waits_again(peer);
        self.retry_detours();
    }

    /// Whether there is a link to the node at this address, even one whose send buffer is full.
    pub(crate) fn has_link(&self, address: u16) -> bool {
        let linked = |member| self.links.all.iter().any(|link| link.peer == member);
        self.routes.peer(address).is_some_and(|peer| linked(peer.member))
    }

    /// The features of the node at this address, if there is a link to it.
    pub(crate) fn features_of(&self, address: u16) -> Option<Features> {
        let member = self.routes.peer(address)?.member;
        self.links.all.iter().find(|link| link.peer == member).map(|link| link.features)
    }

    /// The error for a request that the node at this address is too old to support; `None` if it
    /// may be sent.
    #[inline]
    pub(crate) fn refusal_by_release(&self, address: u16, args: Args<'_>) -> Option<String> {
        if self.routes.is_own(address) {
            return None;
        }
        old_commands::refusal(self.features_of(address)?, args)
    }

    /// Whether requests for this address can be sent at the moment.
    pub(crate) fn reaches(&self, address: u16) -> bool {
        let linked =
            |member| self.links.all.iter().any(|link| link.peer == member && !link.is_full);
        self.routes.peer(address).is_some_and(|peer| linked(peer.member))
    }

    /// Handles bytes received over a link.
    pub(crate) fn receive_abroad(&mut self, conn: ConnId, chunk: &Chunk, wire: &mut impl Wire) {
        let now_ms = self.moment.now_ms;
        let Some(link) = self.links.all.iter_mut().find(|link| link.conn == conn) else { return };
        link.heard_ms = now_ms;
        link.began_ms.get_or_insert(now_ms);
        let peer = link.peer;
        if self.routes.peers().iter().all(|known| known.member != peer) {
            // The routes will include the node shortly.
            return link.received.extend_from_slice(chunk);
        }
        let mut received = std::mem::take(&mut link.received);
        let used = if received.is_empty() {
            let used = self.take_frames((conn, peer), chunk, false, wire);
            received.extend_from_slice(&chunk[used.unwrap_or(0)..]);
            used.map(|_| 0)
        } else {
            received.extend_from_slice(chunk);
            self.take_frames((conn, peer), &received, false, wire)
        };
        let Some(used) = used else {
            tracing::error!(
                ?peer,
                "a node sent a message that this version does not understand: use one version"
            );
            return wire.abort(conn);
        };
        received.drain(..used);
        if let Some(link) = self.links.all.iter_mut().find(|link| link.conn == conn) {
            link.received = received;
        }
    }

    /// Handles all complete frames. Returns the bytes consumed, or `None` if a frame is invalid.
    /// Frames reassembled from chunks must not contain chunks.
    fn take_frames(
        &mut self,
        link: (ConnId, Member),
        bytes: &[u8],
        in_pieces: bool,
        wire: &mut impl Wire,
    ) -> Option<usize> {
        let mut at = 0;
        while let Some((head, rest)) = bytes[at..].split_first_chunk::<HEAD_LEN>() {
            let [a, b, c, d, to, to_high, from, from_high] = *head;
            let len = u32::from_le_bytes([a, b, c, d]) as usize;
            if len > FRAME_BYTES_MAX {
                return None;
            }
            let Some(parcel) = rest.get(..len) else { break };
            let cores = (u16::from_le_bytes([to, to_high]), u16::from_le_bytes([from, from_high]));
            if cores.0 == PIECE && !in_pieces {
                self.take_piece(link, parcel, wire)?;
            } else if len > 0 {
                self.take_frame(link, cores, parcel, wire)?;
            }
            at += HEAD_LEN + len;
        }
        Some(at)
    }

    fn take_piece(
        &mut self,
        (conn, peer): (ConnId, Member),
        piece: &[u8],
        wire: &mut impl Wire,
    ) -> Option<()> {
        let mut links = self.links.all.iter_mut();
        let link = links.find(|it| it.conn == conn && it.features.include(Features::PIECES))?;
        let mut frames = std::mem::take(&mut link.pieces);
        frames.extend_from_slice(piece);
        let used = self.take_frames((conn, peer), &frames, true, wire)?;
        if used > 0 {
            // Reallocate, to free the memory of a large frame.
            frames = frames[used..].to_vec();
        }
        let mut links = self.links.all.iter_mut();
        links.find(|link| link.conn == conn)?.pieces = frames;
        Some(())
    }

    fn take_frame(
        &mut self,
        (conn, peer): (ConnId, Member),
        (to, from): (u16, u16),
        bytes: &[u8],
        wire: &mut impl Wire,
    ) -> Option<()> {
        // The node is not a cluster member yet, or not any more.
        let Some(known) = self.routes.peers().iter().find(|it| it.member == peer) else {
            return Some(());
        };
        let from = known.addresses.clone().nth(usize::from(from))?;
        let mut parcel = Parcel::read(bytes, from, to).filter(|_| self.routes.is_own(to))?;
        parcel.since_ns = self.metrics.looks.latest.since_ns;
        if let Some(link) = self.links.all.iter_mut().find(|link| link.conn == conn) {
            if let Some(peer_ms) = parcel.take_clock() {
                link.hear_clock(self.moment.now_ms, peer_ms);
            }
            if let Some(ahead_ms) = link.ahead_ms.filter(|ahead_ms| *ahead_ms != 0) {
                parcel.shift_deadlines(ahead_ms);
            }
        }
        if parcel.is_empty() {
            return Some(());
        }
        if to == self.id {
            self.deliver(from, parcel, wire);
        } else {
            self.send(to, Note::Abroad { from, parcel: Box::new(parcel) });
        }
        Some(())
    }

    /// Sends the turn's message batches to other nodes.
    pub(crate) fn post_abroad(&mut self, wire: &mut impl Wire) {
        let now_ms = self.moment.now_ms;
        // A single value must not fill a link.
        let unsent_bytes_max = LINK_UNSENT_BYTES_MAX + self.config.value_len_max;
        // The newest link of a node first: an older one may be dead.
        for link in self.links.all.iter_mut().rev() {
            let Some(peer) = self.routes.peers().iter().find(|peer| peer.member == link.peer)
            else {
                continue;
            };
            let Some(out) = wire.output(link.conn) else { continue };
            let before = out.len();
            if link.features.include(Features::CLOCK)
                && now_ms >= link.told_ms + CLOCK_TOLD_EVERY_MS
                && let Some(first) = self.mail.outbox.get_mut(usize::from(peer.addresses.start))
            {
                link.told_ms = now_ms;
                first.items.push_front(Item::Note(Box::new(Note::Clock { now_ms })));
            }
            for (core, address) in peer.addresses.clone().enumerate() {
                let Some(parcel) = self.mail.outbox.get_mut(usize::from(address)) else { break };
                if !parcel.is_empty() {
                    link.post(parcel, (core as u16, self.id), &mut self.links.sliced, out);
                    parcel.clear();
                }
            }
            if out.len() == before && now_ms >= link.sent_ms + LINK_BEAT_MS {
                write_frame(out, 0, self.id, |_| {});
            }
            let written = out.len() - before;
            if written > 0 {
                link.sent_ms = now_ms;
            }
            let mut longest = written;
            if !link.lane.is_empty() {
                longest = longest.max(link.lane.send(link.conn, self.id, wire));
                self.copies.are_sent(now_ms, link.peer, link.lane.groups());
            }
            if longest >= LONG_FRAME_BYTES {
                // Bytes that the other node has already read no longer count.
                let under_way = wire.unsent_bytes(link.conn).max(longest);
                let takes_ms = (under_way / BYTES_PER_MS_MIN) as u64;
                link.busy_until_ms = link.busy_until_ms.max(now_ms + takes_ms);
            }
            if written > 0 || link.is_full || !link.lane.is_empty() {
                let unsent_bytes = wire.unsent_bytes(link.conn) + link.lane.len_bytes();
                link.is_full = unsent_bytes > unsent_bytes_max;
            }
        }
        self.links.lanes_bytes = self.links.all.iter().map(|link| link.lane.len_bytes()).sum();
    }

    /// Closes links on which nothing has been received for too long.
    pub(crate) fn check_links(&mut self, wire: &mut impl Wire) {
        let now_ms = self.moment.now_ms;
        // Time during which this shard itself was stalled does not count against its peers.
        let deaf_ms = now_ms.saturating_sub(self.links.checked_ms + 2 * LINK_BEAT_MS);
        self.links.checked_ms = now_ms;
        let mut alive = Vec::new();
        for link in &mut self.links.all {
            link.heard_ms = link.heard_ms.saturating_add(deaf_ms).min(now_ms);
            if now_ms >= link.heard_ms.max(link.busy_until_ms) + LINK_SILENCE_MS_MAX {
                wire.abort(link.conn);
            } else if now_ms < link.heard_ms + 2 * LINK_BEAT_MS {
                alive.push(link.peer);
            }
        }
        alive.into_iter().for_each(|peer| self.copies_heard(peer));
    }

    /// Handles a closed link. Requests sent over it may have been lost, and so may replies that
    /// other shards were expecting.
    pub(crate) fn unlinked(&mut self, conn: ConnId, wire: &mut impl Wire) {
        let Some(at) = self.links.all.iter().position(|link| link.conn == conn) else { return };
        let Link { peer, number, .. } = self.links.all.remove(at);
        self.asks.push(Ask::LinkLost { peer, link: number });
        let Some(known) = self.routes.peers().iter().find(|it| it.member == peer) else { return };
        let addresses = known.addresses.clone();
        for shard in 0..self.facts.shard_count() as u16 {
            if shard != self.id {
                self.send(shard, Note::Lost(addresses.clone()));
            }
        }
        self.lost(&addresses, wire);
    }

    /// Fails everything that is waiting for these shards.
    pub(crate) fn lost(&mut self, addresses: &Range<u16>, wire: &mut impl Wire) {
        // The other node may not have noticed yet, so it still gets its replies. Requests are
        // dropped: they must not arrive after their clients have received an error.
        for address in addresses.clone() {
            if let Some(parcel) = self.mail.outbox.get_mut(usize::from(address)) {
                parcel.keep_answers();
            }
        }
        // Close all links to the node together. Otherwise it could reply to a later request over a
        // link that only this end knows to be dead, and chunked messages would arrive late too.
        let peer = self.routes.peer(addresses.start).map(|peer| peer.member);
        for link in self.links.all.iter().filter(|link| Some(link.peer) == peer) {
            wire.abort(link.conn);
        }
        self.mail.undelivered.retain(|(from, _)| !addresses.contains(from));
        self.copies.arriving.retain(|(from, _), _| !addresses.contains(from));
        self.lose_detours(addresses);
        let waiting = |session: &&crate::session::Session| !session.replies.is_empty();
        let conns: Vec<ConnId> = self.sessions().filter(waiting).map(|it| it.conn).collect();
        for conn in conns {
            let Some(mut session) = self.take_session(conn) else { continue };
            let proto = session.proto;
            if session.replies.abandon(addresses, |writes| lost_answer(writes, proto)) {
                match proto {
                    // A memcached client could mistake the rest of a reply for the next one.
                    Proto::Memcached(_) => wire.abort(conn),
                    _ => settle(&mut session, wire),
                }
            }
            self.put_session(session);
            self.wake(conn);
        }
        self.lose_transactions(addresses, wire);
        self.lose_tracking(addresses, wire);
        // Otherwise elements would be kept for clients that never fetch them.
        self.engine.effects_mut().waiting.forget_shards(addresses);
        peer.into_iter().for_each(|peer| self.register_waits_again(peer));
    }

    /// Aborts local clients' transactions that involve these shards, and releases the locks that
    /// their clients' transactions hold here.
    fn lose_transactions(&mut self, addresses: &Range<u16>, wire: &mut impl Wire) {
        for id in self.transactions.gathers.ids_with(addresses) {
            let Some(mut gather) = self.transactions.gathers.lend(id) else { continue };
            if let Some(scanning) = gather.work.scanning.take() {
                self.scan_again(gather, *scanning);
                continue;
            }
            (gather.keeps, gather.work.exec) = (true, None);
            let bytes = lost_answer(true, gather.proto);
            gather.reply = Ready { bytes, values: Vec::new() };
            self.end(gather, wire);
        }
        self.transactions
            .holds
            .forget(|work| matches!(work, Work::Enter { from, .. } if addresses.contains(from)));
        // A batch that has started and needs no further input runs to completion.
        let running = &mut self.transactions.running;
        running.retain(|it| !addresses.contains(&it.from()) || it.ends_alone());
        let ending: Vec<_> = running.iter().map(|running| running.transaction).collect();
        for transaction in self.transactions.holds.transactions() {
            if addresses.contains(&transaction.shard) && !ending.contains(&transaction) {
                self.abandon(transaction);
            }
        }
    }
}
