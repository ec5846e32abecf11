//! What a transaction runs, and which locks it declares.

use std::sync::Arc;

use smallvec::SmallVec;
use velodrome_collections::steps;
use velodrome_commands as commands;
use velodrome_config::cluster_wide;
use velodrome_engine::{DATABASES_MAX, DatabaseSet, SLOT_COUNT};
use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::{
    ClientCommand, Command, ConfigCommand, ExportCommand, FunctionCommand, Keys, LatencyCommand,
    MemcachedCommand, MemoryCommand, Route, ScriptCommand, SearchCommand, Spec, flags, traits,
};
use velodrome_protocol::resp::Args;
use velodrome_ring::Databases;
use velodrome_ring::colocation::Slots;
use velodrome_transactions::{KeyFilter, LockSet, Mode, Source};

use crate::limits::KEYS_PER_OP_MAX;
use crate::mail::batch::{Caller, Scope};
use crate::mail::client::Client;
use crate::mail::distributed::Commit;
use crate::mail::routes::Routes;
use crate::mail::step::{BlockedCommand, DbKey};
use crate::session::MultiQueue;
use crate::transaction::arguments::Arguments;

/// A transaction as its client asked for it. It stays the same through all restarts.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) work: Work,
    pub(crate) caller: Caller,
    /// The shard that has the client.
    pub(crate) client_shard: ShardId,
    /// `None` if it is internal, or a forwarded command that makes no calls.
    pub(crate) client: Option<Arc<Client>>,
}

#[derive(Debug)]
pub(crate) enum Work {
    /// One command, which may be a script or may block.
    Command { spec: &'static Spec, args: Arguments },
    /// `EXEC`, with the shard and the slot of each watched key.
    Exec { queued: Box<MultiQueue>, watched: Vec<(ShardId, Slot)> },
    /// Serves the clients that are blocked on keys which a plain command has just changed.
    Serve(Vec<DbKey>),
    /// Finishes another transaction's atomic commit.
    Resolve(Box<Resolution>),
    /// Moves the keys of these databases to the slots that they should have.
    Relocate(Databases),
    /// Ends the snapshot with this id between two transactions (`shard/snapshot_end.rs`).
    EndSnapshot(u64),
}

/// An atomic commit that is not finished, and what is known of it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resolution {
    pub(crate) commit: Commit,
    /// Whether it has committed; `None` if the groups must be asked.
    pub(crate) commits: Option<bool>,
}

/// The client of an `EXEC`, and the shards of the keys that it watches.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) client: u64,
    pub(super) shards: Vec<ShardId>,
}

/// What a job is known to need before it runs.
#[derive(Debug, Default)]
pub(crate) struct Declared {
    pub(crate) locks: LockSet,
    /// Lets commands on other keys pass while a large command has its locks.
    pub(crate) filter: Option<Arc<KeyFilter>>,
    /// It needs its locks and its clock before its first operation.
    pub(crate) locks_first: bool,
}

impl Job {
    /// The locks that the job takes at its start.
    pub(crate) async fn declared(&self, mut slots: Slots) -> Declared {
        let mut declared = Declared::default();
        match &self.work {
            Work::Command { spec, args } => {
                let command = spec.decode(args.all()).expect("it was decoded when it arrived");
                if let Route::Keys(keys) = command.route()
                    && keys.len() > KEYS_PER_OP_MAX
                {
                    // This turn has already made a pass over the arguments.
                    steps::pause_if_long(keys.len()).await;
                    if let Some((filter, keys)) = KeyFilter::for_command(&command).await {
                        return Declared::of_many_keys(filter, keys, slots, mode_of(spec)).await;
                    }
                }
                declared.locks = locks_of(spec, &command, slots);
                declared.note(&command);
            }
            Work::Exec { queued, watched } => {
                let mut all: Vec<_> = watched.iter().map(|it| (it.1, Mode::Shared)).collect();
                let mut whole = None;
                for (spec, args) in queued.calls() {
                    let Ok(command) = spec.decode(args) else {
                        declared.locks_first = true;
                        continue;
                    };
                    if let Command::Select { db } = command
                        && let Some(db) = database(db)
                    {
                        slots = slots.select(db);
                    }
                    let locks = locks_of(spec, &command, slots);
                    all.extend_from_slice(locks.slots());
                    let irrevocable = is_irrevocable(&command).then_some(Mode::Exclusive);
                    whole = whole.max(locks.whole_mode()).max(irrevocable);
                    declared.note(&command);
                }
                declared.locks = LockSet::from_iter(all).with_whole(whole);
                declared.locks_first |= queued.commands.is_empty();
            }
            Work::Serve(keys) => {
                declared.locks = keys
                    .iter()
                    .map(|(db, key)| (slots.select(*db).of(key), Mode::Exclusive))
                    .collect();
            }
            Work::EndSnapshot(_) => declared.locks = LockSet::whole(Mode::Shared),
            Work::Resolve(_) | Work::Relocate(_) => {}
        }
        declared
    }

