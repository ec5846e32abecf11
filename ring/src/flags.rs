//! What each member was started with, and the cluster-wide settings that follow from it.
//!
//! A setting that all nodes must share *follows the flags* until `CONFIG SET` gives it a value:
//! - It begins with the value of the first member that reports one.
//! - It changes once all members are up and agree.
//! - A database is kept as soon as one member asks for that, because eviction cannot be undone.
//!
//! A member also reports *facts* about itself here, whose names begin with `@`. Every release stores
//! them, so they need no feature.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::databases::Databases;
use crate::node::NodeId;
use crate::replication::Member;
use crate::settings::{KEEP_DATABASES, Settings, SettingsEdit, Values};

/// A fact: the member's shards know that unclean failovers are on, and so stop when they are cut off.
/// The value is `Cluster::unclean_failover_since`.
pub const UNCLEAN_CONFIRMED: &str = "@unclean-failover";
/// A fact: the member's append-only log has every write that it has acknowledged, from the incarnation
/// in the first word on.
pub const COMPLETE_AOF: &str = "@complete-aof";
/// A fact: the id of that log's history, and the first frame that the member has added to it.
pub const AOF_HISTORY: &str = "@aof-history";

/// The cluster-wide settings in a node's flags, environment and file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFlags {
    /// Those that all nodes must share, including defaults.
    pub shared: Values,
    /// The others, without defaults. They apply to the node while the cluster has no value. The
    /// node's facts are here too.
    pub own: Values,
}

/// The flags of all members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flags {
    /// With the incarnation that has reported them.
    nodes: BTreeMap<NodeId, (Member, NodeFlags)>,
    /// The settings whose values have come from flags. The origin of any other value is `CONFIG SET`
    /// or unknown.
    followed: BTreeSet<String>,
}

impl Flags {
    /// The flags of this incarnation, once it has reported them.
    #[must_use]
    pub fn of(&self, member: Member) -> Option<&NodeFlags> {
        self.nodes.get(&member.node).filter(|(it, _)| *it == member).map(|(_, flags)| flags)
    }

    /// The flags that any incarnation of a node has reported last.
    pub(crate) fn last_of(&self, node: NodeId) -> Option<&NodeFlags> {
        self.nodes.get(&node).map(|(_, flags)| flags)
    }

    /// Whether the cluster's value of a setting follows the flags.
    #[must_use]
    pub fn is_followed(&self, name: &str) -> bool {
        self.followed.contains(name)
    }

    /// Records a member's flags, and follows those for which the cluster has no value.
    pub(crate) fn report(
        &mut self,
        (member, flags): (Member, NodeFlags),
        settings: &mut Settings,
        revision: u64,
    ) {
        self.followed.extend(flags.shared.keys().filter(|it| settings.get(it).is_none()).cloned());
        settings.edit(SettingsEdit::SetIfAbsent(flags.shared.clone()), revision);
        self.nodes.insert(member.node, (member, flags));
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// Applies an operator's edit. Unsetting a shared setting makes it follow the flags again, from its
    /// current value, so that the nodes never differ.
    pub(crate) fn edit(&mut self, edit: SettingsEdit, settings: &mut Settings, revision: u64) {
        match &edit {
            SettingsEdit::Unset(name) if self.reported(name).next().is_some() => {
                self.followed.insert(name.clone());
                return;
            }
            SettingsEdit::Set(values) => self.followed.retain(|name| !values.contains_key(name)),
            SettingsEdit::SetIfAbsent(_) | SettingsEdit::Unset(_) => {}
        }
        settings.edit(edit, revision);
    }

    /// The followed settings that must change, with their new values. `members` has `None` for one
    /// that is down.
    pub(crate) fn changes(
        &self,
        settings: &Settings,
        members: impl Iterator<Item = Option<Member>> + Clone,
    ) -> Values {
        let change = |name: &String| {
            let current = settings.get(name)?;
            let votes = members.clone().map(|member| self.of(member?)?.shared.get(name));
            let next = match votes.collect::<Option<BTreeSet<&String>>>() {
                Some(mut values) if values.len() == 1 => values.pop_first()?.clone(),
                _ if name == KEEP_DATABASES => union(self.reported(name).chain([current])),
                _ => return None,
            };
            (next != current).then(|| (name.clone(), next))
        };
        self.followed.iter().filter_map(change).collect()
    }

    /// The values of a shared setting that the members have reported last.
    fn reported(&self, name: &str) -> impl Iterator<Item = &str> {
        self.nodes.values().filter_map(move |(_, flags)| Some(flags.shared.get(name)?.as_str()))
    }
}

/// The union of lists of databases.
fn union<'a>(lists: impl Iterator<Item = &'a str>) -> String {
    lists.map(Databases::parse).fold(Databases::default(), Databases::and).to_string()
}
