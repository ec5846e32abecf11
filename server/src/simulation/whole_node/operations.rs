//! The administrative operations that a seed draws.

use std::rc::{Rc, Weak};
use std::sync::{Arc, OnceLock};

use velodrome_acl::users::Edit;
use velodrome_control::Operation;
use velodrome_control::simulation::{Process, World};
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::cluster::Primaries;
use velodrome_ring::indexes::IndexEdit;
use velodrome_ring::programs::{Before, ProgramEdit};

use super::node::Node;
use super::setup::{CLUSTER_WIDE, proposal};

/// The number of kinds of `Operation`.
pub(super) const KINDS: usize = 15;

/// An operation that a node has received.
pub(super) struct Submitted {
    pub(super) operation: Operation,
    outcome: Arc<OnceLock<Result<SimpleReply, String>>>,
    process: Weak<Process>,
}

impl Submitted {
    /// `None` if the node has no control thread yet.
    pub(super) fn new(node: &Node, operation: Operation) -> Option<Submitted> {
        let outcome = Arc::new(OnceLock::new());
        let shared = outcome.clone();
        node.control()?.submit_operation(operation.clone(), Box::new(move |it| _ = shared.set(it)));
        Some(Submitted { operation, outcome, process: Rc::downgrade(&node.process) })
    }

    /// Whether it has no reply yet, and its process still runs.
    pub(super) fn is_pending(&self) -> bool {
        self.outcome.get().is_none() && self.process.strong_count() > 0
    }

    pub(super) fn is_acknowledged(&self) -> bool {
        self.outcome.get().is_some_and(Result::is_ok)
    }
}

/// Any operation. Those on a node are for this one, and those that create something give it this name.
pub(super) fn draw(world: &World, node: String, name: String) -> Operation {
    let (setting, value) = world.choose(&CLUSTER_WIDE);
    let kind = world.draw(0..KINDS as u64) as usize;
    let operation = match kind {
        0 => Operation::Status,
        1 => Operation::Failover { node },
        2 => Operation::SwitchMaster { node },
        3 => Operation::Leave { node, dry_run: world.draw(0..8) == 0 },
        4 => Operation::Stay { node },
        5 => Operation::Forget { node },
        6 => Operation::Primaries(world.choose(&[Primaries::Spread, Primaries::Together])),
        7 => Operation::Replicas(world.choose(&[1, 2, 3, 3, 4, 5])),
        8 => Operation::Settings,
        9 => {
            Operation::Configure(proposal(setting, world.choose(&[Some(value), Some(value), None])))
        }
        10 => Operation::Unset { parameter: setting.to_owned() },
        11 => Operation::Rewrite { is_cluster_wide: true },
        12 => Operation::Users(Edit::Set { name, rules: vec!["on".to_owned()] }),
        13 => {
            let text =
                format!("#!lua name={name}\nredis.register_function('{name}', function() end)");
            let libraries = [(name, text.into_bytes())].into_iter().collect();
            Operation::ChangeScripts(
                ProgramEdit::Load { libraries, before: Before::Stay },
                SimpleReply::Ok,
            )
        }
        _ => {
            let words = ["PREFIX", "1", "document:", "SCHEMA", "kind", "TAG"];
            Operation::ChangeIndexes(IndexEdit::Create(name.into(), words.map(Vec::from).into()))
        }
    };
    assert_eq!(kind_of(&operation), kind);
    operation
}

/// The number under which `draw` draws an operation.
pub(super) fn kind_of(operation: &Operation) -> usize {
    match operation {
        Operation::Status => 0,
        Operation::Failover { .. } => 1,
        Operation::SwitchMaster { .. } => 2,
        Operation::Leave { .. } => 3,
        Operation::Stay { .. } => 4,
        Operation::Forget { .. } => 5,
        Operation::Primaries(_) => 6,
        Operation::Replicas(_) => 7,
        Operation::Settings => 8,
        Operation::Configure(_) => 9,
        Operation::Unset { .. } => 10,
        Operation::Rewrite { .. } => 11,
        Operation::Users(_) => 12,
        Operation::ChangeScripts(..) => 13,
        Operation::ChangeIndexes(_) => 14,
    }
}

/// Whether a node has what an operation has created. No operation deletes anything.
pub(super) fn has_created(node: &Node, operation: &Operation) -> bool {
    let state = node.state();
    match operation {
        Operation::Users(Edit::Set { name, .. }) => state.users.get().get(name).is_some(),
        Operation::ChangeScripts(edit, _) => state.script_store.get().has_applied(edit),
        Operation::ChangeIndexes(IndexEdit::Create(name, _)) => {
            state.indexes.get().iter().any(|(other, _)| other == name.as_slice())
        }
        _ => true,
    }
}