    /// The client's command in the table, unless the job is internal.
    pub(crate) fn spec(&self) -> Option<&'static Spec> {
        match self.work {
            Work::Command { spec, .. } => Some(spec),
            Work::Exec { .. } => velodrome_protocol::command::find(b"exec"),
            Work::Serve(_) | Work::Resolve(_) | Work::Relocate(_) | Work::EndSnapshot(_) => None,
        }
    }

    /// The command, if the job is one.
    pub(crate) fn command(&self) -> Option<(&'static Spec, Command<'_>)> {
        let Work::Command { spec, args } = &self.work else { return None };
        Some((spec, spec.decode(args.all()).expect("it was decoded when it arrived")))
    }

    /// Whether the job may change data.
    pub(crate) fn may_write(&self) -> bool {
        match &self.work {
            Work::Command { spec, .. } => spec.flags.contains(flags::WRITE),
            Work::Exec { queued, .. } => queued.flags.contains(flags::WRITE),
            Work::Serve(_) | Work::Resolve(_) | Work::Relocate(_) => true,
            Work::EndSnapshot(_) => false,
        }
    }

    /// Whether the job is a command that may wait for keys.
    pub(crate) fn blocks(&self) -> bool {
        matches!(&self.work, Work::Command { spec, .. } if spec.flags.contains(flags::BLOCKING))
            && self.command().is_some_and(|(_, command)| command.block_ms().is_some())
    }

    /// Whether the job is begun again if it fails, and so need not wait for unserved keys.
    pub(super) fn is_repeated(&self) -> bool {
        self.blocks() || matches!(self.work, Work::Relocate(_))
    }

    /// Whether the job is a command that treats each key by itself, so that it works across nodes.
    pub(crate) fn has_independent_keys(&self) -> bool {
        self.command().is_some_and(|(_, command)| {
            commands::has_independent_keys(&command) || matches!(command, Command::Watch { .. })
        })
    }

    /// Whether it is such a command, and only reads.
    pub(crate) fn reads_independent_keys(&self) -> bool {
        self.spec().is_some_and(|spec| spec.flags.contains(flags::READONLY))
            && self.has_independent_keys()
    }

    /// Whether its connection's next commands do not wait for it, so that it must not restart.
    pub(crate) fn keeps_position(&self) -> bool {
        matches!(&self.work, Work::Exec { queued, .. } if queued.keeps_position)
    }

    /// Whether the job is a command that asks each of its shards once.
    pub(crate) fn has_one_round(&self) -> bool {
        let is_bulk = self.command().is_some_and(|(_, command)| commands::is_bulk(&command));
        is_bulk && self.has_independent_keys()
    }

    /// Whether the job is a command on all keys, which may be repeated.
    pub(crate) fn is_on_all_keys(&self) -> bool {
        self.command().is_some_and(|(_, command)| {
            concerns_keys(&command)
                && !matches!(command, Command::Wait { .. } | Command::WaitAof { .. })
        })
    }

    /// A job that no client has asked for.
    pub(crate) fn internal(work: Work, shard: ShardId) -> Self {
        Self { work, caller: Caller::internal(), client_shard: shard, client: None }
    }

    /// The same job for the same command with other arguments.
    pub(super) fn with_args(&self, args: Arguments) -> Self {
        let Work::Command { spec, .. } = self.work else { unreachable!("only commands block") };
        Self { work: Work::Command { spec, args }, client: self.client.clone(), ..*self }
    }

    /// The client whose watched keys must be unchanged.
    pub(super) fn watcher(&self) -> Option<Watcher> {
        let Work::Exec { watched, .. } = &self.work else { return None };
        let mut shards: Vec<ShardId> = watched.iter().map(|(shard, _)| *shard).collect();
        shards.dedup();
        (!shards.is_empty()).then_some(Watcher { client: self.caller.client, shards })
    }
}

