//! Runs commands on the shards as an ordinary RESP client, over the connections of a [`Pool`].
//!
//! Every command therefore behaves over HTTP as it does over RESP, standalone or in a cluster.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt};
use velodrome_acl::audit;
use velodrome_acl::user::User;
use velodrome_config::Consistency;
use velodrome_protocol::command::{Spec, find, find_full, flags};
use velodrome_protocol::resp::{Encoded, Value};

use crate::lanes::Lane;
use crate::pool::{Commands, Pool, Sharing};
use crate::problem::Problem;

/// Runs the commands of one HTTP request, with the permissions of its caller.
#[derive(Clone)]
pub(crate) struct Gateway {
    pool: Arc<Pool>,
    /// Without one, no command runs.
    caller: Option<Caller>,
}

/// A pipeline of commands.
#[derive(Default)]
pub(crate) struct Batch {
    setup: Commands,
    commands: Commands,
    sharing: Sharing,
    lane: Lane,
    /// The commands to record in the audit log.
    audited: Vec<&'static Spec>,
    /// The caller's permissions have been checked already.
    is_permitted: bool,
}

/// Who has sent a request, and what it has selected for its commands.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) user: Arc<User>,
    pub(crate) address: IpAddr,
    pub(crate) db: u8,
    pub(crate) consistency: Option<Consistency>,
}

/// Looks up a command or subcommand in the command table.
pub(crate) fn spec_of(args: &[&[u8]]) -> Option<&'static Spec> {
    let spec = find(args.first()?)?;
    let sub = args.get(1).and_then(|word| spec.subcommand(word));
    Some(sub.unwrap_or(spec))
}

/// A command's name as people write it: `CLIENT KILL`.
pub(crate) fn display_name(spec: &Spec) -> String {
    spec.full_name.replace('|', " ").to_ascii_uppercase()
}

/// The reply to one command.
#[derive(Clone, Debug)]
pub(crate) struct Reply(Bytes);

impl Batch {
    /// A batch of one command that does not change the connection's state.
    pub(crate) fn of(args: &[&[u8]]) -> Self {
        let mut batch = Self::default();
        batch.add(args);
        batch
    }

    /// An empty batch whose commands run in this database.
    pub(crate) fn in_database(db: u8) -> Self {
        let mut batch = Self::default();
        batch.add_setup(&[b"SELECT", db.to_string().as_bytes()]);
        batch
    }

    /// Adds a setup command, which runs before the caller's commands and needs no permission.
    pub(crate) fn add_setup(&mut self, args: &[&[u8]]) {
        self.setup.push(args);
    }

    /// Adds a command that may change the connection's state, such as SELECT.
    pub(crate) fn add_stateful(&mut self, args: &[&[u8]]) {
        self.push(args, Sharing::Stateful);
    }

    /// Adds a command that does not change the connection's state.
    pub(crate) fn add(&mut self, args: &[&[u8]]) {
        self.push(args, Sharing::Alone);
    }

    fn push(&mut self, args: &[&[u8]], unless_on_keys: Sharing) {
        let spec = spec_of(args);
        let may_wait = |spec: &Spec| {
            spec.flags.contains(flags::BLOCKING) || spec.flags.contains(flags::RUNS_SCRIPT)
        };
        self.sharing = self.sharing.max(match spec {
            Some(spec) if spec.keys.is_empty() || may_wait(spec) => unless_on_keys,
            Some(spec) if spec.touches_keys() => Sharing::Shared,
            _ => unless_on_keys,
        });
        self.lane = self.lane.max(spec.map_or(Lane::Control, |spec| Lane::of(spec, args)));
        self.commands.push(args);
        self.audited.extend(spec.filter(|spec| audit::is_audited(spec)));
    }

    /// Applies the caller's selections and permissions, and audits its commands.
    fn act_for(&mut self, Caller { user, address, db, consistency }: &Caller) {
        // SELECT goes first: setup commands may select another database.
        let own_setup = std::mem::take(&mut self.setup);
        if let Some(level) = consistency {
            self.add_setup(&[b"CLIENT", b"CONSISTENCY", level.name().as_bytes()]);
        }
        if *db != 0 {
            self.add_setup(&[b"SELECT", db.to_string().as_bytes()]);
        }
        self.setup.append(&own_setup);
        if self.is_permitted {
            return;
        }
        let audited = self.audited.iter().filter(|spec| user.may_call(spec));
        audited.for_each(|spec| audit::report(spec, &user.name, address));
        if !user.is_unrestricted() || user.rate.is_some() {
            self.add_setup(&[b"ACL", b"ACT", user.name.as_bytes()]);
        }
    }
}

impl Reply {
    pub(crate) fn value(&self) -> Value<'_> {
        Encoded(&self.0).value().unwrap_or(Value::Null)
    }

    /// Converts an error reply to a problem.
    pub(crate) fn checked(&self) -> Result<&Self, Problem> {
        match self.0.first().filter(|kind| b"-!".contains(kind)).map(|_| self.value()) {
            Some(Value::Error(error)) => Err(Problem::from_resp_error(error)),
            _ => Ok(self),
        }
    }

    /// The length of its encoding.
    pub(crate) fn encoded_len(&self) -> usize {
        self.0.len()
    }

    /// Returns `slice`, which must point into this reply, as `Bytes` without copying it.
    pub(crate) fn share(&self, slice: &[u8]) -> Bytes {
        self.0.slice_ref(slice)
    }
}

