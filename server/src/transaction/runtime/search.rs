//! What a search needs to know about its client's connection.

use velodrome_protocol::command::{Command, SearchCommand};
use velodrome_protocol::resp::Proto;

use crate::limits::HUNG_UP_SEARCH_MS_MAX;
use crate::mail::batch::Message;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::job::Work;
use crate::transaction::table::{Recipient, Transaction};

const HUNG_UP: &str =
    "ERR the search was cancelled, because the client has closed its side of the connection";

/// The protocol of a transaction's reply. Valkey's searches reply with arrays in RESP3 too, and its
/// client GLIDE cannot read the maps that Redis's clients need.
pub(super) fn reply_proto(session: &Session, work: &Work) -> Proto {
    let is_search = || {
        matches!(work, Work::Command { spec, args } if matches!(
            spec.decode(args.all()),
            Ok(Command::Search(SearchCommand::Search { .. } | SearchCommand::Info { .. }))
        ))
    };
    if session.profile().lib_name.starts_with("Glide") && is_search() {
        Proto::Resp2
    } else {
        session.caller().proto
    }
}

impl Shard {
    /// Ends the long searches whose clients have left, on all shards and nodes.
    pub(crate) fn cancel_abandoned_searches(&mut self, wire: &mut impl Wire) {
        let is_abandoned = |it: &Transaction| {
            let is_long = |began_ns| wire.now_ns() >= began_ns + HUNG_UP_SEARCH_MS_MAX * 1_000_000;
            it.exchange.get().began_ns.is_some_and(is_long)
                && matches!(
                    it.job.command(),
                    Some((_, Command::Search(SearchCommand::Search { .. })))
                )
                && matches!(it.recipient, Recipient::Client { conn, .. } if wire.has_hung_up(conn))
        };
        for id in self.worker.transactions().ids(is_abandoned) {
            let exchange = self.worker.transaction(id).exchange.get();
            let transaction = exchange.attempt;
            let routes = exchange.view.routes.clone();
            drop(exchange);
            for &shard in routes.all_shards() {
                self.send_for(id, shard, Message::Finish { transaction, commits: false }, wire);
            }
            self.worker.transactions_mut().update(id, |it| it.refuse(HUNG_UP));
        }
    }
}