impl Declared {
    /// Finds the slots of a large `MGET`, `MSET` or `DEL`, and fills its filter, in steps.
    async fn of_many_keys(mut filter: KeyFilter, keys: Keys<'_>, slots: Slots, mode: Mode) -> Self {
        let mut is_used = vec![false; SLOT_COUNT];
        let add = |(key, _)| {
            is_used[slots.of(key).index()] = true;
            filter.insert(key);
        };
        steps::for_each(keys.len(), keys.iter(), add).await;
        let slots =
            Slot::all().zip(is_used).filter_map(|(slot, is_used)| is_used.then_some((slot, mode)));
        Self { locks: slots.collect(), filter: Some(Arc::new(filter)), ..Self::default() }
    }

    fn note(&mut self, command: &Command<'_>) {
        let is_script = matches!(command, Command::Eval { .. });
        let has_keys = matches!(command.route(), Route::Key(_) | Route::Keys(_));
        self.locks_first |= is_script || !(has_keys || matches!(command, Command::Watch { .. }));
    }
}

/// The lock that a command needs on its keys.
#[inline]
pub(crate) fn mode_of(spec: &Spec) -> Mode {
    Mode::of(spec.flags.contains(flags::WRITE))
}

/// The locks that a command needs, on whichever shards its keys are.
pub(crate) fn locks_of(spec: &Spec, command: &Command<'_>, slots: Slots) -> LockSet {
    let all = |keys: &Keys<'_>, mode| keys.iter().map(|(key, _)| (slots.of(key), mode)).collect();
    match (command, command.route()) {
        (Command::Eval { keys, .. }, _) => all(keys, mode_of(spec)),
        (Command::Watch { keys }, _) => all(keys, Mode::Shared),
        (Command::Scan(_), _) => LockSet::whole(Mode::Shared),
        (Command::Remove(_), _) => LockSet::whole(Mode::Exclusive),
        _ if let Some(target) = slot_in_other_database(command, slots) => {
            slots_of(command, slots).chain([target]).map(|slot| (slot, Mode::Exclusive)).collect()
        }
        (_, Route::Key(key)) => LockSet::one(slots.of(key), mode_of(spec)),
        (_, Route::Slot(slot)) => LockSet::one(slot, Mode::Shared),
        (_, Route::Keys(keys)) => {
            let written = commands::written_keys(command);
            let lock = |at| (slots.of(keys.key(at)), Mode::of(written.contains(&at)));
            let mut locks: LockSet = (0..keys.len()).map(lock).collect();
            if uses_other_slots(command, slots) {
                locks.merge(&LockSet::whole(Mode::Shared));
            }
            locks
        }
        (Command::DbSize | Command::Keys { .. } | Command::RandomKey, _) => {
            LockSet::whole(Mode::Shared)
        }
        (Command::Export(ExportCommand::Begin { .. }), _) => LockSet::whole(Mode::Shared),
        _ if changes_all_shards(command) => LockSet::whole(Mode::Exclusive),
        _ => LockSet::default(),
    }
}

/// Whether a command is short, or else finds out that it is not before it has done much.
pub(crate) fn is_usually_short(command: &Command<'_>) -> bool {
    match command {
        Command::Eval { .. }
        | Command::DbSize
        | Command::RandomKey
        | Command::Script(ScriptCommand::Load { .. }) => true,
        Command::Watch { keys } => keys.len() <= KEYS_PER_OP_MAX,
        Command::Merge(merge) if merge.stores => false,
        Command::ListMove { .. }
        | Command::SetMove { .. }
        | Command::MultiPop { .. }
        | Command::Rename { .. }
        | Command::Copy { .. }
        | Command::Sort { .. }
        | Command::ReadStreams(_)
        | Command::PackedKeys { .. }
        | Command::Merge(_) => keys_of(command).nth(KEYS_PER_OP_MAX).is_none(),
        _ => false,
    }
}

/// The locks that it takes to serve a blocked client.
pub(super) fn locks_of_blocked(client: &BlockedCommand, routes: &Routes) -> LockSet {
    let (spec, command) = client.decode();
    locks_of(spec, &command, routes.slots(client.caller.db))
}

/// The shard and the slot of each key.
pub(crate) fn places_of(db: u8, keys: Keys<'_>, routes: &Routes) -> Vec<(ShardId, Slot)> {
    let slots = routes.slots(db);
    keys.iter().map(|(key, _)| slots.of(key)).map(|slot| (routes.shard_of(slot), slot)).collect()
}

/// The keys by which a command is routed.
#[inline]
pub(crate) fn keys_of<'a>(
    command: &Command<'a>,
) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
    let route = command.route();
    (0..).map_while(move |index| match route {
        Route::Key(key) => (index == 0).then_some(key),
        Route::Keys(keys) => (index < keys.len()).then(|| keys.key(index)),
        _ => None,
    })
}