/// Returns a non-negative integer reply, or 0 for anything else.
pub(crate) fn integer(value: Option<&Value<'_>>) -> u64 {
    value.and_then(Value::as_count).unwrap_or(0)
}

/// Returns a string reply, or an empty string for anything else.
pub(crate) fn bytes_of<'a>(value: &Value<'a>) -> &'a [u8] {
    value.as_bytes().unwrap_or_default()
}

/// The same as text.
pub(crate) fn text(value: Option<&Value<'_>>) -> String {
    String::from_utf8_lossy(value.map(bytes_of).unwrap_or_default()).into_owned()
}

impl Gateway {
    pub(crate) fn new(pool: Pool) -> Self {
        Self { pool: Arc::new(pool), caller: None }
    }

    pub(crate) fn acting_for(&self, caller: Option<Caller>) -> Self {
        Self { pool: self.pool.clone(), caller }
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.pool
    }

    pub(crate) fn caller(&self) -> Result<&Caller, Problem> {
        self.caller.as_ref().ok_or_else(|| Problem::forbidden("This request has no user"))
    }

    /// Runs a command. An error reply becomes a problem.
    pub(crate) async fn call(&self, args: &[&[u8]]) -> Result<Reply, Problem> {
        self.call_one(Batch::of(args)).await
    }

    async fn call_one(&self, batch: Batch) -> Result<Reply, Problem> {
        let reply = self.run(batch).await?.pop().ok_or_else(Problem::bad_reply)?;
        reply.checked()?;
        Ok(reply)
    }

    /// Runs a command on behalf of a caller who has the permission for another one, given by its full name.
    pub(crate) async fn call_permitted_as(
        &self,
        permission: &str,
        args: &[&[u8]],
    ) -> Result<Reply, Problem> {
        let Caller { user, address, .. } = self.caller()?;
        let spec = find_full(permission.as_bytes()).ok_or_else(Problem::bad_reply)?;
        if !user.may_call(spec) {
            let text = format!("'{}' has no permission to run {}", user.name, display_name(spec));
            return Err(Problem::forbidden(text));
        }
        if audit::is_audited(spec) {
            audit::report(spec, &user.name, address);
        }
        self.call_unchecked(args).await
    }

    /// Whether the caller may learn the key names of a database.
    pub(crate) fn sees_database(&self, db: u8) -> bool {
        self.caller.as_ref().is_some_and(|caller| caller.user.sees_database(db))
    }

    /// Fails for a caller who is confined to some databases.
    pub(crate) fn require_all_databases(&self) -> Result<(), Problem> {
        let user = &self.caller()?.user;
        if user.sees_all_databases() {
            return Ok(());
        }
        let text =
            format!("This route covers all databases, and '{}' may use only some", user.name);
        Err(Problem::forbidden(text))
    }

    /// Runs a command whatever the caller's permissions, which must have been checked.
    pub(crate) async fn call_unchecked(&self, args: &[&[u8]]) -> Result<Reply, Problem> {
        self.call_one(Batch { is_permitted: true, ..Batch::of(args) }).await
    }

    /// Runs a request that CLUSTER CALL accepts on a node, or on all for `*`. `read` gets each shard's reply
    /// with the name of its node.
    pub(crate) async fn call_on<T>(
        &self,
        node: &str,
        request: &[&[u8]],
        read: impl Fn(&str, &Value<'_>) -> T,
    ) -> Result<Vec<T>, Problem> {
        // `CLIENT` alone would cover all nodes, and miss the HTTP clients.
        if node == self.pool.backend().identity().name && request[0] != b"CLIENT" {
            return Ok(vec![read(node, &self.call(request).await?.value())]);
        }
        let permission = spec_of(request).ok_or_else(Problem::bad_reply)?.full_name;
        let call = [&[&b"CLUSTER"[..], b"CALL", node.as_bytes()], request].concat();
        let reply = self.call_permitted_as(permission, &call).await?;
        let value = reply.value();
        let rows = value.items().iter().map(Value::items);
        Ok(rows.filter_map(|row| Some(read(&text(row.first()), row.get(1)?))).collect())
    }

    /// Runs a command that returns a string.
    pub(crate) async fn call_text(&self, args: &[&[u8]]) -> Result<String, Problem> {
        let reply = self.call(args).await?;
        let bytes = reply.value().as_bytes().ok_or_else(Problem::bad_reply)?;
        Ok(String::from_utf8_lossy(bytes).into_owned())
    }

    /// Runs a pipeline on one connection. Error replies are returned like any other.
    pub(crate) async fn run(&self, mut batch: Batch) -> Result<Vec<Reply>, Problem> {
        batch.act_for(self.caller()?);
        let replies = self.pool.run(batch.setup, batch.commands, batch.sharing, batch.lane).await?;
        Ok(replies.into_iter().map(Reply).collect())
    }

    /// Sends SUBSCRIBE or PSUBSCRIBE as the caller. Returns the confirmation, then the messages. They end if
    /// the shard closes the connection, for example because the user loses the permission.
    pub(crate) async fn subscribe(
        &self,
        args: &[&[u8]],
    ) -> Result<impl Stream<Item = Reply> + use<>, Problem> {
        let mut commands = Commands::default();
        commands.push(&[b"ACL", b"ACT", self.caller()?.user.name.as_bytes()]);
        commands.push(args);
        let (confirmation, messages) = self.pool.subscribe(&commands).await?;
        Reply(confirmation.clone()).checked()?;
        Ok(futures_util::stream::iter([confirmation]).chain(messages).map(Reply))
    }
}
