//! Routing by syntax alone. The server maps keys and slots to shards.

use velodrome_ids::Slot;

use super::{
    AclCommand, ClientCommand, ClusterCommand, Command, ConfigCommand, FunctionCommand, Keys,
    LatencyCommand, MemcachedCommand, MemoryCommand, ObjectCommand, Scan, ScriptCommand,
};

/// Where a command must run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route<'a> {
    /// On the connection's shard.
    Connection,
    /// On the shard that owns this key.
    Key(&'a [u8]),
    /// On the shards that own these keys.
    Keys(Keys<'a>),
    /// On the shard that owns this slot.
    Slot(Slot),
    /// On every shard, to gather a result or to broadcast a change.
    AllShards,
    /// It changes the connection's transaction state.
    Transaction,
}

impl<'a> Command<'a> {
    /// Whether it is CLIENT PAUSE or CLIENT UNPAUSE.
    #[must_use]
    pub fn is_pause(&self) -> bool {
        matches!(self, Self::Client(ClientCommand::Pause { .. } | ClientCommand::Unpause))
    }

    /// Where this command must run.
    #[inline(always)]
    #[must_use]
    pub fn route(&self) -> Route<'a> {
        match *self {
            Self::Latency(LatencyCommand::Commands) => Route::Connection,
            Self::Get { key }
            | Self::GetEx { key, .. }
            | Self::GetDel { key }
            | Self::IncrBy { key, .. }
            | Self::IncrByFloat { key, .. }
            | Self::IncrEx { key, .. }
            | Self::Append { key, .. }
            | Self::StrLen { key }
            | Self::SetRange { key, .. }
            | Self::GetRange { key, .. }
            | Self::DelEx { key, .. }
            | Self::Digest { key }
            | Self::GetItem { key }
            | Self::Expire { key, .. }
            | Self::Ttl { key, .. }
            | Self::Persist { key }
            | Self::Type { key }
            | Self::Move { key, .. }
            | Self::GetBit { key, .. }
            | Self::SetBit { key, .. }
            | Self::BitCount { key, .. }
            | Self::BitPos { key, .. }
            | Self::BitField { key, .. }
            | Self::Hash { key, .. }
            | Self::List { key, .. }
            | Self::SetMembers { key, .. }
            | Self::Stream { key, .. }
            | Self::Dump { key }
            | Self::DumpItem { key }
            | Self::Geo { key, .. }
            | Self::PfAdd { key, .. }
            | Self::Packed { key, .. }
            | Self::Restore { key, .. }
            | Self::SortedSet { key, .. } => Route::Key(key),
            Self::Set(set) => Route::Key(set.key),
            Self::Memcached(MemcachedCommand::Key(request)) => Route::Key(request.key),
            Self::Memcached(MemcachedCommand::Flush { .. } | MemcachedCommand::Stats { .. }) => {
                Route::AllShards
            }
            Self::MGet { keys } | Self::Del { keys } | Self::Exists { keys } => route_by_keys(keys),
            Self::Touch { keys } | Self::PfCountOrMerge { keys, stores: false } => {
                route_by_keys(keys)
            }
            Self::MSet { pairs } | Self::MSetEx { pairs, .. } => route_by_keys(pairs),
            Self::Rename { keys, .. }
            | Self::Copy { keys, .. }
            | Self::BitOp { keys, .. }
            | Self::Lcs { keys, .. }
            | Self::ListMove { keys, .. }
            | Self::SetMove { keys, .. }
            | Self::PfCountOrMerge { keys, .. }
            | Self::GeoSearchStore { keys, .. }
            | Self::Sort { keys, .. }
            | Self::PackedKeys { keys, .. }
            | Self::RangeStore { keys, .. } => Route::Keys(keys),
            Self::MultiPop { keys, .. } => route_by_keys(keys),
            Self::Merge(merge) => route_by_keys(merge.keys),
            Self::ReadStreams(read) => route_by_keys(read.keys()),
            Self::Eval { keys, .. } if keys.is_empty() => Route::Connection,
            Self::Eval { keys, .. } => route_by_keys(keys),
            Self::Object(
                ObjectCommand::Encoding { key }
                | ObjectCommand::Freq { key }
                | ObjectCommand::IdleTime { key }
                | ObjectCommand::RefCount { key }
                | ObjectCommand::Version { key },
            )
            | Self::Memory(MemoryCommand::Usage { key, .. }) => Route::Key(key),
            Self::Cluster(
                ClusterCommand::CountKeysInSlot { slot }
                | ClusterCommand::GetKeysInSlot { slot, .. },
            )
            | Self::Scan(Scan { slot: Some(slot), .. }) => Route::Slot(slot),
            Self::Memory(
                MemoryCommand::Stats
                | MemoryCommand::Map
                | MemoryCommand::Forecast
                | MemoryCommand::Doctor
                | MemoryCommand::MallocStats
                | MemoryCommand::Purge,
            )
            | Self::Client(
                ClientCommand::List(_)
                | ClientCommand::Kill(_)
                | ClientCommand::KillAddress { .. }
                | ClientCommand::Pause { .. }
                | ClientCommand::Unpause
                | ClientCommand::Unblock { .. }
                | ClientCommand::Throttle { .. }
                | ClientCommand::CostGet,
            )
            | Self::Acl(AclCommand::Log { .. } | AclCommand::ResetLog)
            | Self::Config(ConfigCommand::Set { .. } | ConfigCommand::ResetStat)
            | Self::Cluster(ClusterCommand::Stats | ClusterCommand::Call { .. })
            | Self::Script(ScriptCommand::Load { .. } | ScriptCommand::Kill)
            | Self::Function(FunctionCommand::Kill | FunctionCommand::Stats)
            | Self::Keys { .. }
            | Self::Scan(Scan { slot: None, .. })
            | Self::Remove(_)
            | Self::RandomKey
            | Self::DbSize
            | Self::FlushDb
            | Self::FlushAll
            | Self::SwapDb { .. }
            | Self::Wait { .. }
            | Self::WaitAof { .. }
            | Self::TrackHotKeys(_)
            | Self::HotKeys { .. }
            | Self::HotTransactions
            | Self::BigKeys { .. }
            | Self::Queues { .. }
            | Self::Export(_)
            | Self::KeyTree(_)
            | Self::Search(_)
            | Self::Info { .. }
            | Self::Slowlog(..)
            | Self::Latency(_)
            | Self::PubSub(_) => Route::AllShards,
            Self::Multi | Self::Exec | Self::Discard | Self::Watch { .. } | Self::Unwatch => {
                Route::Transaction
            }
            // PING needs no fast path: it takes 135 ns without one and 136 ns with one.
            Self::Ping { .. }
            | Self::Echo { .. }
            | Self::Quit
            | Self::Reset
            | Self::Hello(_)
            | Self::Auth { .. }
            | Self::Select { .. }
            | Self::Time
            | Self::Role
            | Self::Shutdown(_)
            | Self::Save
            | Self::BgSave
            | Self::BgRewriteAof
            | Self::LastSave
            | Self::Sync
            | Self::ReplicaConfig { .. }
            | Self::Monitor
            | Self::Gauges
            | Self::ReportBackup(_)
            | Self::Acl(_)
            | Self::Command(_)
            | Self::Client(_)
            | Self::Config(_)
            | Self::Cluster(_)
            | Self::Sentinel(_)
            | Self::Script(_)
            | Self::Function(_)
            | Self::Memcached(_)
            | Self::Subscribe { .. }
            | Self::Unsubscribe { .. }
            | Self::Publish { .. }
            | Self::ReadOnly
            | Self::ReadWrite
            | Self::Help { .. }
            | Self::Modules
            | Self::Asking => Route::Connection,
        }
    }
}

/// Routes a multi-key command. With a single key it needs no scatter-gather.
fn route_by_keys(keys: Keys<'_>) -> Route<'_> {
    if keys.len() == 1 { Route::Key(keys.key(0)) } else { Route::Keys(keys) }
}