/// The slots of a command's keys.
#[inline(always)]
pub(crate) fn slots_of<'a>(
    command: &Command<'a>,
    slots: Slots,
) -> impl Iterator<Item = Slot> + Clone + use<'a> {
    keys_of(command).map(move |key| slots.of(key))
}

/// Like [`slots_of`], for a command whose slot is `known` if it has one key.
pub(crate) fn slots_in(command: &Command<'_>, known: Slot, slots: Slots) -> SmallVec<Slot, 8> {
    match command.route() {
        Route::Key(_) => SmallVec::inline([known]),
        Route::Keys(keys) => keys.iter().map(|(key, _)| slots.of(key)).collect(),
        Route::Slot(slot) => SmallVec::inline([slot]),
        _ => SmallVec::new(),
    }
}

/// Whether a command needs a coordinator because it uses more slots than those of its keys.
#[inline]
pub(crate) fn uses_other_slots(command: &Command<'_>, slots: Slots) -> bool {
    match command {
        Command::Sort { keys, sort } => {
            commands::sort_reads_other_slots(sort, slots.of(keys.key(keys.len() - 1)))
        }
        Command::Move { .. } | Command::Copy { .. } => {
            slot_in_other_database(command, slots).is_some()
        }
        Command::SwapDb { dbs } => {
            matches!(dbs.map(database), [Some(one), Some(other)] if slots.select(one).differ_in(other))
        }
        _ => false,
    }
}

/// The slot to which `MOVE` or `COPY` writes, if the two databases differ in their slots.
fn slot_in_other_database(command: &Command<'_>, slots: Slots) -> Option<Slot> {
    let (Command::Move { db, .. } | Command::Copy { db: Some(db), .. }) = *command else {
        return None;
    };
    let db = database(db).filter(|db| slots.differ_in(*db))?;
    Some(slots.select(db).of(keys_of(command).last()?))
}

fn database(number: i64) -> Option<u8> {
    u8::try_from(number).ok().filter(|db| usize::from(*db) < DATABASES_MAX)
}

/// Whether a command must wait for a closed database. `db` is the selected one.
pub(crate) fn uses_closed(closed: Databases, db: u8, spec: &Spec, command: &Command<'_>) -> bool {
    match command {
        Command::FlushAll
        | Command::SwapDb { .. }
        | Command::Export(ExportCommand::Begin { .. })
        | Command::Memcached(MemcachedCommand::Flush { .. }) => !closed.is_empty(),
        Command::Search(_) => closed.contains(0),
        Command::Exec | Command::Watch { .. } => closed.contains(db),
        _ => {
            spec.touches_keys()
                && (closed.contains(db) || closed.contains(commands::written_database(command, db)))
        }
    }
}

/// Whether a command needs neither its connection nor its client's node. A flush stays there, because
/// that repeats it after a failover.
pub(crate) fn runs_on_any_node(command: &Command<'_>) -> bool {
    matches!(command.route(), Route::Key(_) | Route::Keys(_))
        || matches!(
            command,
            Command::Eval { .. }
                | Command::DbSize
                | Command::Keys { .. }
                | Command::RandomKey
                | Command::Scan(_)
                | Command::Remove(_)
                | Command::Publish { .. }
                | Command::Ping { .. }
                | Command::Echo { .. }
                | Command::Time
        )
}

/// Whether a command changes the data or the settings of all shards, which must happen at once.
fn changes_all_shards(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::FlushAll
            | Command::FlushDb
            | Command::SwapDb { .. }
            | Command::Memcached(MemcachedCommand::Flush { .. })
            | Command::Config(ConfigCommand::Set { .. })
    )
}

/// How many settings a command changes on all nodes.
pub(crate) fn cluster_wide_count(command: &Command<'_>, caller: &Caller, routes: &Routes) -> usize {
    match command {
        Command::Config(ConfigCommand::Set { pairs }) if routes.is_clustered() => {
            pairs.iter().filter(|(name, _)| is_cluster_wide(name, caller)).count()
        }
        _ => 0,
    }
}

/// Whether a CONFIG SET of this client changes a parameter on all nodes.
pub(super) fn is_cluster_wide(parameter: &[u8], caller: &Caller) -> bool {
    cluster_wide::setting_of(parameter, caller.scope == Scope::Cluster).is_some()
}

/// Whether a command that is sent while `selected` is would add to one of the `full` databases.
#[inline]
pub(crate) fn writes_to(full: DatabaseSet, selected: u8, spec: &Spec, args: Args<'_>) -> bool {
    let written =
        || spec.decode(args).map_or(selected, |it| commands::written_database(&it, selected));
    !full.is_empty() && !spec.has(traits::MOVES_ELEMENT) && full.contains(written())
}

