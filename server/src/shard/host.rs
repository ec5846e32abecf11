//! What a transaction's future may use of its shard and node without waiting.

use std::cell::{RefCell, RefMut};
use std::sync::Arc;

use velodrome_protocol::command::{Command, ScriptRef};
use velodrome_scripts::{Script, ScriptRun};

use crate::shard::node_state::NodeState;
use crate::shard::scripts::Scripts;
use crate::transaction::coordinator::Host;

/// A shard's Lua interpreter, and what the other shards have published.
pub(crate) struct ShardHost {
    scripts: RefCell<Scripts>,
    node_state: Arc<NodeState>,
}

impl ShardHost {
    pub(crate) fn new(node_state: Arc<NodeState>) -> Self {
        Self { scripts: RefCell::default(), node_state }
    }

    pub(crate) fn scripts(&self) -> RefMut<'_, Scripts> {
        self.scripts.borrow_mut()
    }

    /// SCRIPT LOAD. Returns the script's SHA-1.
    pub(crate) fn load_script(&self, source: &[u8]) -> Result<String, String> {
        self.scripts().load(source, &self.node_state.scripts)
    }

    /// The script that an `EVAL` or `FCALL` names, or the error that its client gets.
    pub(crate) fn script_of(&self, command: &Command<'_>) -> Result<Script, String> {
        let Command::Eval { script, .. } = command else {
            unreachable!("{command:?} is no script")
        };
        match *script {
            ScriptRef::Text(text) => self.scripts().by_source(text, &self.node_state.scripts),
            ScriptRef::Sha1(sha1) => self.scripts().by_sha1(sha1, &self.node_state),
            ScriptRef::Function(name) => self.scripts().by_name(name, &self.node_state),
        }
    }
}

impl Host for ShardHost {
    fn start_script(&self, command: &Command<'_>) -> Result<ScriptRun, String> {
        let Command::Eval { keys, args, .. } = command else {
            unreachable!("{command:?} is no script")
        };
        let (script, mut scripts) = (self.script_of(command)?, self.scripts());
        let machine = scripts.machine(&self.node_state.scripts)?;
        machine.start(&script, (0..keys.len()).map(|at| keys.key(at)), args.iter())
    }

    fn is_full(&self, shard: u16) -> bool {
        // Memory that has become spare since the shard last looked may be enough.
        (self.node_state.memory_pool.spare_bytes() as usize) < self.node_state.full_below.of(shard)
    }

    fn has_clients(&self, shard: u16) -> bool {
        self.node_state.connections.of(shard) > 0
    }

    fn has_subscribers(&self, shard: u16) -> bool {
        self.node_state.subscribers.of(shard) > 0
    }
}
