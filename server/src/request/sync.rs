//! SYNC: streams an RDB file from an [`Export`] to its client, whose later commands wait meanwhile.

use velodrome_protocol::resp::Proto;

use crate::durability::export::Export;
use crate::limits::EXPORT_UNSENT_BYTES_MAX;
use crate::mail::batch::Ticket;
use crate::mail::event::ExportPart;
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;

/// Otherwise a Redis replica would load the file and then wait for changes that never come.
const NO_REPLICAS: &str = "ERR Velodrome cannot be the primary of a Redis replica; SYNC serves only redis-cli --rdb 6.2 or later";

impl Shard {
    /// Starts the export. The client has all its earlier replies.
    pub(super) fn sync(&mut self, session: &mut Session) {
        if !session.profile().wants_rdb || session.profile().is_http {
            return self.reply_with_error(session, NO_REPLICAS);
        }
        let ticket = self.reserve_reply(session);
        let shard = self.env.id;
        session.drain();
        let mailboxes = self.env.mailboxes.clone();
        let client = session.id();
        if let Err(text) = (Export { mailboxes, shard, ticket, client }).start() {
            self.env.answer(shard, ticket, session.proto(), |out| out.error(&text));
        }
    }

    /// Sends a part of an export, unless its client has gone.
    pub(crate) fn send_export(
        &mut self,
        ticket: Ticket,
        client: u64,
        part: ExportPart,
        wire: &mut impl Wire,
    ) {
        let Ticket::Reply { conn, .. } = ticket else {
            unreachable!("SYNC runs in no transaction")
        };
        let session = self.worker.session(conn).filter(|session| session.id() == client);
        let end = match (part, session) {
            (ExportPart::Bytes(bytes, permit), Some(session)) => {
                wire.send_bytes(conn, bytes);
                wire.uncork(conn);
                if wire.unsent_bytes(conn) > EXPORT_UNSENT_BYTES_MAX {
                    session.profile_mut().export_permit = Some(permit);
                    return wire.notify_when_sent(conn);
                }
                // It fails only if the export has ended.
                return permit.send(()).unwrap_or_default();
            }
            (ExportPart::Bytes(..), None) => return,
            (ExportPart::End(mark), _) => mark,
            (ExportPart::Failed, session) => {
                session.inspect(|_| wire.abort(conn));
                Vec::new()
            }
        };
        self.env.answer(self.env.id, ticket, Proto::Resp2, |out| out.encoded(&end));
    }
}