/// Whether a command does something that a rollback cannot take back and a restart must not repeat.
/// A transaction locks its whole node before it runs one, so it can no longer be too late.
pub(crate) fn is_irrevocable(command: &Command<'_>) -> bool {
    match command {
        Command::Eval { .. }
        | Command::Select { .. }
        | Command::Ping { .. }
        | Command::Echo { .. }
        | Command::Time
        | Command::Unwatch
        | Command::Publish { .. }
        | Command::PubSub(_)
        | Command::Help { .. }
        | Command::Info { .. }
        | Command::Client(ClientCommand::Caching { .. }) => false,
        _ if concerns_keys(command) => changes_all_shards(command),
        _ => matches!(command.route(), Route::Connection | Route::AllShards),
    }
}

/// Whether a command on every shard is about the keys of the whole cluster, not about the node.
/// What a client's commands cost is spread like the keys.
pub(crate) fn concerns_keys(command: &Command<'_>) -> bool {
    // Any other INFO must not wait for other nodes: clients send it to connect.
    if let Command::Info { sections } = command {
        return sections.iter().any(|name| name.eq_ignore_ascii_case(b"keyspace"));
    }
    matches!(
        command,
        Command::DbSize
            | Command::Client(ClientCommand::CostGet)
            | Command::Keys { .. }
            | Command::Scan(_)
            | Command::Remove(_)
            | Command::RandomKey
            | Command::FlushAll
            | Command::FlushDb
            | Command::HotKeys { .. }
            | Command::HotTransactions
            | Command::BigKeys { .. }
            | Command::Queues { is_local: false }
            | Command::Export(_)
            | Command::KeyTree(_)
            | Command::Search(_)
            | Command::Wait { .. }
            | Command::WaitAof { .. }
            | Command::Memcached(MemcachedCommand::Flush { .. })
    )
}

/// Whether a command is answered from what the shards have published (`admin/questions.rs`).
pub(crate) fn is_question(command: &Command<'_>) -> bool {
    match command {
        Command::Info { .. } | Command::Slowlog(..) => true,
        Command::Latency(it) => {
            !matches!(it, LatencyCommand::Reset { .. } | LatencyCommand::Commands)
        }
        Command::Memory(it) => {
            matches!(it, MemoryCommand::Stats | MemoryCommand::Doctor | MemoryCommand::MallocStats)
        }
        Command::Memcached(MemcachedCommand::Stats { group }) => *group != b"reset",
        _ => false,
    }
}

/// The part of the cluster that a command on all shards covers.
pub(crate) fn scope_of(command: &Command<'_>, source: Source, caller: &Caller) -> Scope {
    let seen = caller.scope;
    match command {
        Command::Cluster(_)
        | Command::Export(_)
        | Command::Search(_)
        | Command::Script(ScriptCommand::Load { .. })
        | Command::SwapDb { .. } => Scope::Cluster,
        Command::Info { .. } if seen == Scope::Core => Scope::Node,
        // Cluster clients ask each node, and add up themselves.
        Command::PubSub(_) | Command::TrackHotKeys(_) => seen,
        // A client's script runs where its keys are.
        Command::Script(ScriptCommand::Kill)
        | Command::Function(FunctionCommand::Kill | FunctionCommand::Stats)
            if seen == Scope::Cluster && source == Source::Client =>
        {
            seen
        }
        // Clients that see the cluster as one server could otherwise write through the other nodes.
        _ if command.is_pause() && seen == Scope::Cluster && source == Source::Client => seen,
        _ if concerns_keys(command) => seen,
        _ => Scope::Node,
    }
}

/// Whether the reply to a command would be wrong if one group of the cluster were missing.
pub(super) fn needs_all_primaries(command: &Command<'_>, scope: Scope, routes: &Routes) -> bool {
    let is_exact = matches!(
        command,
        Command::DbSize
            | Command::Keys { .. }
            | Command::KeyTree(_)
            | Command::Search(
                SearchCommand::Search { .. }
                    | SearchCommand::Info { .. }
                    | SearchCommand::Drop { deletes_documents: true, .. }
            )
            | Command::Export(ExportCommand::Begin { .. } | ExportCommand::Changes { .. })
            | Command::RandomKey
            | Command::SwapDb { .. }
            | Command::FlushAll
            | Command::FlushDb
            | Command::Memcached(MemcachedCommand::Flush { .. })
    );
    is_exact && scope == Scope::Cluster && routes.is_clustered()
}
