//! FLUSHALL, KEYS, DBSIZE and their like in a cluster: the reply covers every group exactly once, or is an error.
//!
//! Each shard runs the command on the groups that it is the primary of. Around the command it checks that these are
//! the ones that the coordinator knows of. If a failover or a migration comes between, the command runs again.
//!
//! ```text
//!   check primary │ command │ check primary, confirmed like a read of all these groups
//! ```

use std::collections::BTreeMap;

use velodrome_control::features::Features;
use velodrome_protocol::command::{Command, MemcachedCommand, Spec, flags};
use velodrome_protocol::resp::{Args, Encoder, Proto};
use velodrome_ring::cluster::SLOTS_PER_GROUP;

use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::{Caller, Request, Scope};
use crate::session::wire::Wire;
use crate::session::{ReplyMode, Session};
use crate::shard::Shard;
use crate::transaction::combine::encoded;
use crate::transaction::gather::{Gather, KeyspaceCommand, Scattered};
use crate::transaction::planner::Planner;

const PRIMARY_CHANGED: &str = "TRYAGAIN Some keys are moving to another node; try again";
const INCOMPLETE_READ: &str =
    "CLUSTERDOWN Some keys have no reachable primary at the moment; try again";
const INCOMPLETE_WRITE: &str = "UNCERTAIN Some keys have no reachable primary at the moment: the \
                                command may have missed them; send it again";

/// For each shard, the groups that it is the primary of, with their epochs.
type Primaries = BTreeMap<u16, Vec<(u16, u32)>>;

impl Shard {
    /// Whether the reply to a command on all shards would be wrong if one primary were missing.
    pub(super) fn needs_all_primaries(&self, session: &Session, command: &Command<'_>) -> bool {
        let is_exact = matches!(
            command,
            Command::DbSize
                | Command::Keys { .. }
                | Command::KeyTree(_)
                | Command::RandomKey
                | Command::FlushAll { .. }
                | Command::FlushDb { .. }
                | Command::Memcached(MemcachedCommand::Flush { .. })
        );
        is_exact && session.scope == Scope::Cluster && self.routes.is_clustered()
    }

    /// Starts such a command once all primaries can be reached.
    pub(super) fn begin_keyspace_command(&mut self, session: &mut Session, args: Args<'_>) {
        let routes = self.routes.clone();
        if !self.may_send(session, routes.primaries()) {
            return;
        }
        let place = session.replies.reserve(session.reply_mode != ReplyMode::On, self.id, false);
        (session.in_multi_shard_command, session.last_was_multi_shard) = (true, true);
        self.metrics.cross_shard_commands += 1;
        self.attempt(KeyspaceCommand {
            conn: session.conn,
            place,
            caller: session.caller(),
            args: ArgumentBuffer::of(args),
            until_ms: self.ctx.now_ms + self.node_state.retry_timeout_ms(),
        });
    }

    fn attempt(&mut self, pending: KeyspaceCommand) {
        let (caller, args) = (pending.caller, pending.args.all());
        let command = Command::decode(args).expect("it was decoded before");
        let id = self.transactions.gathers.next_id(self.id);
        let mut planner = Planner::new(id);
        let primaries = self.primaries_to_check();
        let check = |planner: &mut Planner| {
            // The coordinator reads errors as RESP.
            let caller = Caller { proto: Proto::Resp2, ..caller };
            primaries.iter().for_each(|(at, it)| planner.check_primary(*at, caller, it.clone()));
        };
        check(&mut planner);
        self.plan_all_shards(caller, &command, args, &mut planner);
        check(&mut planner);
        let mut work = planner.finish();
        work.loose = self.spans_nodes(&work);
        if let Some(text) = self.refusal_of_work(&work) {
            work = Scattered::known(encoded(caller.proto, |out| out.error(&text)));
        }
        let (conn, place, writes) = (pending.conn, pending.place, writes(args));
        let shares = self.shares_for(writes, &work);
        work.keyspace_command = Some(Box::new(pending));
        let mut gather = Gather::new(id, conn, place, caller.proto, work);
        gather.shares = shares;
        self.start_gather(gather);
    }

    /// What each shard that will run the command must be the primary of. Older releases cannot be asked.
    fn primaries_to_check(&self) -> Primaries {
        let can_check = |shard: &u16| {
            let knows = |features: Features| features.contains(Features::PRIMARY_CHECKS);
            self.routes.is_local(*shard)
                || self.reaches(*shard) && self.features_of(*shard).is_some_and(knows)
        };
        let shards = self.routes.all_shards().iter().copied().filter(can_check);
        let mut primaries: Primaries = shards.map(|shard| (shard, Vec::new())).collect();
        for (group, state) in (0..).zip(self.routes.cluster.iter().flat_map(|it| &it.groups)) {
            let shard = self.routes.core(group * SLOTS_PER_GROUP as u16);
            if let Some(epochs) = primaries.get_mut(&shard) {
                epochs.push((group, state.configuration.epoch));
            }
        }
        primaries
    }

    /// Answers whether this shard is the primary of exactly these groups, in these epochs.
    pub(super) fn check_primary(&mut self, from: u16, request: &Request, epochs: &[(u16, u32)]) {
        let proto = request.caller.proto;
        if !self.replication.primary_epochs().eq(epochs.iter().copied()) {
            return self.answer(from, request.ticket, proto, |out| out.error(PRIMARY_CHANGED));
        }
        let replies = &mut self.mail.outbox[usize::from(from)].reply_bytes;
        let start = replies.len();
        Encoder::new(replies, proto).ok();
        // A flush that finds nothing must still wait for an earlier one that too few replicas have.
        let groups = epochs.iter().map(|(group, _)| *group);
        let doubtful = |shard: &Self| groups.filter(|group| !shard.is_settled(*group)).collect();
        self.confirm(from, request, doubtful, start, None);
    }

    /// A part has answered with an error: the command runs again if that will pass, and fails otherwise.
    pub(super) fn keyspace_command_failed(
        &mut self,
        mut gather: Gather,
        pending: KeyspaceCommand,
        wire: &mut impl Wire,
    ) {
        let error = gather.error().unwrap_or_default();
        if error.starts_with(b"-TRYAGAIN") {
            self.transactions.gathers.give_back(gather.id);
            return self.transactions.keyspace_retries.push(pending);
        }
        let text = String::from_utf8_lossy(&error[1..]).trim_end().to_owned();
        Encoder::new(&mut gather.reply.bytes, gather.proto).error(&text);
        self.end(gather, wire);
    }

    /// Tries the failed commands again if all primaries can be reached, and refuses those that have waited too long.
    pub(crate) fn retry_keyspace_commands(&mut self) {
        for pending in std::mem::take(&mut self.transactions.keyspace_retries) {
            if self.ctx.now_ms >= pending.until_ms {
                let KeyspaceCommand { conn, place, caller, args, .. } = pending;
                let text = if writes(args.all()) { INCOMPLETE_WRITE } else { INCOMPLETE_READ };
                let work = Scattered::known(encoded(caller.proto, |out| out.error(text)));
                let id = self.transactions.gathers.next_id(self.id);
                self.start_gather(Gather::new(id, conn, place, caller.proto, work));
            } else if self.routes.primaries().all(|it| self.routes.is_local(it) || self.reaches(it))
            {
                self.attempt(pending);
            } else {
                self.transactions.keyspace_retries.push(pending);
            }
        }
    }
}

fn writes(args: Args<'_>) -> bool {
    Spec::lookup_valid(args).is_some_and(|spec| spec.flags.contains(flags::WRITE))
}
